package disk

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
)

// scratchExt4 mounts an ext4 of its own at dir. It stands for a file system of the machine.
func scratchExt4(t *testing.T, dir string) {
	t.Helper()
	_, other, _ := loopDisk(t, "ext4")
	must(t, os.MkdirAll(dir, 0o700))
	must(t, unix.Mount(other.Device, dir, "ext4", 0, ""))
	t.Cleanup(func() { fsmount.Unmount(dir, unix.MNT_DETACH) })
}

func isShutDown(dir string) bool { return errors.Is(os.WriteFile(dir+"/probe", nil, 0o600), unix.EIO) }

// The disk's directory lies on a scratch file system, so even a broken guard cannot stop one of the machine.
func TestShutdownReachesOnlyTheJobsMount(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(t *testing.T, d Disk)
		reaches bool
	}{
		"mounted":   {func(*testing.T, Disk) {}, true},
		"unmounted": {func(t *testing.T, d Disk) { must(t, unix.Unmount(d.Mount, 0)) }, false},
		"covered":   {func(t *testing.T, d Disk) { scratchExt4(t, d.Mount) }, false},
		"replaced": {func(t *testing.T, d Disk) {
			must(t, unix.Unmount(d.Mount, 0))
			scratchExt4(t, d.Mount)
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			runner := t.TempDir()
			scratchExt4(t, runner)
			m, d, _ := loopDisk(t, "ext4")
			d = mountAt(t, m, d, runner+"/job")
			_, before, err := d.mounts()
			must(t, err)
			c.change(t, d)

			err = d.withOwnRoot(shutDown)
			if (err == nil) != c.reaches || isShutDown(d.Mount) != c.reaches || isShutDown(runner) {
				t.Errorf("the shutdown has ended with %v; the directory is shut down: %v, its parent: %v", err, isShutDown(d.Mount), isShutDown(runner))
			}

			// The change can also come after the read of the mount table. A new mount often gets the ID of the old one.
			if now, _ := fsmount.OwnTable(); now.At(d.Mount) != nil && !c.reaches {
				before.ID = now.At(d.Mount).ID
				if root, err := fsmount.OpenRoot(before); err == nil {
					root.Close()
					t.Error("OpenRoot has opened another file system")
				}
			}
		})
	}
}

// Unlike the keeper of a draft, that of a private copy lets the job unmount its disk.
func TestKeeperOfACopyDoesNotKeepItBusy(t *testing.T) {
	m, d, _ := loopDisk(t, "ext4")
	r, err := m.openConnected(t.Context(), d.Name)
	must(t, err)
	r.disk.Job = true
	must(t, errors.Join(r.write(), r.startKeeper()))
	r.close()
	defer r.disk.stopKeeper(context.Background())

	d = mountAt(t, m, r.disk, t.TempDir())
	must(t, d.askKeeper(t.Context(), "ping"))
	must(t, d.checkUnused(t.Context()))
	must(t, unix.Unmount(d.Mount, 0))
}

func TestDiscardIfFailed(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change func(*fakeHost)
		cause  string // empty if the disk works
	}{
		"working":        {func(*fakeHost) {}, ""},
		"killed keeper":  {func(h *fakeHost) { h.has.keeper = false }, ""},
		"outage":         {func(h *fakeHost) { h.failAt("GetReservations 2", errLostReply) }, ""},
		"no cluster":     {func(h *fakeHost) { h.machine.API = nil }, ""},
		"killed helpers": {func(h *fakeHost) { h.unserved = true }, "qemu-nbd has exited"},
		"disconnected":   {func(h *fakeHost) { h.ended = true }, "was disconnected"},
		"rebooted":       {func(h *fakeHost) { h.has = remains{reservation: true} }, "its device is gone"},
		"not yet told":   {func(h *fakeHost) { h.has.reservation = false }, "has expired"},
		"detached":       {func(h *fakeHost) { must(t, h.machine.Detach(t.Context(), jobName, true)) }, "has detached it"},
	} {
		for _, isDraft := range []bool{false, true} {
			h := newFakeHost(t, isDraft, false)
			must(t, h.begin(t.Context()))
			c.change(h)
			before := h.state()

			err := h.machine.DiscardIfFailed(t.Context(), jobName)
			if (err == nil) != (c.cause == "") || err != nil && !strings.Contains(err.Error(), c.cause) {
				t.Errorf("%s: the error is %v, want %q", name, err, c.cause)
			}
			if c.cause != "" {
				before = remains{}
			}
			h.checkRemains(t, before)
		}
	}
}

// endOwner makes the disk look as if the process that has attached it had exited.
func (h *fakeHost) endOwner(t *testing.T) {
	must(t, os.Remove(h.machine.dirOf(jobName)+"/"+ownerFile))
}

func TestFailedDiskKeepsItsDirectory(t *testing.T) {
	t.Parallel()
	kept := remains{device: true, link: true, keeper: true, mount: true}
	later, earlier := time.Now().Add(time.Hour), time.Now().Add(-time.Second)

	for name, c := range map[string]struct {
		expires time.Time
		change  func(*fakeHost)
		want    remains
	}{
		"killed helpers":  {later, func(h *fakeHost) { h.unserved = true }, kept},
		"discarded draft": {later, func(h *fakeHost) { h.ended, h.has.reservation = true, false }, kept},
		"not yet told":    {later, func(h *fakeHost) { h.has.reservation = false }, kept},
		"expired":         {earlier, func(h *fakeHost) { h.ended = true }, remains{}},
		"unmounted":       {later, func(h *fakeHost) { h.ended, h.has.mount = true, false }, remains{}},
		"rebooted":        {later, func(h *fakeHost) { h.has = remains{reservation: true} }, remains{}},
	} {
		t.Run(name, func(t *testing.T) {
			h := newFakeHost(t, true, false)
			h.expires = c.expires
			must(t, h.begin(t.Context()))
			h.endOwner(t)
			c.change(h)

			must(t, h.machine.RemoveOrphans(t.Context()))
			must(t, h.machine.RemoveEnded(t.Context(), "", h.dir))
			h.checkRemains(t, c.want)
		})
	}
}

// attach --mount needs no hold on the directory, so only this rule protects a job with a command from it.
func TestRunningJobKeepsItsFailedDisk(t *testing.T) {
	t.Parallel()
	h := newFakeHost(t, false, false)
	_, err := h.machine.Attach(t.Context(), Wish{Volume: "/cache", Name: jobName, Reservation: "claim", Transient: true})
	must(t, errors.Join(err, h.machine.Mount(t.Context(), jobName, h.dir)))
	h.ended = true

	must(t, h.machine.RemoveEnded(t.Context(), "", h.dir))
	if !h.state().mount {
		t.Error("the disk was unmounted")
	}

	h.endOwner(t)
	must(t, h.machine.RemoveEnded(t.Context(), "", h.dir))
	h.checkRemains(t, remains{})
}
