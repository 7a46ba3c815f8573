package fsm

import (
	"errors"
	"fmt"
	"math"
	"math/bits"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Check verifies the bbolt file and the invariants of the package comment. The error joins all
// violations. Check blocks Apply.
func (f *FSM) Check() error {
	f.mu.RLock()
	defer f.mu.RUnlock()
	// The transaction is writable only to exclude writers: bbolt's check compares the tree with the
	// freelist, which must not change meanwhile.
	tx, err := f.db.Begin(true)
	if err != nil {
		return fmt.Errorf("check metadata: %w", err)
	}
	c := checker{State: &State{tx: tx}}
	c.run(c.file, c.invariants)
	return errors.Join(c.result(), tx.Rollback())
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

func (c *checker) invariants() {
	c.indexes()
	c.names()
	c.volumes()
	c.accounts()
	c.snapshots()
	c.purges()
	c.attachments()
	c.reservations()
	c.tasks()
	c.copysets()
	c.moves()
	c.lingering()
	c.condemnations()
	c.totals()
	c.receiptWeights()
	c.receiptNumbers()
}

// indexes recomputes the index and the counts, and compares them with the stored ones.
func (c *checker) indexes() {
	index := map[string]indexEntry{}
	enter[Volume](c, index)
	enter[Directory](c, index)
	enter[Snapshot](c, index)
	enter[Task](c, index)
	enter[Attachment](c, index)
	enter[Chunkserver](c, index)
	enter[pool](c, index)
	enter[copyset](c, index)
	enter[Event](c, index)
	enter[Token](c, index)
	enter[Machine](c, index)
	enter[Reservation](c, index)
	enter[Deletion](c, index)
	enter[reissue](c, index)

	must(c.bucket(bucketIndex).ForEach(func(k, v []byte) error {
		e, ok := index[string(k)]
		if !ok || e.value != string(v) {
			c.fail("index entry %q -> %x, want %x", k, v, e.value)
		}
		return nil
	}))
	for k, e := range index {
		if c.find(e.index, e.group, e.key) == nil {
			c.fail("index entry %q is missing", k)
		}
	}
	counts := c.countAll(index)
	must(c.bucket(bucketCounts).ForEach(func(k, v []byte) error {
		if n := int(fromNumber(v)); n != counts[string(k)] {
			c.fail("count of %q is %d, want %d", k, n, counts[string(k)])
		}
		delete(counts, string(k))
		return nil
	}))
	for k := range counts {
		c.fail("count of %q is missing", k)
	}
}

// enter adds the entries of all records of type R to index.
func enter[R record](c *checker, index map[string]indexEntry) {
	for _, r := range all[R](c.State) {
		if _, ok := load[R](c.State, r.key()); !ok {
			c.fail("record %+v is not under its key", r)
		}
		for _, e := range r.entries() {
			if !c.hasIndex(e.index) {
				continue
			}
			key := string(e.fullKey())
			if _, ok := index[key]; ok {
				c.fail("two records have the index entry %q", key)
			}
			index[key] = e
		}
	}
}

// names checks that every path is valid and has a parent directory.
func (c *checker) names() {
	inDirectory := func(path string) {
		if err := checkPath(path); err != nil {
			c.fail("name: %w", err)
		} else if _, err := c.parent(path); err != nil {
			c.fail("%s has no parent directory: %w", path, err)
		}
	}
	for _, d := range all[Directory](c.State) {
		inDirectory(d.Path)
		if uint64(d.ID) > c.last(counterFile) {
			c.fail("directory %d is beyond the counter", d.ID)
		}
	}
	for _, v := range all[Volume](c.State) {
		if !v.Purging && !v.IsTarget() {
			inDirectory(v.Path)
		}
		if dir, _ := split("/" + v.Path); (dir == "/"+RecycleBin) != (v.Trash != nil) {
			c.fail("volume %d at %q has the inconsistent trash record %v", v.ID, v.Path, v.Trash)
		}
	}
}

func (c *checker) accounts() {
	if c.Format() < 5 {
		return
	}
	sizes := c.sizes()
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

func (c *checker) volumes() {
	if sum := c.sumProvisioned(); c.Format() >= 3 && c.Provisioned() != sum {
		c.fail("volumes have %d provisioned bytes, but the recorded total is %d", sum, c.Provisioned())
	}
	for _, v := range all[Volume](c.State) {
		if uint64(v.ID) > c.last(counterFile) {
			c.fail("volume %d is beyond the counter", v.ID)
		}
		if n := len(v.Lineage); !v.IsTarget() && (n == 0 || v.Lineage[n-1].To != chunk.MaxSeq || !v.Lineage.Sees(v.Seq)) {
			c.fail("volume %d is written at %d, which its head does not see: %v", v.ID, v.Seq, v.Lineage)
		}
		c.ancestry(v)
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
}

// membership checks a volume against its group.
func (c *checker) membership(v Volume) {
	ids := c.MemberIDs(v)
	if len(ids) > maxGroupSize {
		c.fail("the group of volume %d has %d members", v.ID, len(ids))
	}
	if first := c.volume(ids[0]).Schedule; (first == nil) != (v.Schedule == nil) || first != nil && !first.same(v.Schedule) {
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
	if n.Status != SnapshotDone {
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

func (c *checker) snapshots() {
	for _, n := range all[Snapshot](c.State) {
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
	}
}

func (c *checker) hiddenSnapshot(n Snapshot) {
	switch {
	case !c.keepsHidden(n.UUID):
		c.fail("hidden snapshot %s has no clones and no readers", n.UUID)
	case n.Status != SnapshotDone:
		c.fail("hidden snapshot %s is being deleted", n.UUID)
	case n.Name != "":
		c.fail("hidden snapshot %s has the name %s", n.UUID, n.Name)
	}
}

// purges checks that Purges finds exactly the volumes that have garbage.
func (c *checker) purges() {
	kept, deleted := map[chunk.VolumeID]int{}, map[chunk.VolumeID]int{} // snapshots
	for _, n := range all[Snapshot](c.State) {
		if c.purgeable(n) {
			deleted[n.Volume]++
		} else {
			kept[n.Volume]++
		}
	}
	purges := c.Purges(0, math.MaxInt)
	if _, n := c.Jobs(); n != len(purges) {
		c.fail("Jobs counts %d volumes to purge, but Purges returns %d", n, len(purges))
	}
	for _, v := range all[Volume](c.State) {
		needed := v.Garbage != 0 || deleted[v.ID] > 0
		if _, found := slices.BinarySearch(purges, v.ID); found != needed {
			c.fail("volume %d needs a purge: %v, but Purges returns it: %v", v.ID, needed, found)
		}
		views := 1 + kept[v.ID]
		if v.Purging {
			views = 0
		}
		if p, err := c.Purge(v.ID); err != nil || len(p.Views) != views || len(p.Snapshots) != deleted[v.ID] {
			c.fail("a purge of volume %d keeps %d views and ends %d snapshots, want %d and %d: %v",
				v.ID, len(p.Views), len(p.Snapshots), views, deleted[v.ID], err)
		}
		if v.Garbage > c.meta(metaApplied) {
			c.fail("volume %d has garbage of entry %d, which was not applied", v.ID, v.Garbage)
		}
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
			if n, ok := load[Snapshot](c.State, r.Snapshot[:]); !ok || n.Volume != r.Volume || n.Status != SnapshotDone || !r.ReadOnly {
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
	for _, t := range all[Task](c.State) {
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
	for _, v := range all[Volume](c.State) {
		if p, err := c.pool(v.Pool); err != nil || v.Range != (chunk.CopysetRange{}) && !slices.Contains(p.Added, v.Range) {
			c.fail("volume %d has copysets that poolset %s does not have", v.ID, v.Pool)
		}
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
