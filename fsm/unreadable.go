package fsm

import (
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Blocks can be corrupt on all in-sync replicas, while a replica retains an older version of them. The
// commands in this file record the operator's two choices: to accept that version, or to give it up.

// AcceptOlderBlocks records that older blocks are about to replace the unreadable ones of a volume. Its
// existing snapshots may change, so the next backup reads all of it. The leader then instructs the
// chunkservers.
type AcceptOlderBlocks struct {
	Volume chunk.VolumeID
}

func (c AcceptOlderBlocks) apply(s *State) (any, error) {
	v, err := s.VolumeByID(c.Volume)
	if err != nil {
		return nil, err
	}
	v.Loss.Seq = v.Seq
	v.Recovered, v.Saved = uuid.Nil, uuid.Nil
	put(s, v)
	return nil, nil
}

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
	must(s.bucket(bucketMeta).Put(keyWaivers, marshal(c.Waivers)))
	return nil, nil
}

// Waivers returns the waivers of the last [DiscardLastCopies].
func (s *State) Waivers() []Waiver {
	waivers, _ := lookUp[[]Waiver](s.bucket(bucketMeta), keyWaivers)
	return waivers
}
