package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// counts records how often the histories have covered each case.
type counts map[string]int

func (c counts) add(prefix string, other map[string]int) {
	for what, n := range other {
		c[prefix+what] += n
	}
}

func (c counts) String() string {
	var b strings.Builder
	for _, what := range slices.Sorted(maps.Keys(c)) {
		fmt.Fprintf(&b, "\n%9d %s", c[what], what)
	}
	return b.String()
}

// required lists the cases that a long run must cover.
var required = []string{
	"blocks merged", "blocks repaired", "blocks returned home", "chunks filled", "compactions that moved blocks", "reads of lost records", "parts resynced",
	"changes beside a paused read", "changes beside a paused scrub", "changes beside a paused compaction",
	"crash in write-back", "crash in checkpoint", "crash in compaction", "crash in recovery",
	"I/O error in write-back", "I/O error in checkpoint", "I/O error in compaction", "I/O error in recovery",
	"moves of the journal", "moves beside operations", "crash in a move", "I/O error in a move", "starts without the device",
	"fault: power loss", "fault: kill",
	"fault: lost write", "fault: torn write", "fault: torn transaction",
	"fault: failed write", "fault: failed sync", "fault: failed read",
	"fault: no space", "fault: no file descriptor",
	"fault: flipped bits in slots", "fault: bad sector in slots",
	"fault: flipped bits in index", "fault: bad sector in index",
	"fault: flipped bits in index.db",
}

// aim plans a crash or an I/O error at one of the next n operations that match ops; see Disk.Aim.
func (r *run) aim(ops string, n int) { r.plan(ops, n)() }

// plan is like aim, but takes effect when the result is called.
func (r *run) plan(ops string, n int) func() {
	if r.finishing {
		return func() {}
	}
	fault, name := vfstest.PowerLoss, "a crash"
	if r.rng.IntN(4) == 0 {
		fault, name = vfstest.IOError, "an I/O error"
	}
	n = 1 + r.rng.IntN(n)
	disk := r.disk
	if r.devices != nil && ops == "" && r.rng.IntN(2) == 0 {
		dir := deviceDirs[r.rng.IntN(len(deviceDirs))]
		disk, name = r.devices.disks[dir], name+" of "+dir
	}
	r.note("%s at operation %d of %q", name, n, ops)
	return func() { disk.Aim(fault, ops, n) }
}

// failReads makes a few reads fail, from the next one of a file or directory on. That must leave no
// trace in the store.
func (r *run) failReads(first string) {
	if !r.finishing && !r.outage {
		n := 1 + r.rng.IntN(6)
		r.note("%d reads fail, from one of %s on", n, first)
		r.outage = true
		r.disk.FailReads(first, n)
	}
}

// A phase is the work during which a fault has struck.
type phase struct {
	name   string
	struck string
	lost   bool
}

// during runs work, and records its phase if a fault strikes meanwhile.
func (r *run) during(name string, work func() error) error {
	struck, lost := r.struck(), r.disk.Lost()
	err := work()
	if struck != r.struck() || lost != r.disk.Lost() {
		r.phase = phase{name, r.struck(), r.disk.Lost()}
	}
	return err
}

// struck returns the last operation that has failed on any disk since the last crash, or "".
func (r *run) struck() string {
	struck := r.disk.Struck()
	if r.devices != nil {
		for _, dir := range deviceDirs {
			struck = cmp.Or(struck, r.devices.disks[dir].Struck())
		}
	}
	return struck
}

// moveJournal moves the journal to a device or to the drive, at times through a fault or beside operations.
func (r *run) moveJournal() {
	dir := []string{"", ssd, ssd, otherSSD}[r.rng.IntN(4)]
	r.note("the journal moves to %q", dir)
	if r.rng.IntN(3) == 0 {
		r.aim("", 80)
	}
	s := r.s
	move := func() error { return s.MoveJournal(context.Background(), dir, 0) }
	if r.beside == nil && r.rng.IntN(2) == 0 {
		r.counts["moves beside operations"]++
		r.beside = move
		r.burst()
		return
	}
	r.counts["moves of the journal"]++
	r.tolerate(r.during("a move", move))
}

// excuses reports whether an injected fault explains err. The caller must then crash the store.
func (r *run) excuses(err error) bool {
	if err == nil || r.struck() == "" {
		return false
	}
	return r.disk.Lost() || errors.Is(err, vfstest.ErrFault) ||
		errors.Is(err, unix.EPERM) || // a sealed database
		r.disk.Struck() == "remove reserve" && errors.Is(err, unix.ENOSPC) ||
		r.outage && errors.Is(err, ErrDamaged)
}

// crash ends the process of a closed store with a kill or a power failure, and counts the fault
// that has led to it.
func (r *run) crash() {
	struck, kind := r.struck(), "I/O error"
	if r.disk.Lost() {
		kind = "crash"
	}
	in := "the journal or a write to slots"
	switch {
	case r.phase.struck == struck && r.phase.lost == r.disk.Lost():
		in = r.phase.name
	case struck == "write slots":
		in = "write-back"
	case slices.Contains(checkpointOps, struck):
		in = "checkpoint"
	case strings.HasPrefix(struck, "read"):
		in = "a read"
	}
	r.counts[kind+" in "+in]++
	r.note("%s at %q in %s: %s", kind, struck, in, r.disk.Crash(r.rng))
	r.devices.crashDevices(r.rng)
	r.phase, r.outage = phase{}, false
}

// checkpointOps are the disk operations that only a checkpoint performs.
var checkpointOps = []string{"sync slots", "write index", "sync index", vfstest.Commit, "punch slots", "punch index"}

// loseRecords damages the index. Until the next resync, reads may fail but never return other data.
func (r *run) loseRecords() {
	r.checkpoint()
	if r.rng.IntN(3) == 0 {
		r.loseValue()
		return
	}
	pages := r.disk.Unshared()[layout.IndexFile]
	if len(pages) == 0 {
		return
	}
	slices.Sort(pages)
	page := pages[r.rng.IntN(len(pages))]
	r.note("page %d of the index is damaged", page)
	r.incomplete, r.leaky = true, true
	r.damage(layout.IndexFile, page)
	if r.rng.IntN(2) == 0 {
		r.restart() // empties the cache
	}
}

// loseValue flips a bit in a value of index.db, and opens the store again, at times through faults.
// TestFlippedBit covers keys and pages.
func (r *run) loseValue() {
	nth, which, bit := r.rng.Int(), r.rng.Int(), r.rng.Int()
	r.incomplete, r.leaky = true, true
	err := r.s.meta.KV().Update(func(tx *bbolt.Tx) error {
		names := append(bolt.GuardOf(tx).Buckets(), "chunks", "chunks", "chunks", "chunks")
		name := names[which%len(names)]
		bucket := tx.Bucket([]byte(name))
		if bucket == nil {
			return nil
		}
		var keys [][]byte
		cursor := bucket.Cursor()
		for key, _ := cursor.First(); key != nil; key, _ = cursor.Next() {
			keys = append(keys, key)
		}
		key := keys[nth%len(keys)]
		value := slices.Clone(bucket.Get(key))
		value[bit/8%len(value)] ^= 1 << (bit % 8)
		r.note("key %x in bucket %s is damaged", key, name)
		r.counts["fault: flipped bits in index.db"]++
		return bucket.Put(key, value)
	})
	if err == nil {
		err = r.s.meta.KV().Check(func() error { return nil })
	}
	if errors.Is(err, ErrReopen) || errors.Is(r.s.Err(), ErrReopen) {
		r.s.Close()
		r.disk.Killed()
		r.devices.crashDevices(r.rng)
		must(r.t, requestRebuild(r.s.fs)) // Close may have met a planned fault
		r.recover()
	} else {
		r.tolerate(err)
	}
}

// lostRecord reports whether a damaged index explains err. That must not stop the store.
func (r *run) lostRecord(err error) bool {
	return r.incomplete && (errors.Is(err, ErrDamaged) || errors.Is(err, chunk.ErrNotReady)) && !errors.Is(err, ErrStopped) && !r.excuses(err)
}

// resync restores the lost index records from the twin, as the cluster does after a scrub. It
// copies only the parts that the store itself lists.
func (r *run) resync() {
	if !r.incomplete {
		return
	}
	r.note("resync")
	r.restart() // the scrub does not read cached pages
	err := r.s.Check(context.Background(), func(Finding) {})
	var copysets []chunk.CopysetID
	if err == nil {
		copysets, err = r.s.Incomplete()
	}
	for _, copyset := range copysets {
		if _, resumed := r.trusted[copyset]; !resumed {
			r.trusted[copyset] = r.last[copyset]
		}
	}
	for _, copyset := range slices.Sorted(maps.Keys(r.trusted)) {
		if err == nil {
			err = r.resyncCopyset(copyset, r.trusted[copyset])
		}
	}
	if err == nil {
		err = errors.Join(r.s.Checkpoint(context.Background()), r.s.Reclaim(context.Background()))
	}
	if r.excuses(err) {
		r.recover()
		return
	}
	if r.disk.Struck() != "" { // the scrub may have missed a page
		return
	}
	r.incomplete, r.leaky = false, false
	clear(r.trusted)
	if left, failed := r.s.Incomplete(); len(left) > 0 || err != nil || failed != nil && !r.excuses(failed) {
		r.errorf("copysets %v are incomplete after a resync: %v, %v", left, err, failed)
	}
	r.compareDigests()
}

func (r *run) resyncCopyset(copyset chunk.CopysetID, trusted chunk.LSN) error {
	surveys, err := r.s.Changes(copyset, chunk.Ref{}, 1000, trusted)
	if errors.Is(err, ErrChangesUnknown) {
		var refs []chunk.Ref
		for volume := range r.nextID {
			refs = append(refs, chunk.Ref{Volume: volume + 1, Index: uint32(copyset)})
		}
		surveys, err = r.s.SurveyChunks(refs, trusted)
	}
	for i := 0; i < len(surveys) && err == nil; i++ {
		err = r.resyncChunk(surveys[i], trusted)
	}
	return err
}

// resyncChunk selects parts as package resync does.
func (r *run) resyncChunk(own chunk.Survey, trusted chunk.LSN) error {
	theirs, err := r.twin.SurveyChunks([]chunk.Ref{own.Ref}, trusted)
	if err != nil {
		return err
	}
	layers := make(map[chunk.Seq][2]chunk.LayerSurvey)
	for side, survey := range []chunk.Survey{own, theirs[0]} {
		for _, l := range survey.Layers {
			both := layers[l.Seq]
			both[side] = l
			layers[l.Seq] = both
		}
	}
	var copies []chunk.Copy
	for _, seq := range slices.Sorted(maps.Keys(layers)) {
		a, b := layers[seq][0], layers[seq][1]
		differ := a.Fresh | b.Fresh | (a.Parts ^ b.Parts)
		if differ == 0 && a.Digest != b.Digest {
			differ = a.Parts
		}
		for i := range index.Each(differ) {
			part := chunk.Part{Ref: own.Ref, Seq: seq, Part: uint8(i)}
			outline, err := r.s.Outline(part)
			if err != nil {
				return err
			}
			c, differs, err := r.twin.Differ(part, outline)
			if err != nil {
				return err
			}
			if differs {
				copies = append(copies, c)
			}
		}
	}
	r.note("%d parts of chunk %v are copied", len(copies), own.Ref)
	r.counts["parts resynced"] += len(copies)
	for some := range slices.Chunk(copies, 64) {
		err := await(func(done func(error)) error {
			return r.s.Install(context.Background(), chunk.CopysetID(own.Ref.Index), some, done)
		})
		if err != nil {
			return err
		}
	}
	return nil
}
