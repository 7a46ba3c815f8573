package index

import (
	"bytes"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// Keys are big-endian and values little-endian. A chunk is u64 volume, u32 index.
const (
	bucketChunks     kv.Bucket = "chunks"     // chunk -> its directory
	bucketRelatives  kv.Bucket = "relatives"  // u32 index, u64 volume -> u32 copyset
	bucketMembers    kv.Bucket = "members"    // u32 copyset, chunk -> u64 LSN, i64 time of deletion or 0, u8 lost, stamps (stamps.go), checksum (crosscheck.go), one more stamp
	bucketTombstones kv.Bucket = "tombstones" // i64 time of deletion, u32 copyset, chunk -> nothing
	bucketLost       kv.Bucket = "lost"       // u32 copyset, chunk -> nothing
	bucketTable      kv.Bucket = "table"      // "state" -> u64 blocks, u64 unmoved blocks, and each u32 copyset, u64 horizon; "leaks" -> u8 see leaks
)

var (
	be, le   = binary.BigEndian, binary.LittleEndian
	keyState = []byte("state")
)

func appendChunk(b []byte, ref chunk.Ref) []byte {
	return be.AppendUint32(be.AppendUint64(b, uint64(ref.Volume)), ref.Index)
}

func chunkKey(ref chunk.Ref) []byte { return appendChunk(make([]byte, 0, 12), ref) }

func parseChunkKey(key []byte) chunk.Ref {
	return chunk.Ref{Volume: chunk.VolumeID(be.Uint64(key)), Index: be.Uint32(key[8:])}
}

func relativeKey(ref chunk.Ref) []byte {
	return be.AppendUint64(be.AppendUint32(make([]byte, 0, 12), ref.Index), uint64(ref.Volume))
}

func memberKey(copyset chunk.CopysetID, ref chunk.Ref) []byte {
	return appendChunk(be.AppendUint32(make([]byte, 0, 16), uint32(copyset)), ref)
}

// memberLen is the length of an encoded member without its stamps.
const memberLen = 17

func (m member) encode() []byte {
	b := append(le.AppendUint64(le.AppendUint64(make([]byte, 0, 48), uint64(m.lsn)), uint64(m.deleted)), 0)
	if m.lost {
		b[16] = 1
	}
	return b
}

func decodeMember(b []byte) member {
	return member{lsn: chunk.LSN(le.Uint64(b)), deleted: int64(le.Uint64(b[8:])), lost: b[16] != 0}
}

// New returns an empty Table that caches about cacheBytes. data is the space to which its entries
// refer, and pages is the space for its records. For probe, see [blockspace.Diagnose].
func New(db *kv.DB, data, pages *blockspace.Space, probe func() error, cacheBytes int64) *Table {
	return &Table{
		db: db, data: data, pages: pages, probe: probe, cacheBytes: cacheBytes, suspects: make(chan chunk.Ref, maxSuspects),
		Corrupt: func(chunk.Ref) {}, tombstones: uncounted, hints: make(pageHints),
		chunks: make(map[chunk.Ref]*state), unsaved: make(map[chunk.VolumeID]map[uint32]*state),
		horizons: make(map[chunk.CopysetID]chunk.LSN),
		sums:     make(map[chunk.VolumeID]*sum), counts: make(deltas), altered: make(map[chunk.VolumeID]uint64),
	}
}

// Restore loads the counters that the last checkpoint saved. Everything else is read on demand.
func (t *Table) Restore() error {
	t.savedDuplicates()
	return t.db.View(func(tx *bbolt.Tx) error {
		t.measure(tx)
		t.leaks.restore(tx)
		b := bucketTable.Get(tx, keyState)
		if b == nil {
			bucketTable.Abort(keyState)
		}
		t.blocks.Store(int64(le.Uint64(b)))
		t.unmoved.Store(int64(le.Uint64(b[8:])))
		for b = b[16:]; len(b) > 0; b = b[12:] {
			t.horizons[chunk.CopysetID(le.Uint32(b))] = chunk.LSN(le.Uint64(b[4:]))
		}
		return nil
	})
}

// measure records the size of the database.
func (t *Table) measure(tx *bbolt.Tx) { t.dbBytes.Store(tx.Size() - int64(tx.DB().Stats().FreeAlloc)) }

// A Capture holds the changes of a Table up to one moment. To make them durable, call WritePages,
// Save and Saved in that order. Only one Capture may be in progress. After an error, the Table must
// not be changed or saved again.
type Capture struct {
	// Pinned lists the slots of journal entries that may be sent again.
	Pinned map[slots.ID]struct{}
	// Sparse marks the slots that gain references as possibly punched.
	Sparse bool
	// Now is the time of the checkpoint.
	Now time.Time

	number          uint64     // this Capture's position in the sequence of all, from 1; see links
	chunks          []captured // in ascending order
	garbage         []version
	blocks, unmoved int64
	horizons        map[chunk.CopysetID]chunk.LSN
	data, pages     blockspace.Update
	counts          deltas // Table.mu guards it
	losses          uint64 // see leaks
	leaking, swept  bool

	stale, emptied map[shard]bool // set by Save
	tombstones     int            // set by Save; see Table.tombstones
}

type captured struct {
	version
	of               *state
	written, purged  uint64
	inheritedParts   uint64
	linked, released bool
	scattered        [len(listBuckets)]uint64
}

// Capture collects the changes since the last call. It is a writer. No location may be Buffered.
func (t *Table) Capture() *Capture {
	references := t.references
	t.references = blockspace.Changes{}
	u := &Capture{
		Now: time.Now(), blocks: t.blocks.Load(), unmoved: t.unmoved.Load(),
		data: blockspace.Update{Changes: &references}, pages: blockspace.Update{Changes: new(blockspace.Changes)},
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	u.chunks = make([]captured, 0, t.dirtyCount.Load())
	for _, of := range t.unsaved {
		for _, c := range of {
			u.chunks = append(u.chunks, captured{
				version: c.clone(), of: c, written: c.written, purged: c.purged, inheritedParts: c.inheritedParts,
				linked: c.linked, released: c.released,
			})
			c.changed, c.saving, c.dirty, c.written, c.purged = false, true, 0, 0, 0
			c.inheritedParts, c.linked, c.released = 0, false, false
		}
	}
	for _, c := range t.garbage {
		u.garbage = append(u.garbage, c.version)
	}
	u.counts, t.savingCounts, t.counts = t.counts, t.counts, make(deltas)
	t.duplicates.saving, t.duplicates.unsaved = t.duplicates.unsaved, 0
	u.losses, u.leaking = t.leaks.found.Load(), t.leaks.exist()
	u.swept, t.leaks.swept = t.leaks.swept, false
	t.garbage, u.horizons = nil, maps.Clone(t.horizons)
	t.dirtyBytes.Store(0)
	t.dirtyCount.Store(0)
	t.arena.allocated = 0
	t.arenaBytes.Store(0)
	t.freeing.Store(false)
	u.number = t.links.capture()
	return u
}

// Empty reports whether no chunk has changed.
func (u *Capture) Empty() bool { return len(u.chunks) == 0 }

// WritePages durably writes the captured records to new pages.
func (t *Table) WritePages(u *Capture) error {
	for i := range u.garbage {
		if err := t.release(u, &u.garbage[i]); err != nil {
			return err
		}
	}
	slices.SortFunc(u.chunks, func(a, b captured) int { return a.ref.Compare(b.ref) })
	w := pageWriter{table: t, changes: u.pages.Changes, sharer: t.newPageSharer(), run: buffer.Take(chunk.PartSize)[:0]}
	defer buffer.Give(w.run)
	for i := range u.chunks {
		c := &u.chunks[i]
		c.scattered = c.findScattered()
		if err := w.repack(c); err != nil {
			return err
		}
	}
	if err := w.flush(); err != nil {
		return err
	}
	return t.pages.Sync()
}

// release frees the blocks and pages of a deleted chunk. A corrupt page leaks its blocks.
func (t *Table) release(u *Capture, v *version) error {
	var unmoved int64
	gone := delta{blocks: make(map[lifetime]int64)}
	unreadable, err := t.readRecords(v, all, func(_ int, r record) {
		gone.count(r, all, -1)
		unmoved += r.addresses(u.data.Changes.Remove)
	})
	if err != nil && !isLost(err) {
		return err
	}
	if unreadable != 0 {
		t.leaks.add()
		u.leaking = true
	}
	u.unmoved -= unmoved
	t.unmoved.Add(-unmoved)
	for _, p := range v.pages {
		for _, a := range p.addrs {
			u.pages.Changes.Remove(a)
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	d := u.counts.of(v)
	for l, n := range gone.blocks {
		d.blocks[l] += n
	}
	return nil
}

// Save adds u to a transaction. If the transaction fails, Save may be called again.
func (t *Table) Save(tx *bbolt.Tx, u *Capture) error {
	t.measure(tx)
	if err := errors.Join(bucketChunks.Isolate(tx), bucketMembers.Isolate(tx), bucketLayers.Isolate(tx)); err != nil {
		return err
	}

	var batch batch
	layers := make(layerChanges)
	for i := range u.chunks {
		batch.addChunk(tx, u, &u.chunks[i], layers)
	}
	batch.addLayers(tx, layers)
	if err := batch.apply(tx); err != nil {
		return err
	}
	if err := t.expire(tx, u); err != nil {
		return err
	}
	state := le.AppendUint64(le.AppendUint64(nil, uint64(u.blocks)), uint64(u.unmoved))
	for _, copyset := range slices.Sorted(maps.Keys(u.horizons)) {
		state = le.AppendUint64(le.AppendUint32(state, uint32(copyset)), uint64(u.horizons[copyset]))
	}
	u.data.Pinned, u.data.Sparse = u.Pinned, u.Sparse
	return errors.Join(bucketTable.Put(tx, keyState, state), saveLeaks(tx, u.leaking), t.data.Save(tx, &u.data), t.pages.Save(tx, &u.pages), u.markStale(tx), u.saveCounts(tx))
}

// A batch collects updates so that they can be applied in key order. bbolt splits pages only when
// it commits, and takes quadratic time for unordered inserts.
type batch map[kv.Bucket][]update

// An update deletes its key if the value is nil.
type update struct{ key, value []byte }

func (b *batch) set(bucket kv.Bucket, key, value []byte) {
	if *b == nil {
		*b = make(batch)
	}
	(*b)[bucket] = append((*b)[bucket], update{key, value})
}

// mark adds or deletes a key without a value.
func (b *batch) mark(bucket kv.Bucket, key []byte, present bool) {
	if present {
		b.set(bucket, key, []byte{})
	} else {
		b.set(bucket, key, nil)
	}
}

func (b batch) apply(tx *bbolt.Tx) (err error) {
	for _, bucket := range slices.Sorted(maps.Keys(b)) {
		slices.SortStableFunc(b[bucket], func(a, b update) int { return bytes.Compare(a.key, b.key) })
		for _, u := range b[bucket] {
			if u.value == nil {
				err = bucket.Delete(tx, u.key)
			} else {
				err = bucket.Put(tx, u.key, u.value)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// addChunk adds the updates that save a chunk and its secondary keys.
func (b *batch) addChunk(tx *bbolt.Tx, u *Capture, c *captured, layers layerChanges) {
	key, exists, now := chunkKey(c.ref), len(c.layers) > 0, u.Now.Unix()
	var old directory
	value := savedDirectory(tx, c.ref)
	if value != nil {
		old, _ = decodeLayers(value)
	}
	moved := value != nil && old.copyset != c.copyset
	if moved {
		b.set(bucketMembers, memberKey(old.copyset, c.ref), nil)
	}
	for _, l := range old.layers {
		if _, still := c.find(l.seq); !still || moved {
			layers.set(shard{c.ref.Volume, old.copyset}, l.seq, c.ref.Index, false)
		}
	}
	for _, l := range c.layers {
		if _, had := old.find(l.seq); !had || moved {
			layers.set(c.shard(), l.seq, c.ref.Index, true)
		}
	}
	m, inCopyset := c.member(now), memberKey(c.copyset, c.ref)
	c.completeStamps(bucketMembers.Get(tx, inCopyset), u.horizons[c.copyset])
	member := c.appendStamps(m.encode())
	if was := old.member(now); was.lost != m.lost {
		b.mark(bucketLost, inCopyset, m.lost)
	}
	if !exists {
		b.set(bucketMembers, inCopyset, member)
		b.set(bucketChunks, key, nil)
		b.set(bucketRelatives, relativeKey(c.ref), nil)
		for _, bucket := range listBuckets {
			b.set(bucket, key, nil)
		}
		b.mark(bucketTombstones, append(be.AppendUint64(nil, uint64(now)), inCopyset...), true)
		return
	}
	encoded := c.encode()
	b.set(bucketMembers, inCopyset, c.appendInherited(appendChecksum(member, encoded)))
	b.set(bucketChunks, key, encoded)
	if value == nil || moved {
		b.set(bucketRelatives, relativeKey(c.ref), le.AppendUint32(nil, uint32(c.copyset)))
	}
	for list, parts := range c.scattered {
		if parts == 0 {
			continue
		}
		var listed uint64
		if value := listBuckets[list].Get(tx, key); value != nil {
			listed = le.Uint64(value)
		}
		if parts&^listed != 0 {
			b.set(listBuckets[list], key, le.AppendUint64(nil, parts|listed))
		}
	}
}

// Saved reports that the transaction with u is durable. The blocks that u freed can now be reused.
func (t *Table) Saved(u *Capture) {
	for batch := range slices.Chunk(u.chunks, 256) {
		t.mu.Lock()
		t.saves++
		for i := range batch {
			c := batch[i].of
			markObsolete(c.pages, batch[i].pages)
			c.pages, c.saving = batch[i].pages, false
			c.keepEdited(c.dirty)
			if of := t.unsaved[c.ref.Volume]; !c.changed && of[c.ref.Index] == c {
				delete(of, c.ref.Index)
				if len(of) == 0 {
					delete(t.unsaved, c.ref.Volume)
				}
				t.cacheChunk(c)
			}
		}
		t.unlock()
	}
	t.evictDeleted(u.garbage)
	t.tombstones = u.tombstones
	t.data.Saved(&u.data)
	t.pages.Saved(&u.pages)
	t.savedDuplicates()
	t.links.counted.Store(u.number) // the reference counts now include the links that u has captured
	t.leaks.saved.Store(u.losses)
	t.savedCounts(u)
}
