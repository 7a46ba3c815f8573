package fsm

import (
	"encoding/json"
	"slices"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// People clone machines and roll them back, so a directory may be older than its chunkserver once
// was, and the state older than the chunkservers. The state records how far each replica was durable,
// which shows the former. Epochs and attachment IDs show the latter.

// ReplicaPosition is a durable position that an in-sync replica has reported.
type ReplicaPosition struct {
	Copyset     chunk.CopysetID
	Chunkserver chunk.ChunkserverID
	Epoch       chunk.Epoch // of the configuration in which it was in sync
	End         chunk.Position
}

// MarshalJSON encodes p as an array, because a busy cluster logs hundreds per second.
func (p ReplicaPosition) MarshalJSON() ([]byte, error) {
	return json.Marshal([...]uint64{uint64(p.Copyset), uint64(p.Chunkserver), uint64(p.Epoch), uint64(p.End.Epoch), uint64(p.End.LSN)})
}

// UnmarshalJSON is the inverse of MarshalJSON.
func (p *ReplicaPosition) UnmarshalJSON(data []byte) error {
	var n [5]uint64
	err := json.Unmarshal(data, &n)
	*p = ReplicaPosition{chunk.CopysetID(n[0]), chunk.ChunkserverID(n[1]), chunk.Epoch(n[2]), chunk.Position{Epoch: chunk.Epoch(n[3]), LSN: chunk.LSN(n[4])}}
	return err
}

// Applies reports whether a report still describes its replica under config. A resync can move the
// end of a history back. It takes one epoch to leave the in-sync set, and another to begin that.
func (p ReplicaPosition) Applies(config chunk.Copyset) bool {
	return (config.Epoch == p.Epoch || config.Epoch == p.Epoch+1) && keepsHistory(config.Member(p.Chunkserver))
}

// keepsHistory reports whether m is a member that is not being resynced. A current member catches
// up instead.
func keepsHistory(m *chunk.Member) bool { return m != nil && (m.State != chunk.Syncing || m.Current) }

// RecordPositions records the positions of replicas. It ignores those that no longer apply.
type RecordPositions struct {
	Positions []ReplicaPosition
}

// positions is the record of the latest positions of a copyset's members.
type positions struct {
	Copyset chunk.CopysetID
	Members []ReplicaPosition
}

func (positions) table() string         { return "positions" }
func (p positions) key() []byte         { return []byte(number(p.Copyset)) }
func (positions) entries() []indexEntry { return nil }

// Positions returns the latest position that each member of a copyset has reported since its last
// resync. The caller must not modify the result.
func (s *State) Positions(id chunk.CopysetID) []ReplicaPosition {
	p, _ := load[positions](s, positions{Copyset: id}.key())
	return p.Members
}

func (c RecordPositions) apply(s *State) (any, error) {
	poolOf := Reconfigure{}.poolOf(s)
	for _, p := range c.Positions {
		if set, _ := s.copyset(poolOf(p.Copyset), p.Copyset); !p.Applies(set.Copyset) {
			continue
		}
		members := slices.Clone(s.Positions(p.Copyset))
		switch i := slices.IndexFunc(members, func(o ReplicaPosition) bool { return o.Chunkserver == p.Chunkserver }); {
		case i < 0:
			members = append(members, p)
		case members[i].End.Later(p.End) == p.End:
			members[i] = p
		}
		put(s, positions{p.Copyset, members})
	}
	return nil, nil
}

// prunePositions forgets the positions of the replicas that config resyncs or removes.
func (s *State) prunePositions(config chunk.Copyset) {
	before := s.Positions(config.ID)
	kept := slices.DeleteFunc(slices.Clone(before), func(p ReplicaPosition) bool { return !keepsHistory(config.Member(p.Chunkserver)) })
	switch {
	case len(kept) == len(before):
	case len(kept) == 0:
		remove(s, positions{Copyset: config.ID})
	default:
		put(s, positions{config.ID, kept})
	}
}

// forgetPositions forgets all positions of a copyset, whose history is abandoned.
func (s *State) forgetPositions(id chunk.CopysetID) { s.prunePositions(chunk.Copyset{ID: id}) }

// Predates reports whether the state is older than a store that has seen the given attachment ID, and
// the given epochs of copysets. It is false until a revival has settled, because that expects such
// stores.
func (s *State) Predates(attachment uint64, epochs map[chunk.CopysetID]chunk.Epoch) bool {
	if !s.Settled() {
		return false
	}
	poolOf, end := Reconfigure{Pool: s.onlyPool()}.poolOf(s), s.endOfRanges()
	for id, epoch := range epochs {
		if set, _ := s.copyset(poolOf(id), id); len(set.Members) > 0 && epoch > set.Epoch || id >= end && epoch > 0 && s.Recent(epoch) {
			return true
		}
	}
	return attachment > s.last(counterAttachment)
}

// onlyPool returns the name of the one pool that formats before 6 have, and otherwise "".
func (s *State) onlyPool() string {
	if s.Format() < 6 {
		return DefaultPool
	}
	return ""
}

// RejectChunkserver records that the state predates the store at an address, until the next revival.
// Epochs and attachment IDs catch up, so [State.Predates] would not stay true. The address tells the
// store from its copies.
type RejectChunkserver struct {
	Store   uuid.UUID
	Address string
}

// maxRejected bounds the recorded rejections. The oldest is dropped.
const maxRejected = 1024

var keyRejected = []byte("rejected")

func (s *State) rejections() []RejectChunkserver {
	all, _ := lookUp[[]RejectChunkserver](s.bucket(bucketMeta), keyRejected)
	return all
}

// Rejected reports whether c has been applied since the last revival.
func (s *State) Rejected(c RejectChunkserver) bool { return slices.Contains(s.rejections(), c) }

func (c RejectChunkserver) apply(s *State) (any, error) {
	if !s.Rejected(c) {
		all := append(slices.Clone(s.rejections()), c)
		putMeta(s, keyRejected, all[max(0, len(all)-maxRejected):])
	}
	return nil, nil
}
