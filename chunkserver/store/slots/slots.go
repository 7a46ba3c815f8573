// Package slots identifies slots. A slot holds one part of a layer, in a file common to all layers.
// A large write goes to slots before the journal entry that references them.
//
// A slot is written once after allocation, and is immutable until it is freed. It is free only if
// none of these references it:
//
//   - an allocation for an entry that is being written
//   - the layer metadata, either in memory or in the last checkpoint
//   - an entry that may be replayed, or resent to a member that missed it
//
// Allocations exist only in memory, so a crash frees those that have no entry.
package slots

// ID identifies a slot. IDs count up from 1; 0 means no slot.
type ID uint32

// Neighbours returns the length of the leading run of consecutive IDs. ids must not be empty.
func Neighbours(ids []ID) int {
	n := 1
	for n < len(ids) && ids[n] == ids[0]+ID(n) {
		n++
	}
	return n
}
