// Package ancestry proves how far two replicas of a copyset have the same history, and so decides how much of its
// content a member may trust in a resync. It does no I/O.
//
// LSNs and epochs cannot prove that. If drives lose flushed writes, the copyset can continue from a shorter history,
// and assigns the lost LSNs again. If the metadata is on such drives, it can also assign an epoch again.
//
// # Marks
//
// A term is the sequence of entries that one process orders as the primary of one epoch. A process forgets nothing, so
// a history can fork only where a term begins. The first entry of each term is therefore a mark, which identifies the
// process. Two histories with the same mark are equal up to the point at which the first of them leaves that term.
//
// A mark is the token of an ID that no volume has, so all versions store it, and copy it in a resync. The token's Seq
// is the mark's LSN. The ID has these fields, from the highest bit down:
//
//	 4 bits  tokenid.MarkTag
//	14 bits  the epoch of the entry before the mark, modulo epochModulus
//	14 bits  the epoch of the term, modulo epochModulus
//	32 bits  a hash of the process
//
// Primaries up to version 0.7.0 write no marks. The two epochs reveal their terms, about which nothing can be proven.
package ancestry

import (
	"cmp"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/tokenid"
)

const (
	epochBits     = 14
	epochShift    = 32
	previousShift = epochShift + epochBits

	// epochModulus is a prime, because a metadata restore can advance the epoch by a power of two.
	epochModulus = 16381

	// keptMarks is the number of marks that Prune leaves. A member that has missed more terms may have no proof.
	keptMarks = 64
)

// A History is what a replica records of the entries that it has applied.
type History struct {
	End    chunk.Position
	Tokens map[chunk.VolumeID]chunk.Token
}

// Mark returns the operation with which a process begins its term in an epoch. It must directly follow the entry at end.
func Mark(end chunk.Position, epoch chunk.Epoch, primary chunk.ChunkserverID, process chunk.Incarnation) chunk.Op {
	hash := uint32(process>>32) ^ uint32(process) ^ uint32(primary)<<16 // incarnations are random
	id := tokenid.MarkTag | shorten(end.Epoch)<<previousShift | shorten(epoch)<<epochShift | chunk.VolumeID(hash)
	return chunk.Op{Kind: chunk.OpFence, Ref: chunk.Ref{Volume: id}, Token: chunk.Token{Seq: chunk.Seq(end.LSN + 1)}}
}

// shorten returns an epoch as a mark stores it.
func shorten(epoch chunk.Epoch) chunk.VolumeID { return chunk.VolumeID(epoch % epochModulus) }

// IsMark reports whether the token of an ID is a mark.
func IsMark(id chunk.VolumeID) bool { return id&tokenid.TagMask == tokenid.MarkTag }

// A mark is the first entry of a term.
type mark struct {
	id  chunk.VolumeID
	lsn chunk.LSN
}

func (m mark) epoch() chunk.VolumeID         { return m.id >> epochShift % (1 << epochBits) }
func (m mark) previousEpoch() chunk.VolumeID { return m.id >> previousShift % (1 << epochBits) }

// marksIn returns the marks among some tokens, newest first.
func marksIn(tokens map[chunk.VolumeID]chunk.Token) (marks []mark) {
	for id, token := range tokens {
		if IsMark(id) {
			marks = append(marks, mark{id, chunk.LSN(token.Seq)})
		}
	}
	slices.SortFunc(marks, func(a, b mark) int { return cmp.Compare(b.lsn, a.lsn) })
	return marks
}

// LastTerm identifies the last marked term of the history with some tokens. It returns 0 if there is none.
func LastTerm(tokens map[chunk.VolumeID]chunk.Token) uint64 {
	marks := marksIn(tokens)
	if len(marks) == 0 {
		return 0
	}
	return uint64(marks[0].id)
}

// Prune deletes the oldest marks if there are many, and reports whether it has. It deletes them in batches, because a
// store must then save all other tokens again.
func Prune(tokens map[chunk.VolumeID]chunk.Token) bool {
	if len(tokens) < 2*keptMarks {
		return false
	}
	marks := marksIn(tokens)
	if len(marks) < 2*keptMarks {
		return false
	}

	for _, m := range marks[keptMarks:] {
		delete(tokens, m.id)
	}
	return true
}

// termEnds returns, for each mark, the last LSN that is known to belong to its term.
func (h History) termEnds() map[mark]chunk.LSN {
	ends := make(map[mark]chunk.LSN)
	last, lastEpoch := h.End.LSN, shorten(h.End.Epoch)
	for _, m := range marksIn(h.Tokens) {
		ends[m] = last
		if lastEpoch != m.epoch() { // a term without a mark begins somewhere in between
			ends[m] = m.lsn
		}
		last, lastEpoch = m.lsn-1, m.previousEpoch()
	}
	return ends
}

// common returns the LSN up to which two histories are provably equal.
func common(a, b History) (lsn chunk.LSN) {
	inB := b.termEnds()
	for m, end := range a.termEnds() {
		lsn = max(lsn, min(end, inB[m]))
	}
	return lsn
}
