package role

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
	"github.com/localsnap/localsnap/cmd/internal/node/journaldev"
)

// The requests of localsnap drive journal. Each has the Store and, except for a loss, the Journal.Dir of a record.

// errNotRunning is the reply to a request that needs an open store.
var errNotRunning = errors.New("the drive is not running: see localsnap drive list")

// holding returns the drive that has a store.
func (s *driveSet) holding(id string) (*drive, error) {
	if err := s.unreadable(); err != nil {
		return nil, err
	}
	if r := s.records().Holding(id); r != nil {
		if d := s.lookup(r.Dir); d != nil {
			return d, nil
		}
	}
	return nil, fmt.Errorf("no drive of this node has the store %q", id)
}

// moveJournal implements [drives.Client.MoveJournal].
func (n *Node) moveJournal(ctx context.Context, request drives.Record) error {
	d, err := n.drives.holding(request.Store)
	if err != nil {
		return err
	}
	journals := &n.drives.journals
	to, err := journals.named(request.Journal.Dir)
	if err != nil {
		return err
	}
	return journals.exclusively(ctx, func() error {
		server := d.server()
		if server == nil {
			return errNotRunning
		}
		return d.moveJournal(ctx, server, to)
	})
}

// loseJournal implements [drives.Client.LoseJournal].
func (n *Node) loseJournal(ctx context.Context, request drives.Record) error {
	d, err := n.drives.holding(request.Store)
	if err != nil {
		return err
	}
	if d.current().State == inventory.Serving {
		return errors.New("the drive is running with its journal")
	}
	closing, cancel := context.WithTimeout(ctx, 2*hangLimit)
	defer cancel()
	if err := d.inUse.Acquire(closing, 1); err != nil {
		return errors.New("the drive is starting, or hangs: see localsnap drive list")
	}
	defer d.inUse.Release(1)
	claimed := d.claimStore(closing, request.Store)
	if claimed.err != nil {
		return claimed.err
	}
	defer claimed.release()
	defer d.retryNow()
	if err := store.ConfirmJournalLoss(d.dir, d.storeOptions(ctx, claimed)); err != nil {
		return err
	}
	d.journalFault.Store(nil)
	d.log.Warn("the operator has confirmed the loss of the drive's journal")
	return nil
}

// claimStore claims the drive's directory if it still has a given store.
func (d *drive) claimStore(ctx context.Context, id string) claim {
	claimed := d.awaitClaim(ctx, false)
	if claimed.err == nil && claimed.record.Store != id {
		return claim{err: errors.Join(fmt.Errorf("%s now has another store: repeat the command", d.dir), claimed.release())}
	}
	return claimed
}

// eraseJournal implements [drives.Client.EraseJournal].
func (n *Node) eraseJournal(ctx context.Context, request drives.Record) error {
	if err := n.drives.unreadable(); err != nil {
		return err
	}
	journals := &n.drives.journals
	device, err := journals.named(request.Journal.Dir)
	if err != nil || device == "" {
		return cmp.Or(err, errors.New("no journal device is named"))
	}
	return journals.exclusively(ctx, func() error {
		if n.drives.mayNeed(request.Store, device) {
			return fmt.Errorf("store %s may need its journal in %s", request.Store, device)
		}
		if _, err := journals.probe(ctx, device); err != nil {
			return err
		}
		return device.Erase(request.Store)
	})
}

// mayNeed reports whether a store may need a journal on a device. Only one that is open, or was removed, is known not to.
func (s *driveSet) mayNeed(id string, device journaldev.Device) bool {
	d, err := s.holding(id)
	if err != nil {
		r := s.records().Find(func(r drives.Record) bool { return r.Store == id })
		return r == nil || s.records().Holding(id) != nil
	}
	server := d.server()
	if server == nil {
		return true
	}
	status := server.JournalStatus()
	onDevice := func(dir string) bool { return s.journals.of(dir) == device }
	return status.Moving || onDevice(status.Dir) || slices.ContainsFunc(status.Needs, onDevice)
}
