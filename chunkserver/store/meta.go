package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"os"
	"time"

	"github.com/google/uuid"
	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/history"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/internal/scrub"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// meta is the bbolt database that holds the last checkpoint. The format file gives its version. Keys
// are big-endian so that they sort, and values are little-endian. The index has buckets of its
// own; the others are:
//
//	copysets  u32 copyset -> u64 promised epoch, u64 epoch, u64 last, u64 commit,
//	            u64 last in-sync epoch if whole (older versions write 1), else 0,
//	            u64 trusted LSN if not whole
//	tokens    u32 copyset, u64 volume -> u64 attachment, u64 sequence number
//	journal   "store" -> UUID of the store
//	          "state" -> u64 first segment, u64 segment and u64 offset of the
//	            checkpoint, u64 batch, u64 blocks with data (0 in format 7)
//	          "scrub" -> i64 start of the pass in Unix seconds, or 0,
//	            u64 volume and u32 chunk at which it resumes (volume 0 between passes)
//	          "end" -> end of the journal after a clean shutdown: u64 segment, u64 offset,
//	            u64 batch, u32 header checksum of the last record; u64 segment and u64 offset of
//	            each tail record
//	          "damage" -> u64 unrepaired blocks; absent unless the disk is suspect
//	          "missing" -> the same, if the disk is not suspect and the number is not 0
//	          "loss" -> the recovery from a lost journal (lostjournal.go)
//	          "count" -> u64 number of copysets and tokens
//	mirror    a copy of those three (mirror.go)
type meta struct {
	db    *kv.DB
	store uuid.UUID
	name  string
}

// all iterates over a bucket. In meta.db, it must exist.
func (m *meta) all(tx *bbolt.Tx, b mirroredBucket) iter.Seq2[[]byte, []byte] {
	if m.name != layout.MetaFile {
		return b.All(tx, nil, nil)
	}
	return plainValues(tx, string(b))
}

// plainValues iterates over a bucket whose values have no checksums, or includes those.
func plainValues(tx *bbolt.Tx, name string) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		cursor := tx.Bucket([]byte(name)).Cursor()
		for key, value := cursor.First(); key != nil && yield(key, value); {
			key, value = cursor.Next()
		}
	}
}

const (
	bucketCopysets mirroredBucket = "copysets"
	bucketTokens   mirroredBucket = "tokens"
	bucketJournal  mirroredBucket = "journal"
)

var (
	keyStore   = []byte("store")
	keyState   = []byte("state")
	keyScrub   = []byte("scrub")
	keyDamage  = []byte("damage")
	keyMissing = []byte("missing")
	keyEnd     = []byte("end")
	keyCount   = []byte("count")
)

// metaMap is the initial size of the database's mapping. Remapping blocks until all read
// transactions end.
const metaMap = 1 << 30

func openMeta(fs vfs.FS, name string, store uuid.UUID, readOnly bool) (*meta, error) {
	db, err := bolt.Open(name, 0o600, &bbolt.Options{
		ReadOnly:        readOnly,
		Timeout:         time.Second,
		FreelistType:    bbolt.FreelistMapType, // the freelist is stored: rebuilding it would slow Open
		InitialMmapSize: metaMap,
		OpenFile: func(name string, _ int, _ os.FileMode) (*os.File, error) {
			return fs.Database(name)
		},
	})
	if err != nil {
		return nil, err
	}
	return &meta{db: &kv.DB{DB: db}, store: store, name: name}, nil
}

// commit runs a transaction that must never be undone. If its meta page is corrupt later, bbolt
// silently uses the previous one, so an empty transaction follows.
func (m *meta) commit(fn func(*bbolt.Tx) error) error {
	if err := m.db.Update(fn); err != nil {
		return err
	}
	return m.confirm()
}

// confirm runs the empty transaction of commit.
func (m *meta) confirm() error {
	return m.db.Update(func(*bbolt.Tx) error { return nil })
}

func (m *meta) close() error { return m.db.Close() }

// sync makes the database's last transaction durable. After a kill or a failed fsync it may
// exist only in the page cache, and the next transaction would overwrite pages that the on-disk
// state still needs. The two meta pages are rewritten first, because the kernel may have marked
// them clean.
func (m *meta) sync(fs vfs.FS) error {
	file, err := fs.Open(m.name)
	if err != nil {
		return fmt.Errorf("open %s: %w", m.name, err)
	}
	defer file.Close()
	pages := make([]byte, 2*os.Getpagesize())
	err = file.ReadAt(pages, 0)
	if err == nil {
		err = file.WriteAt(pages, 0)
	}
	if err == nil {
		err = file.Sync()
	}
	if err != nil {
		return fmt.Errorf("sync %s: %w", m.name, err)
	}
	return nil
}

// capture is the state of a store at one journal position.
type capture struct {
	first    uint64 // first segment of the journal
	applied  journal.Position
	batch    uint64       // number of the last batch
	end      *journal.End // nil except at Close
	used     int64        // blocks with data; only meta.db has it
	scrub    scrub.Position
	damage   scrub.Summary
	copysets map[chunk.CopysetID]history.Saved
	count    int                   // copysets and tokens, including unchanged ones
	sent     map[slots.ID]struct{} // slots that tail entries reference
}

// start returns the position from which the journal is replayed.
func (c *capture) start() journal.Start {
	return journal.Start{First: c.first, Saved: c.applied, Batch: c.batch, End: c.end}
}

// ends returns the last LSN of each copyset.
func (c *capture) ends() map[chunk.CopysetID]chunk.LSN {
	ends := make(map[chunk.CopysetID]chunk.LSN)
	for id, copyset := range c.copysets {
		ends[id] = copyset.Last
	}
	return ends
}

// save writes c to the database, in one transaction with saveIndex. Call confirm afterward.
func (m *meta) save(c *capture, saveIndex func(*bbolt.Tx) error) error {
	err := m.db.Update(func(tx *bbolt.Tx) error {
		if err := saveIndex(tx); err != nil {
			return err
		}
		if err := m.saveCopysets(tx, c.copysets); err != nil {
			return err
		}
		var b []byte
		for _, x := range []uint64{c.first, c.applied.Segment, uint64(c.applied.Off), c.batch, 0} {
			b = binary.LittleEndian.AppendUint64(b, x)
		}
		if c.end != nil {
			if err := bucketJournal.Put(tx, keyEnd, encodeEnd(c.end)); err != nil {
				return err
			}
		}
		return errors.Join(
			bucketJournal.Put(tx, keyStore, m.store[:]),
			bucketJournal.Put(tx, keyState, b),
			bucketJournal.Put(tx, keyCount, encodeCount(c.count)),
			bucketJournal.Put(tx, keyScrub, encodeScrub(c.scrub)))
	})
	if err != nil {
		return fmt.Errorf("save to %s: %w", m.name, err)
	}
	return nil
}

func (m *meta) saveCopysets(tx *bbolt.Tx, copysets map[chunk.CopysetID]history.Saved) error {
	le := binary.LittleEndian
	for id, c := range copysets {
		key := binary.BigEndian.AppendUint32(nil, uint32(id))
		b := le.AppendUint64(nil, uint64(c.Promised))
		b = le.AppendUint64(b, uint64(c.Epoch))
		b = le.AppendUint64(b, uint64(c.Last))
		b = le.AppendUint64(b, uint64(c.Commit))
		b = le.AppendUint64(b, uint64(c.Whole))
		b = le.AppendUint64(b, uint64(c.Trusted))
		if err := bucketCopysets.Put(tx, key, b); err != nil {
			return err
		}
		if c.Replaced {
			if err := bucketTokens.DeletePrefix(tx, key[:4]); err != nil {
				return err
			}
		}
		for volume, token := range c.Tokens {
			b := le.AppendUint64(nil, token.Attachment)
			b = le.AppendUint64(b, uint64(token.Seq))
			key := binary.BigEndian.AppendUint64(key[:4:4], uint64(volume))
			if err := bucketTokens.Put(tx, key, b); err != nil {
				return err
			}
		}
	}
	return nil
}

// load returns the last checkpoint, without the layers.
func (m *meta) load() (*capture, error) {
	c := &capture{copysets: make(map[chunk.CopysetID]history.Saved)}
	le, be := binary.LittleEndian, binary.BigEndian
	foreign := false
	err := m.db.View(func(tx *bbolt.Tx) error {
		if tx.Bucket([]byte(bucketJournal)) == nil {
			return fmt.Errorf("%w: %s is empty", ErrDamaged, m.name)
		}
		values := make(map[string][]byte)
		err := m.each(tx, bucketJournal, func(k, v []byte) bool {
			values[string(k)] = v
			return true
		})
		if err != nil {
			return err
		}
		foreign = !bytes.Equal(values[string(keyStore)], m.store[:])
		b := values[string(keyState)]
		if len(b) != 40 {
			return m.bad(bucketJournal)
		}
		c.first, c.batch, c.used = le.Uint64(b), le.Uint64(b[24:]), int64(le.Uint64(b[32:]))
		c.applied = parsePosition(b[8:])
		var ok bool
		if c.scrub, ok = decodeScrub(values[string(keyScrub)]); !ok {
			return m.bad(bucketJournal)
		}
		if c.end, ok = decodeEnd(values[string(keyEnd)]); !ok {
			return m.bad(bucketJournal)
		}
		if b := values[string(keyDamage)]; len(b) == 8 {
			c.damage = scrub.Summary{Suspect: true, Left: le.Uint64(b)}
		} else if b := values[string(keyMissing)]; len(b) == 8 {
			c.damage.Left = le.Uint64(b)
		}
		err = m.each(tx, bucketCopysets, func(k, v []byte) bool {
			if len(k) != 4 || len(v) != 48 {
				return false
			}
			c.count++
			c.copysets[chunk.CopysetID(be.Uint32(k))] = history.Saved{
				Promised: chunk.Epoch(le.Uint64(v)),
				Epoch:    chunk.Epoch(le.Uint64(v[8:])),
				Last:     chunk.LSN(le.Uint64(v[16:])),
				Commit:   chunk.LSN(le.Uint64(v[24:])),
				Whole:    chunk.Epoch(le.Uint64(v[32:])),
				Trusted:  chunk.LSN(le.Uint64(v[40:])),
				Tokens:   make(map[chunk.VolumeID]chunk.Token),
			}
			return true
		})
		if err != nil {
			return err
		}
		return m.each(tx, bucketTokens, func(k, v []byte) bool {
			if len(k) != 12 || len(v) != 16 || c.copysets[chunk.CopysetID(be.Uint32(k))].Tokens == nil {
				return false
			}
			c.count++
			token := chunk.Token{Attachment: le.Uint64(v), Seq: chunk.Seq(le.Uint64(v[8:]))}
			c.copysets[chunk.CopysetID(be.Uint32(k))].Tokens[chunk.VolumeID(be.Uint64(k[4:]))] = token
			return true
		})
	})
	if foreign {
		err = fmt.Errorf("%w: %s belongs to another store", ErrDamaged, m.name)
	}
	return c, err
}

// each calls valid for all keys of a bucket. It returns an error if one is not valid.
func (m *meta) each(tx *bbolt.Tx, name mirroredBucket, valid func(key, value []byte) bool) error {
	if tx.Bucket([]byte(name)) == nil && m.name == layout.MetaFile {
		return m.bad(name)
	}
	for key, value := range m.all(tx, name) {
		if !valid(key, value) {
			return m.bad(name)
		}
	}
	return nil
}

func encodeScrub(s scrub.Position) []byte {
	var began int64
	if !s.Began.IsZero() {
		began = s.Began.Unix()
	}
	b := binary.LittleEndian.AppendUint64(nil, uint64(began))
	b = binary.LittleEndian.AppendUint64(b, uint64(s.Next.Volume))
	return binary.LittleEndian.AppendUint32(b, s.Next.Index)
}

func decodeScrub(b []byte) (s scrub.Position, ok bool) {
	if len(b) != 20 {
		return scrub.Position{}, false
	}
	if began := int64(binary.LittleEndian.Uint64(b)); began != 0 {
		s.Began = time.Unix(began, 0)
	}
	s.Next = chunk.Ref{Volume: chunk.VolumeID(binary.LittleEndian.Uint64(b[8:])), Index: binary.LittleEndian.Uint32(b[16:])}
	return s, true
}

func encodeEnd(e *journal.End) []byte {
	b := appendPosition(nil, e.Position)
	b = binary.LittleEndian.AppendUint64(b, e.Batch)
	b = binary.LittleEndian.AppendUint32(b, e.Chain)
	for _, at := range e.Kept {
		b = appendPosition(b, at)
	}
	return b
}

// decodeEnd decodes the end of the journal. It returns nil if b is nil.
func decodeEnd(b []byte) (e *journal.End, ok bool) {
	const fixed, each = 28, 16
	if b == nil {
		return nil, true
	}
	if len(b) < fixed || (len(b)-fixed)%each != 0 {
		return nil, false
	}
	e = &journal.End{Position: parsePosition(b), Batch: binary.LittleEndian.Uint64(b[16:]), Chain: binary.LittleEndian.Uint32(b[24:])}
	for b = b[fixed:]; len(b) > 0; b = b[each:] {
		e.Kept = append(e.Kept, parsePosition(b))
	}
	return e, true
}

func appendPosition(b []byte, at journal.Position) []byte {
	return binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(b, at.Segment), uint64(at.Off))
}

func parsePosition(b []byte) journal.Position {
	return journal.Position{Segment: binary.LittleEndian.Uint64(b), Off: int64(binary.LittleEndian.Uint64(b[8:]))}
}

// forgetEnd deletes the saved end before the journal is written again, so that the next Open
// replays it.
func (m *meta) forgetEnd() error {
	err := m.commit(func(tx *bbolt.Tx) error { return bucketJournal.DeletePrefix(tx, keyEnd) })
	if err != nil {
		return fmt.Errorf("save to %s: %w", m.name, err)
	}
	return nil
}

// saveDamage saves the suspect flag and the unrepaired count.
func (m *meta) saveDamage(d scrub.Summary) error {
	err := m.db.Update(func(tx *bbolt.Tx) error {
		err := errors.Join(bucketJournal.DeletePrefix(tx, keyDamage), bucketJournal.DeletePrefix(tx, keyMissing))
		if err != nil || d == (scrub.Summary{}) {
			return err
		}
		key := keyMissing
		if d.Suspect {
			key = keyDamage
		}
		return bucketJournal.Put(tx, key, binary.LittleEndian.AppendUint64(nil, d.Left))
	})
	if err != nil {
		return fmt.Errorf("save to %s: %w", m.name, err)
	}
	return nil
}

func (m *meta) bad(bucket mirroredBucket) error {
	return fmt.Errorf("%w: %s, bucket %s", ErrDamaged, m.name, bucket)
}
