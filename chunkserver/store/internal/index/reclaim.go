package index

import (
	"math"
	"sync/atomic"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
)

// leaks tracks whether the reference counts and the space counts include blocks of lost records.
type leaks struct {
	found     atomic.Uint64 // number of losses
	saved     atomic.Uint64 // those that a checkpoint has saved
	reclaimed atomic.Uint64 // those whose blocks are freed
	swept     bool          // the next Capture has the removals of a Reclaim; only writers use it
}

var keyLeaks = []byte("leaks")

func (l *leaks) add()        { l.found.Add(1) }
func (l *leaks) exist() bool { return l.found.Load() > l.reclaimed.Load() }

// restore loads the saved state. Version 0.3.0 saved none, but created bucketLost at the first loss.
func (l *leaks) restore(tx *bbolt.Tx) {
	saved := bucketTable.Get(tx, keyLeaks)
	if saved == nil && tx.Bucket([]byte(bucketLost)) != nil || saved != nil && saved[0] != 0 {
		l.add()
		l.saved.Store(1)
	}
}

func saveLeaks(tx *bbolt.Tx, exist bool) error {
	if exist {
		return bucketTable.Put(tx, keyLeaks, []byte{1})
	}
	return bucketTable.Put(tx, keyLeaks, []byte{0})
}

// Leaking reports whether a [Reclaim] may free blocks.
func (t *Table) Leaking() bool { return t.leaks.exist() }

// A Reclaim frees the blocks of lost records, and removes them from the space counts. It reads the
// saved index one shard at a time, so that writes and checkpoints continue between its steps. No
// checkpoint may be in progress during BeginReclaim, Mark and Sweep.
type Reclaim struct {
	table  *Table
	update func(func(*bbolt.Tx) error) error
	losses uint64 // leaks.found at the start
	marks  blockspace.Audit
	shard  shard // the next to mark
	region int   // the next to sweep
	leaked blockspace.Changes
}

// BeginReclaim starts a Reclaim, which must be closed. Call Mark until it is done, and then Sweep
// and Free until Sweep is done. It covers the losses that are saved. update runs a write transaction.
func (t *Table) BeginReclaim(update func(func(*bbolt.Tx) error) error) *Reclaim {
	r := &Reclaim{table: t, update: update, losses: t.leaks.saved.Load()}
	t.data.Mark(&r.marks)
	return r
}

// Close ends r.
func (r *Reclaim) Close() { r.table.data.Mark(nil) }

// Mark counts the references and the space of the next shard. It also returns the chunks that have
// a corrupt page. If there are any, the marks are incomplete, and the caller must not sweep.
func (r *Reclaim) Mark() (corrupt []chunk.Ref, done bool, err error) {
	s, refs, err := r.nextShard()
	if err != nil || len(refs) == 0 {
		return nil, true, err
	}
	counted := delta{blocks: make(map[lifetime]int64)}
	for _, ref := range refs {
		c, err := r.table.load(ref)
		if err != nil {
			return nil, false, err
		}
		_, err = r.table.readRecords(&c.version, all, func(_ int, record record) {
			record.addresses(r.marks.Add)
			counted.count(record, all, 1)
		})
		if isLost(err) {
			corrupt = append(corrupt, ref)
		} else if err != nil {
			return nil, false, err
		}
	}
	if len(corrupt) == 0 {
		err = r.replaceCounts(s, counted)
	}
	return corrupt, false, err
}

// nextShard returns the next saved shard with its chunks. There are none after the last.
func (r *Reclaim) nextShard() (s shard, refs []chunk.Ref, err error) {
	err = r.table.db.View(func(tx *bbolt.Tx) error {
		for key := range bucketLayers.All(tx, nil, r.shard.key()) {
			s = parseLayerGroup(key).shard
			prefix := memberKey(s.copyset, chunk.Ref{Volume: s.volume})[:12]
			for key, value := range bucketMembers.All(tx, prefix, prefix) {
				if decodeMember(value).deleted == 0 {
					refs = append(refs, parseChunkKey(key[4:]))
				}
			}
			if len(refs) == 0 {
				bucketMembers.Abort(prefix)
			}
			break
		}
		return nil
	})
	r.shard = shard{s.volume, s.copyset + 1}
	if s.copyset == math.MaxUint32 {
		r.shard.volume++
	}
	return s, refs, err
}

// replaceCounts makes the saved counts of a shard equal to counted plus its corrections.
func (r *Reclaim) replaceCounts(s shard, counted delta) error {
	change, saved := make(space.Lives), make(space.Lives)
	counted.addTo(change, 1)
	err := r.table.db.View(func(tx *bbolt.Tx) error {
		readCounts(tx, s, saved)
		for _, value := range bucketCorrections.All(tx, s.key(), s.key()) {
			correction, _ := space.Parse(value) // it has a checksum
			addLives(change, correction, 1)
		}
		return nil
	})
	addLives(change, saved, -1)
	if err != nil || len(change) == 0 {
		return err
	}
	defer r.table.forgetSum(s.volume)
	return r.update((&recount{changes: map[shard]space.Lives{s: change}}).save)
}

// forgetSum makes the next query of a volume load its counts again.
func (t *Table) forgetSum(volume chunk.VolumeID) {
	t.counting.Lock()
	defer t.counting.Unlock()
	t.dropSum(volume)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.alter(volume)
}

// sweepRegions is the number of regions, of 16 MiB each, that one Sweep covers.
const sweepRegions = 4096

// Sweep finds the leaked references in the next regions of the data space.
func (r *Reclaim) Sweep() (done bool, err error) {
	r.region, err = r.table.data.Sweep(&r.marks, r.region, sweepRegions, &r.leaked)
	return r.region == 0, err
}

// Free makes the next checkpoint remove the references that Sweep has found. It is a writer.
func (r *Reclaim) Free() {
	t := r.table
	t.references.Append(&r.leaked)
	t.leaks.swept = true
	t.freeing.Store(true)
	r.leaked = blockspace.Changes{}
	if r.region == 0 {
		t.leaks.reclaimed.Store(r.losses)
	}
}

// markCorrections marks all corrections as stale. A leaked reference counted as an owner of its block.
func markCorrections(tx *bbolt.Tx, mark func(s shard, index uint32)) {
	for key := range bucketCorrections.All(tx, nil, nil) {
		mark(parseShard(key), be.Uint32(key[shardKeyLen:]))
	}
}
