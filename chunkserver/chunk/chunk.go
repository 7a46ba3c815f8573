// Package chunk defines the vocabulary of the data plane: identifiers, geometry, operations and
// their encodings. It does no I/O and imports no other localsnap package.
//
// # Data
//
// A volume is a virtual disk. It is divided into 16 MiB chunks, a chunk into 256 KiB parts, and a
// part into 4 KiB blocks. The chunk is the unit of placement, the part is the unit of resync, and
// the block is the unit of I/O and checksums.
//
// Each volume has a sequence number ([Seq]) that starts at 1. A snapshot freezes the current
// number, and later writes carry the next one. A layer holds the blocks written to one chunk at one
// sequence number. In a layer, each block holds data, is zero, or is absent. A zero block hides the
// layers below it; an absent block lets them show through.
//
// A [View] is a readable version of a volume: a snapshot, or the head, which takes the writes. It
// consists of a [Lineage], the set of sequence numbers that it sees, and for a clone the view of
// the parent snapshot. A read returns each block from the newest visible layer that has it:
//
//	             block 0  block 1  block 2
//	layer 2      -        B        zero
//	layer 1      A        A        A
//	snapshot 1   A        A        A        lineage 0..1
//	head         A        B        zero     lineage 0..MaxSeq
//
// Snapshot, clone and rollback only compute new lineages, so their cost does not depend on the size
// of the volume. Three background jobs change layers:
//
//   - A purge frees the blocks that no remaining view can read.
//   - A flatten gives a clone the blocks that it still reads from its parent, after which the clone
//     is independent.
//   - A merge combines layers that no view distinguishes, to bound the number of files.
//
// # Replication
//
// A [Copyset] is a group of chunkservers, its members, that each store a replica of the same
// chunks. [Locate] maps a chunk to its copyset by the root of the volume's ancestry. A clone's
// chunks are therefore stored with its parent's, and neither a read through to the parent nor a
// flatten crosses the network.
//
//   - The primary is the member that orders the copyset's operations. The other in-sync members are
//     secondaries.
//   - An [Epoch] numbers a copyset's configuration: its members, their states and its primary.
//   - Every change to a chunk is an [Op]. An [Entry] is an operation with its log sequence number
//     ([LSN]), and a copyset's history is the sequence of its entries.
//   - An entry is committed when it is durable on every in-sync member. The tail is the part of a
//     history after the last entry known to be committed.
//   - A record is the unit of a store's journal. It holds an entry or a change to a copyset's
//     state. "Log entry" always means a command in the Raft log of the metadata servers.
//   - A resync copies to a member the data that it missed. A scrub verifies stored blocks against
//     their checksums, and a repair replaces a corrupt (damaged) block from another replica.
//
// # Processes
//
//   - A server is a metadata server; Raft calls a running one a node. The servers are the members
//     of the metadata cluster, and the leader is the one that makes decisions for a Raft term.
//   - A chunkserver stores replicas in one directory, its store, under a permanent [ChunkserverID].
//   - A gateway serves volumes to clients over NBD. An attachment is a gateway's right to use a
//     volume. The metadata servers grant it, and a newer attachment fences the older ones (see
//     [Token]).
//   - A reservation ties a volume to one disk, a block device on a host or in a virtual machine.
//     Unlike an attachment, it outlives the disk's connections.
//   - A role is a server, a chunkserver or a gateway.
//   - A peer is the process at the other end of a connection. A chunkserver's peers are the other
//     chunkservers.
//   - A cut is the point in a volume's stream of writes at which a snapshot is taken.
//
// Code, logs and the manual use these terms with these meanings.
package chunk

import (
	"cmp"
	"fmt"
	"math"
)

const (
	// BlockSize is the unit of reads, writes and checksums, in bytes.
	BlockSize = 4096
	// Size is the length of a chunk in bytes.
	Size = 16 << 20
	// Blocks is the number of blocks in a chunk.
	Blocks = Size / BlockSize
	// MaxOp is the maximum number of bytes that one operation writes or flattens. It bounds how
	// long an operation delays those queued after it.
	MaxOp = 1 << 20
)

// VolumeID identifies a volume. IDs count up from 1 and are never reused.
type VolumeID uint64

// ChunkserverID permanently identifies a chunkserver's store. Zero means no chunkserver.
type ChunkserverID uint32

// Incarnation is a random number that identifies one run of a chunkserver process. Copyset
// configurations record it, so that a restarted process is not mistaken for the one that was known
// to be in sync.
type Incarnation uint64

// Seq is a volume's sequence number. Writes start at 1. A flatten stores the blocks that it
// inherits in layers 0 and 1.
type Seq uint64

// MaxSeq is the upper bound of a head's lineage, which includes all future layers.
const MaxSeq Seq = math.MaxUint64

// Epoch numbers a copyset's configurations. Each change increments it.
type Epoch uint64

// Generation is the minimum amount by which a metadata restore advances every counter. No counter
// grows this much between two restores, so numbers issued after a restore cannot collide with those
// that the restore forgot.
const Generation = 1 << 40

// RestoredSince reports whether the metadata was restored between epoch earlier and e.
func (e Epoch) RestoredSince(earlier Epoch) bool { return e >= earlier+Generation }

// LSN is a log sequence number: the position of an operation in a copyset's history. LSNs count up
// from 1 without gaps; 0 denotes the empty history.
type LSN uint64

// Ref identifies a chunk by its volume and its index in that volume.
type Ref struct {
	Volume VolumeID
	Index  uint32
}

func (r Ref) String() string { return fmt.Sprintf("%d/%d", r.Volume, r.Index) }

// Compare orders chunks by volume, then by index.
func (r Ref) Compare(o Ref) int {
	return cmp.Or(cmp.Compare(r.Volume, o.Volume), cmp.Compare(r.Index, o.Index))
}

// Previous returns the Ref that directly precedes r in the order of Compare. r.Volume must not be 0.
func (r Ref) Previous() Ref {
	if r.Index == 0 {
		return Ref{Volume: r.Volume - 1, Index: math.MaxUint32}
	}
	return Ref{Volume: r.Volume, Index: r.Index - 1}
}

// LayerID identifies a layer: the blocks written to one chunk at one sequence number.
type LayerID struct {
	Ref Ref
	Seq Seq
}

func (id LayerID) String() string { return fmt.Sprintf("layer %d of chunk %v", id.Seq, id.Ref) }

// Token is a fencing token. It orders a volume's writers by attachment, and one writer's snapshots
// by sequence number. Tokens only grow. A copyset that has seen a token rejects operations that
// carry a smaller one, so a replaced writer can no longer change the volume.
type Token struct {
	Attachment uint64
	Seq        Seq
}

// Compare orders tokens by attachment, then by sequence number.
func (t Token) Compare(u Token) int {
	return cmp.Or(cmp.Compare(t.Attachment, u.Attachment), cmp.Compare(t.Seq, u.Seq))
}

func (t Token) String() string { return fmt.Sprintf("%d.%d", t.Attachment, t.Seq) }
