package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/cmd/internal/node/blockdev"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
	"github.com/localsnap/localsnap/cmd/internal/node/journaldev"
)

// listLimit bounds the listing of a journal device, which may hang.
const listLimit = 5 * time.Second

// storesOn is [journaldev.Device.Stores], but abandons a device that hangs.
func storesOn(device journaldev.Device) ([]string, error) {
	var stores []string
	done := make(chan error, 1)
	go func() {
		err := device.Probe()
		if err == nil {
			stores, err = device.Stores()
		}
		done <- err
	}()
	select {
	case err := <-done:
		return stores, err
	case <-time.After(listLimit):
		return nil, fmt.Errorf("%s does not respond", device)
	}
}

// eraseObsoleteJournals erases the journals on a device whose drives were removed, or run with other journals. The node checks
// each again. The journals of stores that it does not know remain, because their drives may yet be added.
func (n *localNode) eraseObsoleteJournals(ctx context.Context, device journaldev.Device) {
	stores, _ := storesOn(device) // none after an error
	for _, id := range stores {
		if !n.obsolete(ctx, id, device) {
			continue
		}
		if _, err := n.admin.EraseJournal(ctx, id, string(device)); err != nil {
			n.note("an obsolete journal remains in %s: %v", device, err)
		}
	}
}

func (n *localNode) obsolete(ctx context.Context, id string, device journaldev.Device) bool {
	if live := n.status.Table.Holding(id); live != nil {
		d := n.status.At(live.Dir)
		return d.State == inventory.Serving && !assigned(d, device)
	}
	removed := n.status.Table.Find(func(r drives.Record) bool { return r.Store == id }) != nil
	return removed && n.Leader.CheckErase(ctx, id) == nil
}

// tidyJournalDevices releases the journal devices that no drive uses, unless they still have journals. With erase, it
// first erases the obsolete ones. A failure here leaves the drives as they should be, so it is only a note.
func (n *localNode) tidyJournalDevices(ctx context.Context, erase bool) {
	devices, err := n.mounts.JournalDevices()
	if err := cmp.Or(err, n.refresh(ctx)); err != nil {
		n.note("cannot look for unused journal devices: %v", err)
		return
	}
	for _, device := range devices {
		if erase {
			n.eraseObsoleteJournals(ctx, device)
		}
		if slices.ContainsFunc(n.status.Running, func(d drives.Running) bool { return assigned(d, device) }) {
			continue
		}
		if err := n.releaseJournalDevice(device); err != nil {
			n.note("the journal device at %s stays mounted: %v", device, err)
		}
	}
}

// releaseJournalDevice unmounts a device that no drive uses. One that is absent or has failed is not changed.
func (n *localNode) releaseJournalDevice(device journaldev.Device) error {
	stores, unreadable := storesOn(device)
	if len(stores) > 0 {
		return errors.New("it still has journals; localsnap drive journal --remove erases those that are obsolete, and DEVICE --wipe those of unknown drives")
	}
	if unreadable == nil {
		if err := device.Unmark(); err != nil {
			return err
		}
	}
	if err := n.mounts.ReleaseJournalDevice(device); err != nil {
		return err
	}
	return n.say("released the journal device at %s", device)
}

// offerJournalDevice moves the journal of a new drive to one of the machine's journal devices, if it gains from that.
// The error says why it has not. The caller holds the machine's lock.
func (n *localNode) offerJournalDevice(ctx context.Context, dir string) error {
	devices, err := n.mounts.JournalDevices()
	if err := cmp.Or(err, n.refresh(ctx)); err != nil {
		return err
	}
	d := n.status.At(dir)
	if slices.ContainsFunc(devices, func(device journaldev.Device) bool { return assigned(d, device) }) {
		return nil
	}
	var obstacles []error
	for _, device := range devices {
		err := n.tryJournalDevice(ctx, d, device)
		if err == nil {
			n.awaitListing(ctx)
			return nil
		}
		obstacles = append(obstacles, err)
	}
	if d.Journal != nil {
		obstacles = append(obstacles, errors.New("its earlier journal device is absent; run localsnap drive journal with a device, or with --remove"))
	}
	return errors.Join(obstacles...)
}

func (n *localNode) tryJournalDevice(ctx context.Context, d drives.Running, device journaldev.Device) error {
	if _, err := storesOn(device); err != nil {
		return fmt.Errorf("the journal device is unavailable: %w", err)
	}
	at, err := blockdev.Locate(string(device))
	if err != nil {
		return err
	}
	name := cmp.Or(at.Device, string(device))
	fast, err := measureDir(ctx, string(device))
	if err != nil {
		return err
	}
	slow, err := measureDir(ctx, d.Dir)
	if err != nil {
		return err
	}
	if !clearlyFaster(fast, slow) {
		return fmt.Errorf("it commits a write in %s, and the journal device %s in %s", milliseconds(slow), name, milliseconds(fast))
	}
	if err := n.checkJournal(ctx, d, n.riskAccepted(d)); err != nil {
		return err
	}
	n.eraseObsoleteJournals(ctx, device)
	available, _, err := journaldev.Space(string(device), at.System)
	if err != nil {
		return err
	}
	if available < store.JournalBytes {
		return fmt.Errorf("the journal device %s is full; once it has room, run localsnap drive journal", name)
	}
	return n.moveJournal(ctx, d, device, name)
}

// riskAccepted reports whether another drive of this node, and of the same class as d, has a journal device. The
// operator has then accepted the risk for the pools of that class.
func (n *localNode) riskAccepted(d drives.Running) bool {
	return slices.ContainsFunc(n.status.Running, func(other drives.Running) bool {
		return other.Number != d.Number && other.Class == d.Class && other.Journal != nil
	})
}

// ReclaimJournals erases the journals of the drives that the node has removed.
func (m Machine) ReclaimJournals(ctx context.Context) error {
	mounts, err := m.DriveSetup()
	if err != nil {
		return err
	}
	devices, err := mounts.JournalDevices()
	if len(devices) == 0 {
		return err
	}
	return m.changeJournals(ctx, JournalRequest{}, func(n *localNode, _ []drives.Running) error {
		for _, device := range devices {
			n.eraseObsoleteJournals(ctx, device)
		}
		return nil
	})
}
