package layout

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// The journal moves while the store serves. Crash safety depends on the order of the steps:
//
//  1. Save a new move number, and write it to the owner file of the target, if that is a device.
//  2. Preallocate the target, and create the journal's next segment in it.
//  3. Save that this segment and all later ones are in the target. The store now needs both source and target.
//  4. Continue the journal in that segment, and copy the uncommitted entries to it.
//  5. Take a checkpoint, which frees the segments of the source.
//  6. Save that the source is obsolete. Its number is never accepted again.
//  7. Delete the files of the source.
//
// After a crash before step 3, Resume deletes the files of the target. After a later one, it completes the move.
//
// A clean stop moves the journal to the drive, with the last checkpoint as step 5, and without step 7. Resume then
// moves it back to the device, and reuses the files there.

// Env is what a [Mover] needs from its store.
type Env struct {
	Journal Journal
	Opener  Opener
	Log     *slog.Logger
	Closed  error // the result of a move that Leave has canceled

	Err        func() error                // why the store has stopped, or nil
	FailOn     func(error) error           // stops the store unless the error is nil, and returns the error for the caller
	Checkpoint func(context.Context) error // stops the store if it fails
	// KeepTails durably copies the uncommitted entries before a segment to the end of the journal. It stops the store if
	// it fails.
	KeepTails func(before uint64) error
	Switched  func() // is called when the journal has begun to use the target of a move
}

// Journal has the methods of [journal.Journal] that a move uses.
type Journal interface {
	BeginMove(ctx context.Context, device vfs.FS, keepFree int64, record func(from uint64) error) error
	Advance() error
	EndMove() error
	ReserveOnDrive(context.Context) error
	OnDevice() bool
	Last() uint64
}

// A Mover moves a store's journal. The store calls Resume once it runs, and ends with Leave, EndLeave and Close. In
// between, a Mover is safe for concurrent use.
type Mover struct {
	env    Env
	format *SavedFormat

	token   chan struct{}   // holds a token during a move, and from the start of Leave
	closing context.Context // ends when Leave is called
	cancel  context.CancelFunc

	devices Devices               // guarded by token
	fault   atomic.Pointer[error] // why the journal has not returned to its device

	covered atomic.Uint64 // the segment in which the backlog on a device begins; see DeviceLoad
}

// NewMover returns a mover that takes over the open devices of a format.
func NewMover(format *SavedFormat, devices Devices, env Env) *Mover {
	m := &Mover{env: env, format: format, devices: devices, token: make(chan struct{}, 1)}
	m.closing, m.cancel = context.WithCancel(context.Background())
	m.Cover(format.placement().from)
	return m
}

// Devices returns the open devices. It must not be called once the journal can move.
func (m *Mover) Devices() Devices { return m.devices }

// Close releases the devices.
func (m *Mover) Close() error { return m.devices.Close() }

// Moving reports whether a move is in progress.
func (m *Mover) Moving() bool { return len(m.token) > 0 }

// ResumeErr returns why Resume has left the journal on the drive, or nil.
func (m *Mover) ResumeErr() error {
	if fault := m.fault.Load(); fault != nil {
		return *fault
	}
	return nil
}

// Cover records that the backlog on a device begins no earlier than a segment, because a checkpoint covers the others.
func (m *Mover) Cover(segment uint64) {
	for old := m.covered.Load(); old < segment && !m.covered.CompareAndSwap(old, segment); {
		old = m.covered.Load()
	}
}

// Move moves the journal to a directory, or to the drive if dir is "". It implements store.Store.MoveJournal, which
// states the contract.
func (m *Mover) Move(ctx context.Context, dir string, keepFree int64) error {
	if dir != "" {
		if !filepath.IsAbs(dir) || len(dir) > maxJournalPath {
			return fmt.Errorf("%w: the journal's directory %q must be an absolute path of at most %d bytes", chunk.ErrInvalid, dir, maxJournalPath)
		}
		dir = filepath.Clean(dir)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.closing, cancel)()
	select {
	case m.token <- struct{}{}:
		defer func() { <-m.token }()
	case <-ctx.Done():
		return m.whyCanceled(ctx)
	}
	if err := m.env.Err(); err != nil {
		return err
	}
	err := m.moveJournal(ctx, dir, max(0, keepFree), (*device).checkVacant)
	if err != nil && m.env.Err() == nil && ctx.Err() != nil {
		err = m.whyCanceled(ctx)
	}
	return errors.Join(err, m.tidyJournal(ctx))
}

// whyCanceled returns the error of a move whose context has ended.
func (m *Mover) whyCanceled(ctx context.Context) error {
	if m.closing.Err() != nil {
		return m.env.Closed
	}
	return fmt.Errorf("move the journal: %w", ctx.Err())
}

// The steps below need the mover's token, except during Resume.

// moveJournal runs steps 1 to 6, provided that accept returns nil for the target.
func (m *Mover) moveJournal(ctx context.Context, dir string, keepFree int64, accept targetCheck) error {
	var target *device
	switch p := m.format.placement(); {
	case p.current.dir == dir && p.assigned == dir:
		return nil
	case p.current.dir == dir: // the journal has been waiting on the drive for its device
		return m.format.savePlacement(func(p *placement) { p.assign(dir) })
	case dir != "":
		var err error
		if target, err = m.claimDevice(dir, accept); err != nil {
			return err
		}
	}
	if err := m.beginMove(ctx, target, keepFree, dir); err != nil {
		return err
	}
	return m.completeMove()
}

// claimDevice runs step 1.
func (m *Mover) claimDevice(dir string, accept targetCheck) (*device, error) {
	store, before := m.format.Get().Store, m.format.placement()
	d, err := m.env.Opener.openDevice(dir, func(d *device) error { return accept(d, store, before) })
	if err != nil {
		return nil, err
	}
	err = m.format.savePlacement(func(p *placement) {
		p.moves++
		if dir != p.assigned {
			p.leftover = dir
		}
	})
	if err == nil {
		err = d.writeOwner(store, before.moves+1)
	}
	if err != nil {
		return nil, errors.Join(err, d.close())
	}
	return d, nil
}

// beginMove runs steps 2 and 3, and takes over target, which is nil for the drive. assigned is the directory in which
// the journal belongs afterward.
func (m *Mover) beginMove(ctx context.Context, target *device, keepFree int64, assigned string) error {
	var to site
	if target != nil {
		to = site{target.dir, target.owner.move}
	}
	err := m.env.Journal.BeginMove(ctx, target.files(), keepFree, func(from uint64) error {
		m.Cover(from)
		return m.format.savePlacement(func(p *placement) {
			p.previous, p.current, p.from = p.current, to, from
			p.assign(assigned)
		})
	})
	if err != nil {
		if target != nil && m.env.Err() == nil {
			err = m.env.Opener.Blame(target.dir, Failed, err)
		}
		return errors.Join(err, target.close())
	}
	m.devices = Devices{current: target, previous: m.devices.current}
	m.env.Switched()
	return nil
}

// completeMove runs steps 4 to 6. A failure stops the store.
func (m *Mover) completeMove() error {
	if err := m.vacateSource(); err != nil {
		return err
	}
	if err := m.env.Checkpoint(context.Background()); err != nil {
		return err
	}
	if err := m.endMove(); err != nil {
		return err
	}
	m.env.Log.Info("journal moved", "to", m.format.placement().current)
	return nil
}

// vacateSource runs step 4. A failure stops the store.
func (m *Mover) vacateSource() error {
	if err := m.env.Journal.Advance(); err != nil {
		return m.env.FailOn(err)
	}
	return m.env.KeepTails(m.format.placement().from)
}

// endMove runs step 6. A failure stops the store.
func (m *Mover) endMove() error {
	if err := m.env.Journal.EndMove(); err != nil {
		return m.env.FailOn(err)
	}
	if err := m.format.savePlacement(func(p *placement) { p.previous, p.from = site{}, 0 }); err != nil {
		return err
	}
	source := m.devices.previous
	m.devices.previous = nil
	if err := source.close(); err != nil {
		m.env.Log.Warn("cannot close the journal's previous directory", "err", err)
	}
	return nil
}

// tidyJournal runs step 7, and reserves the space on the drive for a clean stop. It returns an error only if the
// store has stopped meanwhile, because the store works without either.
func (m *Mover) tidyJournal(ctx context.Context) error {
	if m.env.Err() != nil {
		return nil
	}
	if m.env.Journal.OnDevice() {
		if err := m.env.Journal.ReserveOnDrive(ctx); err != nil {
			m.env.Log.Warn("cannot reserve space on the drive for the journal's return", "err", err)
		}
	}
	store, p := m.format.Get().Store, m.format.placement()
	if p.leftover == "" {
		return nil
	}
	d, err := m.env.Opener.openDevice(p.leftover, func(d *device) error { return d.checkVacant(store, p) })
	if err == nil {
		err = errors.Join(d.erase(), d.close())
	}
	if err != nil {
		m.env.Log.Warn("cannot delete an obsolete journal; delete its files by hand", "dir", p.leftover, "err", err)
	}
	return m.format.savePlacement(func(p *placement) { p.leftover = "" })
}

// Resume completes an interrupted move, and returns the journal to its device after a clean stop. If that
// device is unusable, the journal stays on the drive.
func (m *Mover) Resume() error {
	if m.format.placement().from != 0 {
		if err := m.completeMove(); err != nil {
			return err
		}
	}
	ctx, assigned := context.Background(), m.format.placement().assigned
	// An empty directory may be the mount point of an absent device.
	err := m.moveJournal(ctx, assigned, 0, (*device).checkObsolete)
	if m.env.Err() != nil {
		return m.env.Err()
	}
	if err != nil {
		err = m.env.Opener.Blame(assigned, Failed, err)
		m.fault.Store(&err)
		m.env.Log.Warn("the journal stays on the drive, so commits are slower", "err", err)
	}
	return m.tidyJournal(ctx)
}

// Leave runs steps 2 to 4 of the move with which a clean stop begins. It cancels any other move, and admits no more.
func (m *Mover) Leave() error {
	m.cancel()
	m.token <- struct{}{}
	if m.env.Err() != nil || !m.env.Journal.OnDevice() {
		return nil
	}
	if err := m.beginMove(context.Background(), nil, 0, m.format.placement().assigned); err != nil {
		return fmt.Errorf("move the journal to the drive: %w", err)
	}
	return m.vacateSource()
}

// EndLeave runs step 6 of the move that Leave has begun, if any. Call it after the store's last checkpoint.
func (m *Mover) EndLeave() error {
	if m.format.placement().from == 0 {
		return nil
	}
	return m.endMove()
}

// A journal on a device has a fixed number of segments. The last checkpoint can need 5 of them (store.maxKept+1).
// The queue, the preallocated segment and the copies of uncommitted entries take one each.
// The other 8 hold the backlog.
const deviceBacklog = 8

// DeviceLoad reports whether the segments that are in use on a device call for a checkpoint, and whether appends must
// wait for it.
func (m *Mover) DeviceLoad() (due, full bool) {
	if !m.env.Journal.OnDevice() {
		return false, false
	}
	last, covered := m.env.Journal.Last(), m.covered.Load()
	return last >= covered+deviceBacklog/2, last >= covered+deviceBacklog
}
