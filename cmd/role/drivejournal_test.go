package role

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
	"github.com/localsnap/localsnap/cmd/internal/node/journaldev"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A journalRig is a node whose only drive has its journal on a device. A directory stands in for the mount.
type journalRig struct {
	*driveRig
	admin  drives.Client
	device journaldev.Device
	store  string
}

func newJournalRig(t *testing.T) *journalRig {
	r := &journalRig{driveRig: newDriveRig(t, 1)}
	r.admin.HTTP, r.device = AdminClient(r.Dir), r.newDevice("0000000a")
	r.restart(unchanged)
	r.store = r.expect("1 chunkserver0 serving")[0].Store
	r.move(r.device)
	return r
}

func (r *journalRig) newDevice(id string) journaldev.Device {
	device := journaldev.At(filepath.Dir(r.Dir), id)
	if err := errors.Join(os.Mkdir(string(device), 0o700), device.Mark()); err != nil {
		r.t.Fatal(err)
	}
	return device
}

func (r *journalRig) move(to journaldev.Device) {
	r.t.Helper()
	if _, err := r.admin.MoveJournal(r.t.Context(), r.store, string(to)); err != nil {
		r.t.Fatal(err)
	}
}

// unplug leaves an empty mount point.
func (r *journalRig) unplug() error {
	return errors.Join(os.Rename(string(r.device), string(r.device)+".away"), os.Mkdir(string(r.device), 0o555))
}

func (r *journalRig) plug() error {
	return errors.Join(os.RemoveAll(string(r.device)), os.Rename(string(r.device)+".away", string(r.device)))
}

// crash restarts the node on copies that were taken while it was idle, and calls change before the start.
func (r *journalRig) crash(change func() error) {
	r.t.Helper()
	dirs := []string{r.Chunkservers[0].Dir, string(r.device)}
	for _, dir := range dirs {
		if out, err := exec.Command("cp", "-a", "--sparse=always", dir, dir+".copy").CombinedOutput(); err != nil {
			r.t.Fatalf("%v: %s", err, out)
		}
	}
	r.restart(func() (err error) {
		for _, dir := range dirs {
			err = errors.Join(err, os.RemoveAll(dir), os.Rename(dir+".copy", dir))
		}
		return errors.Join(err, change())
	})
}

// expectJournal waits for the states of the drive and of its journal device.
func (r *journalRig) expectJournal(drive inventory.State, journal inventory.JournalState) {
	r.t.Helper()
	polltest.Await(r.t, fmt.Sprintf("a drive that is %s, and a journal that is %s", drive, journal), func() bool {
		d := r.driveReports()[0]
		return d.State == drive && d.Journal != nil && d.Journal.State == journal && d.Journal.Dir == string(r.device)
	})
}

func (r *journalRig) refusesLoss(why string) {
	r.t.Helper()
	if _, err := r.admin.LoseJournal(r.t.Context(), r.store); err == nil || !strings.Contains(err.Error(), why) {
		r.t.Errorf("confirming a loss: got %v, want %q", err, why)
	}
}

// After a crash, a drive waits for its journal, also without the node's records. It creates nothing in its place.
func TestDriveWaitsForItsJournal(t *testing.T) {
	tier.Full(t)
	r := newJournalRig(t)
	r.expectJournal(inventory.Serving, inventory.JournalOK)
	r.refusesLoss("is running")
	r.crash(func() error { return errors.Join(r.unplug(), os.Remove(filepath.Join(r.Dir, drives.File))) })
	r.expectJournal(inventory.Missing, inventory.JournalMissing)
	r.expectReload()
	if !isEmpty(string(r.device)) {
		t.Fatal("the node has created something in the mount point")
	}
	if err := r.plug(); err != nil {
		t.Fatal(err)
	}
	r.expectJournal(inventory.Serving, inventory.JournalOK)
}

// A separate chunkserver does not start without the journal either, and says what to do.
func TestChunkserverNeedsItsJournal(t *testing.T) {
	tier.Full(t)
	r := newJournalRig(t)
	r.crash(r.unplug)
	r.stop()
	separate := *r.Chunkservers[0]
	if err := separate.Run(t.Context()); err == nil || !strings.Contains(err.Error(), "drive journal --remove") {
		t.Errorf("got %v", err)
	}
}

// A drive that has stopped cleanly starts without its journal device, and uses it again when it returns.
func TestDriveStartsWithoutJournalDevice(t *testing.T) {
	tier.Full(t)
	r := newJournalRig(t)
	r.restart(func() error { return errors.Join(r.unplug(), os.Remove(string(r.device))) }) // as on another machine
	r.expectJournal(inventory.Serving, inventory.JournalUnused)
	if disk := r.drives.all()[0].journalDisk(); disk != "" {
		t.Errorf("the leader is told that the journal is on %s", disk)
	}
	if err := r.plug(); err != nil {
		t.Fatal(err)
	}
	r.expectJournal(inventory.Serving, inventory.JournalOK)

	r.restart(r.unplug) // the node is ready after driveWait, within mountGrace
	r.expect("1 chunkserver0 starting")
	if err := r.plug(); err != nil {
		t.Fatal(err)
	}
	r.expectJournal(inventory.Serving, inventory.JournalOK)
}

// A confirmed loss starts the drive, and leaves the journal as it is.
func TestDriveLosesItsJournal(t *testing.T) {
	tier.Full(t)
	r := newJournalRig(t)
	r.crash(r.unplug)
	r.expectJournal(inventory.Missing, inventory.JournalMissing)
	if _, err := r.admin.LoseJournal(t.Context(), r.store); err != nil {
		t.Fatal(err)
	}
	polltest.Await(t, "the drive to hold its own journal", func() bool {
		d := r.driveReports()[0]
		return d.State == inventory.Serving && d.Journal == nil && d.Store == r.store
	})
	if err := r.plug(); err != nil || isEmpty(r.device.Journal(r.store)) {
		t.Fatalf("the journal was erased, or %v", err)
	}
	r.move(r.device)
	r.expectJournal(inventory.Serving, inventory.JournalOK)
}

// A drive that fails for another reason does not give up a journal that is intact.
func TestIntactJournalIsNotLost(t *testing.T) {
	tier.Full(t)
	r := newJournalRig(t)
	r.crash(func() error { return os.WriteFile(filepath.Join(r.Chunkservers[0].Dir, "duplicate"), nil, 0o600) })
	r.expectJournal(inventory.Failed, inventory.JournalOK)
	r.refusesLoss(store.ErrJournalIntact.Error())
}

// The node erases a journal only if its store runs with another one, or was removed.
func TestNodeErasesOnlyObsoleteJournals(t *testing.T) {
	tier.Full(t)
	r := newJournalRig(t)
	erases := func(id string, device journaldev.Device, want bool) {
		t.Helper()
		_, err := r.admin.EraseJournal(t.Context(), id, string(device))
		if _, statErr := os.Stat(device.Journal(id)); (err == nil) != want || (statErr != nil) != want {
			t.Errorf("erasing %s: got %v and %v, want it erased: %t", device.Journal(id), err, statErr, want)
		}
	}
	unknown, second := uuid.NewString(), r.newDevice("0000000b")
	if err := r.device.Create(unknown); err != nil {
		t.Fatal(err)
	}
	erases(unknown, r.device, false)
	erases(r.store, r.device, false)
	r.move(second)
	erases(r.store, r.device, true)

	dir := r.Chunkservers[0].Dir
	r.restart(func() error { return os.Rename(dir, dir+".away") })
	r.expect("1 chunkserver0 missing")
	erases(r.store, second, false)
	if err := r.forgetDrive(1, r.store); err != nil {
		t.Fatal(err)
	}
	erases(r.store, second, true)
}
