package fsm

import (
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Blocks can be corrupt on all in-sync replicas, while a replica retains an older version of them. The
// commands in this file record the operator's two choices: to accept that version, or to give it up.

// AcceptOlderBlocks records that older blocks are about to replace the unreadable ones of a volume. Its
// existing snapshots may change, and so may the clones that read from it. The next backup of each therefore
// reads all of it, and its move starts over. The leader then instructs the chunkservers.
type AcceptOlderBlocks struct {
	Volume chunk.VolumeID
}

func (c AcceptOlderBlocks) apply(s *State) (any, error) {
	v, err := s.VolumeByID(c.Volume)
	if err != nil {
		return nil, err
	}
	changed := []Volume{v}
	if s.Format() >= 9 {
		changed = s.Readers(v)
		s.setMeta(metaOlder, 1)
	}
	for _, v := range changed {
		v.Loss.Seq = v.Seq
		v.Recovered, v.Saved = uuid.Nil, uuid.Nil
		s.recordChange(&v)
		put(s, v)
	}
	return nil, nil
}

// Readers returns the volumes that may read blocks of v: v itself, its unflattened clones, their clones and
// so on. It includes those in /RecycleBin.
func (s *State) Readers(v Volume) []Volume {
	readers := []Volume{v}
	for i := 0; i < len(readers); i++ {
		for id := range s.dependents(readers[i]) {
			readers = append(readers, s.volume(id))
		}
	}
	return readers
}

// LossAccepted reports whether an operator has ever accepted a loss of data in this cluster.
func (s *State) LossAccepted() bool { return s.meta(metaLoss) != 0 || s.meta(metaOlder) != 0 }

// A Waiver permits the removal of a replica that may have the last copy of unreadable blocks.
type Waiver struct {
	Copyset chunk.CopysetID
	Blocks  uint64 // hash of those blocks; the waiver does not cover later corruption

	// Chunkserver may leave while it drains. If it is 0, any of Members may leave until another joins.
	Chunkserver chunk.ChunkserverID `json:",omitempty"`
	Members     []chunk.ChunkserverID
}

// DiscardLastCopies permits the removal of the last copies on a chunkserver, or in a pool.
type DiscardLastCopies struct {
	Chunkserver chunk.ChunkserverID `json:",omitempty"`
	Pool        string              `json:",omitempty"`

	// Waivers is supplied by the leader, and replaces all earlier ones.
	Waivers []Waiver
}

var keyWaivers = []byte("waivers")

func (c DiscardLastCopies) apply(s *State) (any, error) {
	putMeta(s, keyWaivers, c.Waivers)
	return nil, nil
}

// Waivers returns the waivers of the last [DiscardLastCopies].
func (s *State) Waivers() []Waiver {
	waivers, _ := lookUp[[]Waiver](s.bucket(bucketMeta), keyWaivers)
	return waivers
}
