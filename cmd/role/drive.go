package role

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
	"github.com/localsnap/localsnap/internal/durable"
)

// hangLimit is how long the check of a directory may take before its drive is reported as hanging.
const hangLimit = 10 * time.Second

// A drive runs the chunkserver of one live record, and only on the store that the record allows.
type drive struct {
	*supervisor
	set      *driveSet
	dir      string      // absolute; the key of its record
	template Chunkserver // with the directory as the operator wrote it
	stop     context.CancelFunc

	checking atomic.Pointer[time.Time] // since when the directory is being checked; nil if it is not
	replayed atomic.Int32              // percentage of the journal, during a replay

	inUse        *semaphore.Weighted          // held while the store may be open
	journalFault atomic.Pointer[journalFault] // why the store cannot run; nil if its journal device is not the reason
}

// A claim is a directory that has passed the check.
type claim struct {
	fs      vfs.FS // stays on the file system that was checked
	release func() error
	record  drives.Record
	journal store.JournalStatus
	err     error
}

// attempt checks the directory, and runs the chunkserver once.
func (d *drive) attempt(ctx context.Context, a attempt) error {
	return d.blameJournal(d.runStore(ctx, a))
}

func (d *drive) runStore(ctx context.Context, a attempt) error {
	if err := d.inUse.Acquire(ctx, 1); err != nil {
		return err
	}
	defer d.inUse.Release(1)
	claimed := d.awaitClaim(ctx, a.reloaded)
	if claimed.err != nil {
		return claimed.err
	}
	defer claimed.release()
	if err := d.awaitJournal(ctx, claimed.journal); err != nil {
		return err
	}
	d.update(func(r *roleState) {
		if r.State == inventory.Missing {
			r.State = inventory.Starting
		}
	})
	c := d.template
	c.Store, c.journalDisk = d.storeOptions(ctx, claimed), d.journalDisk
	c.Store.Replayed = func(percent int) {
		d.journalFault.Store(nil)
		d.replayed.Store(int32(percent % 100))
	}
	defer d.replayed.Store(0)
	var resuming sync.WaitGroup
	defer resuming.Wait()
	running, cancel := context.WithCancel(ctx)
	defer cancel()
	ready := a.ready
	a.ready = func() {
		d.journalFault.Store(nil)
		d.recordCreation(ctx, claimed.fs)
		ready()
		resuming.Go(func() { d.resumeJournalDevice(running) })
	}
	return d.set.node.runChunkserver(ctx, c, a)
}

// storeOptions returns the options for the store in a directory that has passed the check.
func (d *drive) storeOptions(ctx context.Context, claimed claim) store.Options {
	opts := d.template.Store
	opts.FS = claimed.fs
	opts.KeepFreeBytes = int64(max(claimed.record.KeepFree, kubeletShare(d.dir, d.set.node.KubeletFile)))
	if size := d.set.cacheBytes.Load(); size != 0 {
		opts.CacheBytes, opts.CurrentCacheBytes = size, d.set.cacheBytes.Load
	}
	// A store that is stopping may still need its journal.
	opts.PinJournal = func(dir string) (vfs.FS, func() error, error) {
		return d.set.journals.pin(context.WithoutCancel(ctx), dir)
	}
	return opts
}

// awaitClaim calls claim in a goroutine, which it abandons if ctx ends while the drive hangs.
func (d *drive) awaitClaim(ctx context.Context, reloaded bool) claim {
	now := time.Now()
	d.checking.Store(&now)
	defer d.checking.Store(nil)
	result := make(chan claim)
	go func() {
		c := d.claim(ctx, reloaded)
		select {
		case result <- c:
		case <-ctx.Done():
			if c.err == nil {
				c.release()
			}
		}
	}()
	select {
	case c := <-result:
		return c
	case <-ctx.Done():
		return claim{err: ctx.Err()}
	}
}

// claim opens the directory if it has the drive's store, or may get a new one. It updates the record.
func (d *drive) claim(ctx context.Context, reloaded bool) claim {
	table := d.set.records()
	r := table.At(d.dir)
	if r == nil { // it was forgotten, and is being stopped
		<-ctx.Done()
		return claim{err: ctx.Err()}
	}
	found, unreadable := d.identify(d.dir)
	if ctx.Err() != nil { // the drive hung
		return claim{err: ctx.Err()}
	}
	if found == "" || found != r.Store {
		err := checkMounted(d.dir, r.MountPoint, "If the drive is dead, run localsnap drive replace")
		switch {
		case err != nil:
		case unreadable != nil:
			err = fmt.Errorf("drive at %s: %w", d.template.Dir, unreadable)
		case found == "":
			err = d.prepareEmpty(ctx, *r, reloaded)
		default:
			err = d.checkOther(table, found)
		}
		if err != nil {
			return claim{err: err}
		}
	}
	pinned, release, err := d.pin()
	if err != nil {
		return claim{err: err}
	}
	if id, _, err := store.Identify(pinned); err != nil || id != found {
		return claim{err: errors.Join(missingError(d.dir+" has changed while it was checked"), err, release())}
	}
	var journal store.JournalStatus
	if found != "" {
		if journal, err = store.ReadJournalStatus(pinned); err != nil {
			return claim{err: errors.Join(fmt.Errorf("drive at %s: %w", d.template.Dir, err), release())}
		}
	}
	return claim{fs: pinned, release: release, record: d.observe(ctx, found), journal: journal}
}

// identify returns the UUID of the store in dir, or "" if it has none.
func (d *drive) identify(dir string) (id string, err error) {
	files := vfs.Dir(dir)
	if dir == d.dir && d.template.Store.FS != nil {
		files = d.template.Store.FS
	}
	id, _, err = store.Identify(files)
	return id, err
}

// pin opens the directory.
func (d *drive) pin() (_ vfs.FS, release func() error, err error) {
	if d.template.Store.FS != nil {
		return d.template.Store.FS, func() error { return nil }, nil
	}
	return vfs.Pin(d.dir)
}

// checkOther returns a missingError if the directory has a store that the drive must not take over.
func (d *drive) checkOther(table drives.Table, found string) error {
	if other := table.Holding(found); other != nil {
		if d.set.lookup(other.Dir) == nil {
			return nil
		}
		if id, _ := d.identify(other.Dir); id == found {
			return missingError(fmt.Sprintf("%s has a copy of the store in %s: mount the right drive there, or move the copy elsewhere", d.dir, other.Dir))
		}
		return nil // the store has moved here
	}
	if removed := table.Find(func(r drives.Record) bool { return r.Store == found }); removed != nil {
		return missingError(fmt.Sprintf("%s has the store of drive %d, which was removed: mount the right drive there", d.dir, removed.Number))
	}
	return nil
}

// prepareEmpty creates the directory for a new store, or returns a missingError if it must not get one.
func (d *drive) prepareEmpty(ctx context.Context, r drives.Record, reloaded bool) error {
	const advice = "Mount its drive, and it starts by itself. To start on an empty directory instead, run systemctl reload localsnap-node"
	switch {
	case r.New:
	case r.Store != "" && !isEmpty(d.dir):
		return missingError(fmt.Sprintf("the store of drive %d is missing: %s is not empty, but file \"format\" is missing. %s", r.Number, d.dir, advice))
	case reloaded:
	case r.Store != "":
		return missingError(fmt.Sprintf("the store of drive %d is missing: %s is empty. %s", r.Number, d.dir, advice))
	default: // an earlier version, which kept no records, may have had a store here
		if err := d.set.node.checkUnknown(ctx, d.template.Listen); err != nil {
			return missingError(fmt.Sprintf("%s has no store, and %v. %s", d.dir, err, advice))
		}
	}
	return durable.MkdirAll(d.dir, 0o700)
}

// checkUnknown returns nil if the leader confirms that no chunkserver is registered at an address.
func (n *Node) checkUnknown(ctx context.Context, at address.HostPort) error {
	ctx, cancel := context.WithTimeout(ctx, driveWait)
	defer cancel()
	registered, err := n.registeredAt(ctx, at.String())
	if err != nil {
		n.log.Debug("cannot list the chunkservers", "err", err)
		return errors.New("the leader has not confirmed that it is a new drive")
	}
	if registered != 0 {
		return fmt.Errorf("the cluster expects chunkserver %d at %v", registered, at)
	}
	return nil
}

// registeredAt returns the ID of a chunkserver at one of the node's addresses, or 0 if the cluster knows none.
func (n *Node) registeredAt(ctx context.Context, address string) (id uint64, err error) {
	all, err := n.leader().ListChunkservers(ctx, client.ListChunkserversRequest{})
	if err == nil {
		if i := slices.IndexFunc(all.Chunkservers, func(c client.Chunkserver) bool { return c.Address == address }); i >= 0 {
			id = all.Chunkservers[i].ID
		}
		return id, nil
	}
	// A node without a server sees only its own drives, and only once the leader has its report.
	own, err := n.leader().ListNodes(ctx, client.ListNodesRequest{})
	listed := false
	for _, node := range own.Nodes {
		for _, d := range node.Drives {
			if node.Reports && d.Address == address {
				id, listed = max(id, d.Chunkserver), true
			}
		}
	}
	if !listed {
		return 0, cmp.Or(err, errors.New("the leader does not list the drive yet"))
	}
	return id, nil
}

// observe records where the directory is, and its store, which is empty if one is about to be created.
func (d *drive) observe(ctx context.Context, found string) (result drives.Record) {
	at, err := d.set.node.locate(d.dir)
	if err != nil {
		d.log.Warn("cannot determine the mount point of a drive", "err", err)
	}
	var stat unix.Statfs_t
	if at.System && found == "" {
		_ = unix.Statfs(d.dir, &stat) // on a failure, nothing is kept free
	}
	d.set.note(ctx, d.dir, func(t *drives.Table, r *drives.Record) {
		if found == "" {
			t.Renew(r)
			r.KeepFree = keepFree(stat.Blocks*uint64(stat.Bsize), stat.Bavail*uint64(stat.Bsize))
		} else {
			t.Found(r, found)
		}
		if err == nil {
			r.MountPoint, r.System, r.Hardware = at.MountPoint, at.System, at.Hardware
			r.BlockSize = at.BlockSize
		}
		if !r.System { // the store may have been moved
			r.KeepFree = 0
		}
		result = *r
	})
	if result.System {
		d.log.Warn("the drive is on the system's own file system, which suits only a trial; see localsnap drive replace", "keptFree", result.KeepFree)
	}
	return result
}

// kubeletShare returns the bytes that a store in dir leaves free if it shares the file system of a
// kubelet's file. By default, the kubelet evicts pods when less than 15% is available.
func kubeletShare(dir, kubeletFile string) uint64 {
	var drive, kubelet unix.Stat_t
	var shared unix.Statfs_t
	if kubeletFile == "" || errors.Join(unix.Stat(dir, &drive), unix.Stat(kubeletFile, &kubelet), unix.Statfs(dir, &shared)) != nil || drive.Dev != kubelet.Dev {
		return 0
	}
	return shared.Blocks * uint64(shared.Bsize) / 5
}

// keepFree returns the bytes that a new store leaves to the other users of the system's file system: a
// fifth of it, unless that leaves too little for a trial.
func keepFree(size, available uint64) uint64 {
	const share, trial = 5, 4 << 30
	if available < size/share+trial {
		return 0
	}
	return size / share
}

// recordCreation records the store that the chunkserver has opened, before that receives any data.
func (d *drive) recordCreation(ctx context.Context, dir vfs.FS) {
	id, _, err := store.Identify(dir)
	if err != nil || id == "" {
		d.log.Warn("cannot identify the store of a drive", "err", err)
		return
	}
	d.set.note(ctx, d.dir, func(t *drives.Table, r *drives.Record) { t.Found(r, id) })
}

// report describes the drive without touching it.
func (d *drive) report(r drives.Record) inventory.Drive {
	state := d.current()
	recovered := state.State == inventory.Serving || state.State == inventory.Starting
	if recovered && state.Fault != "" {
		state.Fault = pastFault(state.Fault, state.Failed)
	}
	if since := d.checking.Load(); since != nil && time.Since(*since) > hangLimit {
		state.State, state.Fault = inventory.Failed, d.dir+" does not respond: see the kernel's log"
	}
	return inventory.Drive{
		Number: r.Number, Store: r.Store, Address: d.template.Listen.String(), Dir: r.Dir, Class: d.template.Class,
		Hardware: r.Hardware, System: r.System, BlockSize: r.BlockSize, State: state.State, Error: state.Fault,
		Replayed: int(d.replayed.Load()), Journal: d.reportJournal(r.Journal),
	}
}
