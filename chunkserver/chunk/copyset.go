package chunk

import (
	"fmt"
	"slices"
)

// CopysetID identifies a copyset in the cluster. IDs count up from 0; see [CopysetRange].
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

	// Current marks a member that is not in sync, but still has every acknowledged write, because the
	// copyset has accepted none since it was taken out. The copyset can continue from it.
	Current bool `json:",omitempty"`
}

// Copyset is the configuration of a group of chunkservers that replicate the same chunks. Only the
// metadata servers change it, through Raft, and each change increments Epoch.
type Copyset struct {
	ID      CopysetID
	Epoch   Epoch
	Primary ChunkserverID // orders the operations; 0 if there is no primary
	Members []Member

	// Replicas is the copyset's replica count if that is 1 or 2, and 0 if it is 3. Versions that
	// know only three replicas therefore read and write the same configurations. Use
	// [Copyset.ReplicaCount] and [Copyset.SetReplicaCount].
	Replicas uint8 `json:",omitempty"`

	// Loss is zero unless an operator has accepted the loss of the copyset's current replicas.
	Loss Loss `json:",omitzero"`

	// Fences are set when the copyset continues from a current member, which may have missed them. That
	// member, as the new primary, orders them before it serves any request.
	Fences []Fence `json:",omitempty"`
}

// Fence rejects the writers of a volume whose tokens are smaller than Token.
type Fence struct {
	Volume VolumeID
	Token  Token
}

// Loss describes the consequences of continuing a copyset from a stale or empty replica. Both
// fields only grow.
type Loss struct {
	// Attachment fences all writers with a smaller attachment ID. They may have seen data that no
	// longer exists.
	Attachment uint64

	// Volume is the largest volume ID at the time when the copyset was recreated empty, or 0. The
	// chunks that volumes up to this ID had in the copyset can be neither read nor written.
	Volume VolumeID `json:",omitempty"`
}

// defaultReplicas is the replica count of a configuration that specifies none.
const defaultReplicas = 3

// ReplicaCount returns the number of in-sync members that the copyset should have: 1, 2 or 3. It
// follows the pool's count downward at once, and upward as new replicas become in sync.
func (c *Copyset) ReplicaCount() int {
	if c.Replicas == 0 {
		return defaultReplicas
	}
	return int(c.Replicas)
}

// SetReplicaCount sets the replica count to n, which must be 1, 2 or 3.
func (c *Copyset) SetReplicaCount(n int) { c.Replicas = uint8(n % defaultReplicas) }

// WriteMinimum returns the number of members that must be in sync for the copyset to accept writes:
// two of three replicas, and otherwise one.
func (c *Copyset) WriteMinimum() int { return max(1, c.ReplicaCount()-1) }

// Redundancy returns the number of in-sync members below which the copyset has lost all of its
// intended redundancy: two, unless it has a single replica by design.
func (c *Copyset) Redundancy() int { return min(2, c.ReplicaCount()) }

// HasCurrent reports whether any member is marked as current.
func (c *Copyset) HasCurrent() bool {
	return slices.ContainsFunc(c.Members, func(m Member) bool { return m.Current })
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
