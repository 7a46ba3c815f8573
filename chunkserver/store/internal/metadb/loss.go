package metadb

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A Loss is the progress of a store's recovery from a lost journal. The zero value has nothing left to do.
type Loss struct {
	Unmarked   bool              // no checkpoint has the gaps of the known replicas yet
	Unlisted   bool              // nor those of the copysets that the store may have joined in the lost records
	Unscrubbed []chunk.CopysetID // the replicas that await their scrub, ascending; replaced, never modified

	Inexact   bool    // with Unmarked: the index may lack any change, and not only the latest ones
	Forgetful Devices // those that have lost flushed writes
}

// Devices is a set of a store's devices.
type Devices byte

// The devices of a store. Their values are flags of keyLoss.
const (
	Drive         Devices = 1 << 6
	JournalDevice Devices = 1 << 7
)

// Incomplete reports whether the recovery has steps left.
func (l Loss) Incomplete() bool { return l.Unmarked || l.Unlisted || len(l.Unscrubbed) > 0 }

// keyLoss is the key of a Loss in bucketJournal. Its value is a byte of flags, and a u32 for each unscrubbed
// copyset. It is absent if the store has never lost a journal. Version 0.7.0 ignores all flags but the first two.
var keyLoss = []byte("loss")

const (
	flagUnmarked = 1 << iota
	flagUnlisted
	flagInexact
)

func (l Loss) encode() []byte {
	b := []byte{byte(l.Forgetful)}
	if l.Inexact {
		b[0] |= flagInexact
	}
	if l.Unmarked {
		b[0] |= flagUnmarked
	}
	if l.Unlisted {
		b[0] |= flagUnlisted
	}
	for _, id := range l.Unscrubbed {
		b = binary.LittleEndian.AppendUint32(b, uint32(id))
	}
	return b
}

func decodeLoss(b []byte) (l Loss, ok bool) {
	if len(b)%4 != 1 {
		return l, false
	}
	l.Unmarked, l.Unlisted = b[0]&flagUnmarked != 0, b[0]&flagUnlisted != 0
	l.Inexact, l.Forgetful = b[0]&flagInexact != 0, Devices(b[0])&(Drive|JournalDevice)
	for id := range slices.Chunk(b[1:], 4) {
		l.Unscrubbed = append(l.Unscrubbed, chunk.CopysetID(binary.LittleEndian.Uint32(id)))
	}
	return l, true
}

// LoadLoss returns the saved progress of a recovery.
func (m *DB) LoadLoss() (l Loss, err error) {
	err = m.db.View(func(tx *bbolt.Tx) error {
		for _, value := range bucketJournal.All(tx, keyLoss, keyLoss) {
			var ok bool
			if l, ok = decodeLoss(value); !ok {
				return m.bad(bucketJournal)
			}
		}
		return nil
	})
	return l, err
}

// SaveLoss durably saves the progress of a recovery.
func (m *DB) SaveLoss(l Loss) error {
	err := m.commit(func(tx *bbolt.Tx) error {
		return errors.Join(bucketJournal.Put(tx, keyLoss, l.encode()), renumber(tx))
	})
	if err != nil {
		return fmt.Errorf("save to %s: %w", m.name, err)
	}
	return nil
}
