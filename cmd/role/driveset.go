package role

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
)

const (
	// stopWait is how long a stopping node waits for its drives. It is below the unit's TimeoutStopSec.
	stopWait = 50 * time.Second
	// saveRetry is the interval between attempts to write records that a full disk has refused.
	saveRetry = 5 * time.Second
)

// driveSet holds the records of a Node's drives, and runs their chunkservers.
type driveSet struct {
	node    *Node
	ctx     context.Context // of the chunkservers
	fatal   chan error      // holds the first error that the node cannot continue after
	workers sync.WaitGroup  // the drives' supervisors

	journals   journalDevices
	cacheBytes atomic.Int64 // of each drive; 0 leaves the size to the drive's template

	changing sync.Mutex // serializes changes, and is held while the table is written
	unsaved  bool       // the file is older than table

	mu      sync.Mutex        // never held during I/O
	table   drives.Table      // replaced, never modified
	running map[string]*drive // by directory. Invariant: each has a live record
	errs    []error           // of drives that stopped with the node
	unread  error             // why the records cannot be read; until that ends, the set is empty and unchangeable
}

// An unreadableError means that a node cannot read the records of its drives.
type unreadableError struct{ error }

// begin opens the set, and starts its chunkservers, which run until lifetime ends. Without the records, it cannot
// tell a removed drive or an empty mount point from a drive to run. It then starts none, but does not fail, because
// the node's other roles do not need the records. The caller repeats begin while unreadable returns an error.
func (s *driveSet) begin(ctx, lifetime context.Context, n *Node, ranBefore bool) error {
	planned, err := s.open(ctx, n, ranBefore)
	if errors.As(err, new(unreadableError)) {
		if s.unreadable() == nil {
			n.log.Error("the drives wait for their records; the node's other roles continue", "err", err)
		}
		s.setUnreadable(err)
		return nil
	}
	if err != nil {
		return err
	}
	s.startAll(lifetime, planned)
	s.setUnreadable(nil)
	return nil
}

// unreadable returns the reason why no drive has started, or nil.
func (s *driveSet) unreadable() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.unread
}

func (s *driveSet) setUnreadable(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unread = err
}

// open loads the records, and adds those of the node's flags. It starts nothing. ranBefore means that
// an empty directory without a record may be a drive that is not mounted.
func (s *driveSet) open(ctx context.Context, n *Node, ranBefore bool) (planned map[string]Chunkserver, err error) {
	saved, err := drives.Load(n.Dir)
	if err != nil {
		return nil, unreadableError{err}
	}
	table := saved.Clone()
	planned = make(map[string]Chunkserver)
	var unchecked []*Chunkserver
	for _, c := range n.Chunkservers {
		dir, err := filepath.Abs(c.Dir)
		if err != nil {
			return nil, err
		}
		if table.RemovedAt(dir) {
			n.log.Info("not using a directory, because it is not one of the node's drives; localsnap drive add makes it one", "dir", dir)
			continue
		}
		r := table.At(dir)
		if r == nil {
			r = table.Append(drives.Record{Dir: dir, New: !ranBefore})
			unchecked = append(unchecked, c)
		}
		template := *c
		template.Class = cmp.Or(r.Class, c.Class)
		r.Port, planned[dir] = c.Listen.Port, template
	}
	if err := n.planAdded(table, planned); err != nil {
		return nil, err
	}
	if table.Format != store.Newest {
		unchecked = nil
		for _, c := range planned {
			unchecked = append(unchecked, &c)
		}
	}
	if err := checkConversions(ctx, unchecked); err != nil {
		return nil, err
	}
	table.Format = store.Newest
	if err := s.journals.init(n.Dir); err != nil {
		return nil, err
	}

	s.changing.Lock()
	defer s.changing.Unlock()
	s.node, s.fatal, s.unsaved = n, make(chan error, 1), !table.Equal(saved)
	s.mu.Lock()
	s.table, s.running, s.errs = table, make(map[string]*drive), nil
	s.mu.Unlock()
	s.flush()
	return planned, nil
}

// planAdded adds the drives that have no flag to planned. One whose port a flag has taken gets another.
func (n *Node) planAdded(table drives.Table, planned map[string]Chunkserver) error {
	if n.NewChunkserver == nil {
		return nil
	}
	first := n.NewChunkserver(1).Listen.Port
	for i := range table.Drives {
		r := &table.Drives[i]
		if _, flagged := planned[r.Dir]; flagged || r.Removed || !r.Added {
			continue
		}
		taken := slices.ContainsFunc(slices.Collect(maps.Values(planned)), func(c Chunkserver) bool { return c.Listen.Port == r.Port })
		if taken || r.Port < first || r.Port >= first+drives.Max {
			if err := n.assignPort(table, r); err != nil {
				return err
			}
		}
		planned[r.Dir] = n.addedChunkserver(*r)
	}
	return nil
}

// assignPort gives r the first port that neither another drive nor another process has.
func (n *Node) assignPort(table drives.Table, r *drives.Record) error {
	first := n.NewChunkserver(1).Listen
	for at := first; at.Port < min(first.Port+drives.Max, 1<<16); at = at.Plus(1) {
		if table.Find(func(r drives.Record) bool { return !r.Removed && r.Port == at.Port }) == nil && !inUse(at) {
			r.Port = at.Port
			return nil
		}
	}
	return fmt.Errorf("no port is free for the drive in %s: a node has at most %d drives, on the ports from %d", r.Dir, drives.Max, first.Port)
}

func inUse(at address.HostPort) bool {
	l, err := tryListen(at)
	if err == nil {
		l.Close()
	}
	return errors.As(err, new(*InUseError))
}

func (n *Node) addedChunkserver(r drives.Record) Chunkserver {
	c := *n.NewChunkserver(1)
	c.Dir, c.Listen.Port, c.Class = r.Dir, r.Port, cmp.Or(r.Class, c.Class)
	return c
}

// startAll starts the planned chunkservers, which run until ctx ends.
func (s *driveSet) startAll(ctx context.Context, planned map[string]Chunkserver) {
	s.changing.Lock()
	defer s.changing.Unlock()
	s.ctx = ctx
	var all []*drive
	for dir, c := range planned { // first, so that each drive sees how many share the memory
		all = append(all, s.insert(dir, c))
	}
	for _, d := range all {
		s.start(d)
	}
}

// insert adds a drive to the set. changing must be held.
func (s *driveSet) insert(dir string, template Chunkserver) *drive {
	d := &drive{set: s, dir: dir, template: template, inUse: semaphore.NewWeighted(1)}
	d.supervisor = newSupervisor(s.node.log, "chunkserver", template.Dir, d.attempt)
	defer s.divideCache() // after the unlock
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.table.At(dir).Added { // no flag can correct its port
		d.fatal = func(error, bool) bool { return false }
	}
	s.running[dir] = d
	return d
}

// start starts a drive's supervisor. changing must be held.
func (s *driveSet) start(d *drive) {
	ctx, stop := context.WithCancel(s.ctx)
	d.stop = stop
	s.workers.Go(func() {
		defer stop()
		switch err := d.supervise(ctx); {
		case err == nil:
		case ctx.Err() == nil:
			select {
			case s.fatal <- err:
			default:
			}
		case s.ctx.Err() == nil:
			d.log.Warn("a removed drive did not stop cleanly", "err", err)
		default:
			s.mu.Lock()
			defer s.mu.Unlock()
			s.errs = append(s.errs, err)
		}
	})
}

// watch saves unsaved records until ctx ends or a drive has a fatal error.
func (s *driveSet) watch(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case err := <-s.fatal:
			return err
		case <-time.After(saveRetry):
		}
		s.changing.Lock()
		s.unsaved = s.unsaved && s.records().Save(s.node.Dir) != nil
		s.changing.Unlock()
	}
}

// wait waits for the drives, whose context has ended. It abandons those that hang. No drive may be added
// meanwhile.
func (s *driveSet) wait() error {
	stopped := make(chan struct{})
	go func() {
		s.workers.Wait()
		close(stopped)
	}()
	select {
	case <-stopped:
	case <-time.After(stopWait):
		return fmt.Errorf("a drive has not stopped within %v: see the kernel's log", stopWait)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return errors.Join(s.errs...)
}

// records returns the current table, which the caller must not modify.
func (s *driveSet) records() drives.Table {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.table
}

// all returns the running drives.
func (s *driveSet) all() []*drive {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.running))
}

// lookup returns the running drive in a directory, or nil.
func (s *driveSet) lookup(dir string) *drive {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.running[dir]
}

// divideCache sets cacheBytes for the current number of drives. changing must be held, but not mu.
func (s *driveSet) divideCache() {
	if s.node.NewChunkserver != nil {
		s.cacheBytes.Store(s.node.NewChunkserver(len(s.all())).Store.CacheBytes)
	}
}

// note records an observation about the drive in dir, unless ctx, the drive's context, has ended. It takes
// effect even if the table cannot be written, because a full system disk must not stop a drive.
func (s *driveSet) note(ctx context.Context, dir string, change func(*drives.Table, *drives.Record)) {
	s.changing.Lock()
	defer s.changing.Unlock()
	if ctx.Err() != nil {
		return
	}
	before := s.records()
	table := before.Clone()
	change(&table, table.At(dir))
	if table.Equal(before) {
		return
	}
	s.mu.Lock()
	s.table = table
	s.mu.Unlock()
	s.unsaved = true
	s.flush()
}

// commit makes a command's change durable and then effective. It stops gone, unless that is nil. changing
// must be held.
func (s *driveSet) commit(table drives.Table, gone *drive) error {
	if err := table.Save(s.node.Dir); err != nil {
		return err
	}
	defer s.divideCache() // after the unlock
	s.mu.Lock()
	defer s.mu.Unlock()
	s.table, s.unsaved = table, false
	if gone != nil {
		delete(s.running, gone.dir)
		gone.stop()
	}
	return nil
}

// flush tries to write unsaved records. changing must be held.
func (s *driveSet) flush() {
	if !s.unsaved {
		return
	}
	if err := s.records().Save(s.node.Dir); err != nil {
		s.node.log.Warn("cannot write the records of the drives, retrying", "err", err)
		return
	}
	s.unsaved = false
}

// driveReports describes the node's drives, ordered by number. It never blocks.
func (n *Node) driveReports() (reports []inventory.Drive) {
	s := &n.drives
	s.mu.Lock()
	defer s.mu.Unlock()
	for dir, d := range s.running {
		reports = append(reports, d.report(*s.table.At(dir)))
	}
	slices.SortFunc(reports, func(a, b inventory.Drive) int { return a.Number - b.Number })
	return reports
}

// forgetDrive records the removal of the drive with the given number and store, and stops its chunkserver
// without waiting for it. It erases nothing. If there is no such drive, it does nothing.
func (n *Node) forgetDrive(number int, store string) error {
	s := &n.drives
	if err := s.unreadable(); err != nil {
		return err
	}
	s.changing.Lock()
	defer s.changing.Unlock()
	table := s.records().Clone()
	r := table.Find(func(r drives.Record) bool { return !r.Removed && r.Number == number && r.Store == store })
	if r == nil {
		return nil
	}
	r.Removed = true
	if err := s.commit(table, s.lookup(r.Dir)); err != nil {
		return err
	}
	n.log.Info("removed a drive; its data is not erased", "drive", number, "dir", r.Dir)
	return nil
}
