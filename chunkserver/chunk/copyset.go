package chunk

import "fmt"

// CopysetID identifies one of a pool's N copysets, from 0 to N-1.
type CopysetID uint32

// MemberState is the replication state of a copyset member.
type MemberState uint8

const (
	// InSync members hold every acknowledged operation.
	InSync MemberState = 1
	// Syncing members receive new operations while they resync. They do not count toward
	// durability.
	Syncing MemberState = 2
	// Out members have missed operations.
	Out MemberState = 3
)

func (s MemberState) String() string {
	switch s {
	case InSync:
		return "in sync"
	case Syncing:
		return "syncing"
	case Out:
		return "out"
	}
	return fmt.Sprintf("MemberState(%d)", uint8(s))
}

// Member is a chunkserver's membership in a copyset.
type Member struct {
	Chunkserver ChunkserverID `json:"Node"`
	Incarnation Incarnation   // the process to which State applies
	State       MemberState
}

// Copyset is the configuration of a group of chunkservers that replicate the same chunks. Only the
// metadata servers change it, through Raft, and each change increments Epoch.
type Copyset struct {
	ID      CopysetID
	Epoch   Epoch
	Primary ChunkserverID // orders the operations; 0 if there is no primary
	Members []Member
}

// Member returns the member with the given ID, or nil.
func (c *Copyset) Member(id ChunkserverID) *Member {
	for i := range c.Members {
		if c.Members[i].Chunkserver == id {
			return &c.Members[i]
		}
	}
	return nil
}

// Locate returns which of n copysets stores the chunk at index, for volume root and all its clones.
// n must be a power of two.
func Locate(root VolumeID, index uint32, n int) CopysetID {
	// This is MurmurHash3's finalizer. It must never change: stored data is found by it.
	h := uint64(root)*0x9e3779b97f4a7c15 + uint64(index)
	h ^= h >> 33
	h *= 0xff51afd7ed558ccd
	h ^= h >> 33
	h *= 0xc4ceb9fe1a85ec53
	h ^= h >> 33
	return CopysetID(h & uint64(n-1))
}
