package metadb

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/history"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/internal/scrub"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
)

// A Checkpoint is the state of a store at one journal position, without its layers.
type Checkpoint struct {
	Journal   journal.Start // where a replay begins; it has an End only after a clean stop
	Copysets  map[chunk.CopysetID]history.Saved
	Count     int // copysets and tokens, including unchanged ones
	Scrub     scrub.Position
	Witnesses []byte // see index.Witnesses

	// Save ignores these fields.
	Damage scrub.Summary // see SaveDamage
	Used   int64         // blocks with data; only meta.db has it
}

// Ends returns the last LSN of each copyset.
func (c *Checkpoint) Ends() map[chunk.CopysetID]chunk.LSN {
	ends := make(map[chunk.CopysetID]chunk.LSN)
	for id, copyset := range c.Copysets {
		ends[id] = copyset.Last
	}
	return ends
}

// Save writes c to the database, in one transaction with saveIndex. Call Confirm afterward.
func (m *DB) Save(c *Checkpoint, saveIndex func(*bbolt.Tx) error) error {
	err := m.db.Update(func(tx *bbolt.Tx) error {
		if err := saveIndex(tx); err != nil {
			return err
		}
		next := nextRevision(tx)
		if err := saveCopysets(tx, next, c.Copysets); err != nil {
			return err
		}
		var b []byte
		for _, x := range []uint64{c.Journal.First, c.Journal.Saved.Segment, uint64(c.Journal.Saved.Off), c.Journal.Batch} {
			b = binary.LittleEndian.AppendUint64(b, x)
		}
		if c.Journal.End != nil {
			if err := bucketJournal.Put(tx, keyEnd, encodeEnd(c.Journal.End)); err != nil {
				return err
			}
		}
		return errors.Join(
			bucketMirror.Isolate(tx),
			bucketJournal.Put(tx, keyStore, m.store[:]),
			bucketJournal.Put(tx, keyState, next.in(b)),
			bucketJournal.Put(tx, keyWitnesses, bytes.Clone(c.Witnesses)),
			bucketJournal.Put(tx, keyCount, encodeCount(c.Count)),
			bucketJournal.Put(tx, keyScrub, encodeScrub(c.Scrub)))
	})
	if err != nil {
		return fmt.Errorf("save to %s: %w", m.name, err)
	}
	return nil
}

func saveCopysets(tx *bbolt.Tx, next *revision, copysets map[chunk.CopysetID]history.Saved) error {
	le := binary.LittleEndian
	for id, c := range copysets {
		key := binary.BigEndian.AppendUint32(nil, uint32(id))
		b := le.AppendUint64(nil, uint64(c.Promised))
		b = le.AppendUint64(b, uint64(c.Epoch))
		b = le.AppendUint64(b, uint64(c.Last))
		b = le.AppendUint64(b, uint64(c.Commit))
		b = le.AppendUint64(b, uint64(c.Whole))
		b = le.AppendUint64(b, uint64(c.Trusted))
		if err := next.put(tx, bucketCopysets, key, b); err != nil {
			return err
		}
		if c.Replaced {
			if err := next.deletePrefix(tx, bucketTokens, key[:4]); err != nil {
				return err
			}
		}
		for _, volume := range slices.Sorted(maps.Keys(c.Tokens)) { // so that no search crosses pages that were just emptied
			key := binary.BigEndian.AppendUint64(key[:4:4], uint64(volume))
			if err := saveToken(tx, next, key, c.Tokens[volume]); err != nil {
				return err
			}
		}
	}
	return nil
}

// saveToken stores a token, or deletes it if it is zero.
func saveToken(tx *bbolt.Tx, next *revision, key []byte, token chunk.Token) error {
	if token == (chunk.Token{}) {
		return next.delete(tx, bucketTokens, key)
	}

	b := binary.LittleEndian.AppendUint64(nil, token.Attachment)
	b = binary.LittleEndian.AppendUint64(b, uint64(token.Seq))
	return next.put(tx, bucketTokens, key, b)
}

// Load returns the last checkpoint, without the layers.
func (m *DB) Load() (*Checkpoint, error) {
	c := &Checkpoint{Copysets: make(map[chunk.CopysetID]history.Saved)}
	le, be := binary.LittleEndian, binary.BigEndian
	foreign := false
	err := m.db.View(func(tx *bbolt.Tx) error {
		if tx.Bucket([]byte(bucketJournal)) == nil {
			return fmt.Errorf("%w: %s is empty", chunk.ErrDamaged, m.name)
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
		if len(b) != stateLen {
			return m.bad(bucketJournal)
		}
		c.Journal.First, c.Journal.Batch = le.Uint64(b), le.Uint64(b[24:])
		if m.name == layout.MetaFile {
			c.Used = int64(le.Uint64(b[32:]))
		}
		c.Journal.Saved = parsePosition(b[8:])
		if revisionOf(b).number != 0 {
			c.Witnesses = append(c.Witnesses, values[string(keyWitnesses)]...)
		}
		var ok bool
		if c.Scrub, ok = decodeScrub(values[string(keyScrub)]); !ok {
			return m.bad(bucketJournal)
		}
		if c.Journal.End, ok = decodeEnd(values[string(keyEnd)]); !ok {
			return m.bad(bucketJournal)
		}
		if b := values[string(keyDamage)]; len(b) == 8 {
			c.Damage = scrub.Summary{Suspect: true, Left: le.Uint64(b)}
		} else if b := values[string(keyMissing)]; len(b) == 8 {
			c.Damage.Left = le.Uint64(b)
		}
		err = m.each(tx, bucketCopysets, func(k, v []byte) bool {
			if len(k) != 4 || len(v) != 48 {
				return false
			}
			c.Count++
			c.Copysets[chunk.CopysetID(be.Uint32(k))] = history.Saved{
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
			if len(k) != 12 || len(v) != 16 || c.Copysets[chunk.CopysetID(be.Uint32(k))].Tokens == nil {
				return false
			}
			c.Count++
			token := chunk.Token{Attachment: le.Uint64(v), Seq: chunk.Seq(le.Uint64(v[8:]))}
			c.Copysets[chunk.CopysetID(be.Uint32(k))].Tokens[chunk.VolumeID(be.Uint64(k[4:]))] = token
			return true
		})
	})
	if foreign {
		err = fmt.Errorf("%w: %s belongs to another store", chunk.ErrDamaged, m.name)
	}
	return c, err
}

// ForgetEnd deletes the saved end before the journal is written again, so that the next Open
// replays it.
func (m *DB) ForgetEnd() error {
	err := m.commit(func(tx *bbolt.Tx) error { return bucketJournal.DeletePrefix(tx, keyEnd) })
	if err != nil {
		return fmt.Errorf("save to %s: %w", m.name, err)
	}
	return nil
}

// SaveDamage saves the suspect flag and the unrepaired count.
func (m *DB) SaveDamage(d scrub.Summary) error {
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
