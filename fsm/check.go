package fsm

import (
	"errors"
	"fmt"
	"math"
	"math/bits"
	"slices"
	"sync"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Check verifies the bbolt file and the invariants of the package comment. The error joins all
// violations. Check blocks Apply.
func (f *FSM) Check() error {
	f.mu.RLock()
	defer f.mu.RUnlock()

	f.applying.Lock()
	defer f.applying.Unlock()
	if err := f.publish(); err != nil {
		return fmt.Errorf("check metadata: %w", err)
	}

	// The transaction is writable only to exclude writers: bbolt's check compares the tree with the
	// freelist, which must not change meanwhile.
	tx, err := f.db.Begin(true)
	if err != nil {
		return fmt.Errorf("check metadata: %w", err)
	}
	c := checker{State: &State{tx: tx}}
	c.run(c.file, func() { c.failures = append(c.failures, f.db.checkInvariants()...) })
	return errors.Join(c.result(), tx.Rollback())
}

// checkInvariants runs the invariantGroups concurrently, and returns their failures. Each needs a transaction of its
// own, so the caller must exclude writers.
func (db database) checkInvariants() []error {
	failures := make([][]error, len(invariantGroups))
	var running sync.WaitGroup
	for i, group := range invariantGroups {
		running.Go(func() {
			var c checker
			err := db.view(func(s *State) error {
				c.State = s
				c.run(func() { group(&c) })
				return nil
			})
			if err != nil {
				c.fail("%w", err)
			}
			failures[i] = c.failures
		})
	}

	running.Wait()
	return slices.Concat(failures...)
}

type checker struct {
	*State
	failures []error
}

func (c *checker) fail(format string, args ...any) {
	c.failures = append(c.failures, fmt.Errorf(format, args...))
}

// result returns the failures as a chunk.ErrDamaged, or nil if there are none.
func (c *checker) result() error {
	if len(c.failures) == 0 {
		return nil
	}
	return damagef("%v", errors.Join(c.failures...))
}

// run runs checks until one panics.
func (c *checker) run(checks ...func()) {
	defer func() {
		// Corruption surfaces as a panic, from must or from bbolt.
		if r := recover(); r != nil {
			c.fail("%v", r)
		}
	}()
	for _, check := range checks {
		check()
	}
}

func (c *checker) file() {
	c.verifyBuckets() // first, because a panic in the goroutine of bbolt's check would end the process
	for err := range c.tx.Check() {
		c.fail("file: %w", err)
	}
}

// invariantGroups divides the checks into groups that share no results.
var invariantGroups = []func(*checker){(*checker).volumesAndSnapshots, (*checker).indexes, (*checker).otherRecords}

// invariants runs all groups, one after the other.
func (c *checker) invariants() {
	for _, group := range invariantGroups {
		group(c)
	}
}

func (c *checker) volumesAndSnapshots() { c.volumes(c.snapshots()) }

func (c *checker) otherRecords() {
	c.tasks()
	c.directories()
	c.attachments()
	c.reservations()
	c.copysets()
	c.lingering()
	c.condemnations()
	c.totals()
	c.receiptWeights()
	c.receiptNumbers()
}

// checkName checks that a path is valid and has a parent directory.
func (c *checker) checkName(path string) {
	if err := checkPath(path); err != nil {
		c.fail("name: %w", err)
	} else if _, err := c.parent(path); err != nil {
		c.fail("%s has no parent directory: %w", path, err)
	}
}

func (c *checker) directories() {
	for _, d := range all[Directory](c.State) {
		c.checkName(d.Path)
		if uint64(d.ID) > c.last(counterFile) {
			c.fail("directory %d is beyond the counter", d.ID)
		}
	}
}

// volumes checks each volume, and the sums over all. snapshots is the result of the method of that name.
func (c *checker) volumes(snapshots map[chunk.VolumeID]snapshotCounts) {
	purges := c.Purges(0, math.MaxInt)
	if _, n := c.Jobs(); n != len(purges) {
		c.fail("Jobs counts %d volumes to purge, but Purges returns %d", n, len(purges))
	}

	var sum uint64
	sizes := make(map[string]uint64)
	for v := range c.Volumes() {
		c.run(func() { // a broken reference ends only the checks of this volume, because a later one may show its cause
			c.volumeName(v)
			c.volumeRecord(v)
			c.volumePool(v)
			c.purge(v, snapshots[v.ID], purges)
			c.move(v, snapshots[v.ID])
		})

		if size := provisioned(v); size > 0 {
			sum += size
			sizes[v.User] += size
		}
	}

	if c.Format() >= 3 && c.Provisioned() != sum {
		c.fail("volumes have %d provisioned bytes, but the recorded total is %d", sum, c.Provisioned())
	}
	c.accounts(sizes)
}

// accounts compares the accounts with the provisioned bytes of each user.
func (c *checker) accounts(sizes map[string]uint64) {
	if c.Format() < 5 {
		return
	}
	for _, a := range c.Accounts() {
		if a.Size != sizes[a.User] || a == (Account{User: a.User}) {
			c.fail("%s has provisioned %d bytes, but the account is %+v", a.User, sizes[a.User], a)
		}
		delete(sizes, a.User)
	}
	for user := range sizes {
		c.fail("%s has volumes, and no account", user)
	}
}

func (c *checker) volumeName(v Volume) {
	if !v.Purging && !v.IsTarget() {
		c.checkName(v.Path)
	}
	if dir, _ := split("/" + v.Path); (dir == "/"+RecycleBin) != (v.Trash != nil) {
		c.fail("volume %d at %q has the inconsistent trash record %v", v.ID, v.Path, v.Trash)
	}
}

func (c *checker) volumePool(v Volume) {
	if p, err := c.pool(v.Pool); err != nil || v.Range != (chunk.CopysetRange{}) && !slices.Contains(p.Added, v.Range) {
		c.fail("volume %d has copysets that poolset %s does not have", v.ID, v.Pool)
	}
}

func (c *checker) volumeRecord(v Volume) {
	if uint64(v.ID) > c.last(counterFile) {
		c.fail("volume %d is beyond the counter", v.ID)
	}
	if n := len(v.Lineage); !v.IsTarget() && (n == 0 || v.Lineage[n-1].To != chunk.MaxSeq || !v.Lineage.Sees(v.Seq)) {
		c.fail("volume %d is written at %d, which its head does not see: %v", v.ID, v.Seq, v.Lineage)
	}

	c.ancestry(v)
	if v.Rescued && v.Mismatch == "" {
		c.fail("volume %d is open for a rescue, but has no mismatch", v.ID)
	}
	if v.Flattening && v.Parent == uuid.Nil || v.Flattening && v.Trash != nil {
		c.fail("volume %d is being flattened, but is deleted or has no parent", v.ID)
	}

	snapshots := c.count(bySeq, visible(v.ID)) // condemnations checks the hidden ones in /RecycleBin
	writers, readers := c.count(byHead, heads(v.ID, writer)), c.count(byHead, heads(v.ID, reader))
	if v.Purging {
		snapshots = c.snapshotRecords(v.ID)
	}
	if (v.Trash != nil || v.Purging) && snapshots+writers+readers > 0 {
		c.fail("volume %d is deleted but has %d snapshots and %d attachments", v.ID, snapshots, writers+readers)
	}
	if t := v.Trash; t != nil {
		unfinished := v.Parent != uuid.Nil
		if unfinished != (t.Task != nil) || unfinished && (t.Task.Volume != v.ID || t.Task.Destination != t.Path) {
			c.fail("volume %d is deleted with the wrong task: %+v", v.ID, t.Task)
		}
	}
	if v.Purging && (v.Parent != uuid.Nil || v.Path != "" || v.Garbage == 0) {
		c.fail("volume %d is being purged, but still has a parent or path, or no garbage mark: %+v", v.ID, v)
	}

	if eroding := writers > 0 && c.erodible(v); eroding != v.Eroding {
		c.fail("volume %d is eroding: %v, but its record says otherwise", v.ID, eroding)
	}
	if v.Left > c.last(counterAttachment) {
		c.fail("volume %d was left by attachment %d, which is beyond the counter", v.ID, v.Left)
	}
	if writers > 1 || writers == 1 && (readers > 0 || v.ReadOnly) {
		c.fail("volume %d has %d writers and %d readers", v.ID, writers, readers)
	}

	doomed := v.Trash != nil || v.Purging || v.Deleting
	if v.protected() && (doomed || v.Expiry.At != 0) {
		c.fail("volume %d is protected, but is deleted or expires", v.ID)
	}

	if v.Image.On {
		c.imageVolume(v)
	}
	if v.Expiry.LocalWrites {
		c.localCopy(v)
	}
	if v.grouped() {
		c.membership(v)
	}
}

// membership checks a volume against its group.
func (c *checker) membership(v Volume) {
	ids := c.MemberIDs(v)
	if len(ids) > maxGroupSize {
		c.fail("the group of volume %d has %d members", v.ID, len(ids))
	}
	if first := c.volume(ids[0]).Schedule; (first == nil) != (v.Schedule == nil) || first != nil && !c.sameSchedule(*first, *v.Schedule) {
		c.fail("volumes %d and %d are in one group, but have different schedules", ids[0], v.ID)
	}
}

// ancestry checks a clone against its parent.
func (c *checker) ancestry(v Volume) {
	if v.Parent == uuid.Nil {
		return
	}
	n, ok := load[Snapshot](c.State, v.Parent[:])
	if !ok {
		c.fail("volume %d has the parent %s, which does not exist", v.ID, v.Parent)
		return
	}
	if n.Status == SnapshotDeleting {
		c.fail("volume %d has the parent %s, which is being deleted", v.ID, v.Parent)
	}
	if source := c.volume(n.Volume); source.Root != v.Root || source.Layout != v.Layout || source.Pool != v.Pool || source.Range != v.Range {
		c.fail("volume %d has a different placement than its source, volume %d", v.ID, source.ID)
	}
	if depth := c.depth(v); depth > chunk.MaxDepth {
		c.fail("volume %d is %d volumes deep", v.ID, depth)
	}
	if t, ok := load[Task](c.State, v.Origin.Task[:]); v.Trash == nil && (!ok || t.Destination != v.Path || t.Volume != v.ID) {
		c.fail("volume %d is not flattened and has lost its task %s", v.ID, v.Origin.Task)
	}
}

// snapshotCounts counts the snapshots of one volume.
type snapshotCounts struct {
	kept, purgeable int
	ofMover         int // that only a move would delete
}

// snapshots checks each snapshot, and counts those of each volume.
func (c *checker) snapshots() map[chunk.VolumeID]snapshotCounts {
	counts := make(map[chunk.VolumeID]snapshotCounts)
	for n := range recordsFrom[Snapshot](c.State, nil) {
		v, err := c.VolumeByID(n.Volume)
		if err != nil {
			c.fail("snapshot %s: %w", n.UUID, err)
			continue
		}
		if n.Seq >= v.Seq || !n.Lineage.Sees(n.Seq) || n.Lineage.Sees(n.Seq+1) {
			c.fail("snapshot %s froze %d of %d but sees %v", n.UUID, n.Seq, v.Seq, n.Lineage)
		}
		if n.User != v.User {
			c.fail("snapshot %s belongs to %s, its volume to %s", n.UUID, n.User, v.User)
		}
		if !n.Share.IsZero() && n.checkShareable(v) != nil {
			c.fail("snapshot %s is shared, but %v", n.UUID, n.checkShareable(v))
		}
		if n.Hidden {
			c.hiddenSnapshot(n)
		}

		count := counts[n.Volume]
		if c.purgeable(n) {
			count.purgeable++
		} else {
			count.kept++
		}
		if n.MadeBy == ByMove && n.Status == SnapshotDone && n.Until == 0 {
			count.ofMover++
		}
		counts[n.Volume] = count
	}
	return counts
}

func (c *checker) hiddenSnapshot(n Snapshot) {
	switch {
	case !c.keepsHidden(n.UUID):
		c.fail("hidden snapshot %s has no clones and no readers", n.UUID)
	case n.Status == SnapshotDeleting:
		c.fail("hidden snapshot %s is being deleted", n.UUID)
	case n.Name != "":
		c.fail("hidden snapshot %s has the name %s", n.UUID, n.Name)
	}
}

// purge checks that Purges, whose result is purges, finds a volume exactly if it has garbage.
func (c *checker) purge(v Volume, snapshots snapshotCounts, purges []chunk.VolumeID) {
	needed := !v.Unverified && (v.Garbage != 0 || snapshots.purgeable > 0)
	if _, found := slices.BinarySearch(purges, v.ID); found != needed {
		c.fail("volume %d needs a purge: %v, but Purges returns it: %v", v.ID, needed, found)
	}
	views := 1 + snapshots.kept
	if v.Purging {
		views = 0
	}
	if p, err := c.Purge(v.ID); err != nil || len(p.Views) != views || len(p.Snapshots) != snapshots.purgeable {
		c.fail("a purge of volume %d keeps %d views and ends %d snapshots, want %d and %d: %v",
			v.ID, len(p.Views), len(p.Snapshots), views, snapshots.purgeable, err)
	}
	if v.Garbage > c.meta(metaApplied) {
		c.fail("volume %d has garbage of entry %d, which was not applied", v.ID, v.Garbage)
	}
}

func (c *checker) attachments() {
	for _, a := range c.Attachments() {
		if a.ID > c.last(counterAttachment) {
			c.fail("attachment %d is beyond the counter", a.ID)
		}
		if _, err := c.VolumeByID(a.Volume); err != nil {
			c.fail("attachment %d: %w", a.ID, err)
		}
		if a.Snapshot == uuid.Nil {
			continue
		}
		if n, ok := load[Snapshot](c.State, a.Snapshot[:]); !ok || n.Volume != a.Volume || !a.ReadOnly {
			c.fail("attachment %d is not a read-only attachment of a snapshot %s of its volume", a.ID, a.Snapshot)
		}
	}
}

func (c *checker) reservations() {
	for _, r := range all[Reservation](c.State) {
		v, err := c.VolumeByID(r.Volume)
		if err != nil || v.Trash != nil || v.Purging {
			c.fail("reservation %s is of volume %d, which is deleted: %v", r.UUID, r.Volume, err)
			continue
		}
		if r.Snapshot != uuid.Nil {
			if n, ok := load[Snapshot](c.State, r.Snapshot[:]); !ok || n.Volume != r.Volume || n.Status == SnapshotDeleting || !r.ReadOnly {
				c.fail("reservation %s is not a read-only reservation of a live snapshot %s of its volume", r.UUID, r.Snapshot)
			}
		}
		if !r.ReadOnly && v.ReadOnly {
			c.fail("reservation %s is writable, but volume %d is read-only", r.UUID, v.ID)
		}
		before, _ := load[Reservation](c.State, r.After[:])
		next, _ := load[Reservation](c.State, r.Next[:])
		if r.After != uuid.Nil && (before.Next != r.UUID || r.Next != uuid.Nil) || r.Next != uuid.Nil && next.After != r.UUID {
			c.fail("reservation %s waits for %s, which %s waits for; %s waits for it, which waits for %s", r.UUID, r.After, before.Next, r.Next, next.After)
		}
		if r.Peer != uuid.Nil {
			peer, _ := load[Reservation](c.State, r.Peer[:])
			if peer.Peer != r.UUID || peer.Volume != r.Volume || r.group() != heads(v.ID, writer) || v.Mark != "" || r.Next != uuid.Nil && peer.Next != uuid.Nil {
				c.fail("reservations %s and %s are not a valid pair of volume %d", r.UUID, r.Peer, v.ID)
			}
		}
		writers, readers := c.count(byReservation, heads(v.ID, writer)), c.count(byReservation, heads(v.ID, reader))
		if c.find(byPair, "", number(v.ID)) != nil {
			writers-- // a pair counts as one
		}
		if writers > 1 || writers == 1 && readers > 0 {
			c.fail("volume %d is reserved by %d writers and %d readers", v.ID, writers, readers)
		}
	}
}

func (c *checker) tasks() {
	type taskKey struct {
		path string
		kind TaskType
	}
	held := map[taskKey]uuid.UUID{}
	for t := range recordsFrom[Task](c.State, nil) {
		if t.Number == 0 || t.Number > c.last(counterTask) {
			c.fail("task %s has the number %d", t.UUID, t.Number)
		}
		if want := c.staged(t).Stage; t.Stage != want {
			c.fail("task %s is indexed with status %d, but has %d", t.UUID, t.Stage, want)
		}
		p := taskKey{t.Destination, t.Type}
		if other, ok := held[p]; ok {
			c.fail("tasks %s and %s have the same type and destination, %s", t.UUID, other, t.Destination)
		}
		held[p] = t.UUID
		if v, err := c.VolumeByID(t.Volume); err == nil && v.Trash == nil && !v.Purging && v.Path != t.Destination {
			c.fail("task %s is of %s, but its volume is at %s", t.UUID, t.Destination, v.Path)
		}
	}
}

func (c *checker) copysets() {
	var added []chunk.CopysetRange
	for _, u := range c.Unused() {
		added = append(added, u.Range)
	}
	for _, p := range all[pool](c.State) {
		added = append(added, p.Added...)
		for _, r := range p.ranges() {
			c.copysetRange(p, r)
		}
	}
	slices.SortFunc(added, func(a, b chunk.CopysetRange) int { return int(a.First) - int(b.First) })
	end := c.FirstRange().End()
	for _, r := range added {
		if r.First != end {
			c.fail("copysets %v follow a range that ends before %d", r, end)
		}
		end = r.End()
	}
}

func (c *checker) copysetRange(p pool, r chunk.CopysetRange) {
	if bits.OnesCount(uint(r.Count)) != 1 {
		c.fail("poolset %s has %d copysets in a range", p.Name, r.Count)
	}
	for i, set := range c.copysetsIn(p.Name, []chunk.CopysetRange{r}) {
		if id := r.First + chunk.CopysetID(i); set.ID != id || set.Epoch == 0 {
			c.fail("poolset %s has copyset %d of epoch %d as number %d", p.Name, set.ID, set.Epoch, id)
		}
		if unknown := len(set.Members) == 0 && p.Awaited > 0; unknown {
			continue
		}
		if err := c.checkMembers(set); err != nil {
			c.fail("poolset %s: %w", p.Name, err)
		}
	}
}
