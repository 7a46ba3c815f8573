// Package blockspace stores 4 KiB blocks in a few large files, and counts the references to each.
// A store has one space for data and one for the pages of its index.
//
// Blocks are grouped into 256 KiB slots. A slot without references is free, and is returned to the
// file system. An unreferenced block in any other slot is a hole, which later writes fill. Nothing
// has to be moved to make space, so a full disk cannot deadlock.
//
// Invariants:
//
//   - The reference counts are saved in the same transaction as the references. A file's size never
//     makes a block used or free.
//   - A block is allocated or punched only if its saved count is 0 and it is not held. A block is
//     held from its allocation until a checkpoint has counted it, while the checkpoint that frees
//     it is not yet durable, and while a journal entry that may be sent again refers to its slot.
//   - A referenced block is overwritten only if it has one reference and no journal entry refers to
//     it ([Space.Overwritable]).
//   - [Space.Epoch] changes before a block can be reused, so a reader can detect that race.
//   - Holes are punched only on request ([Space.PunchHoles]), because that fragments the file.
//   - A region whose counts contradict a reference is doubtful. None of its blocks is allocated or
//     punched again.
package blockspace

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// Addr is the address of a block: 64 times its slot plus its position in the slot.
type Addr uint64

// Limit is above all addresses. It allows for 1 PiB.
const Limit Addr = 1 << 32 * chunk.PartBlocks

// First returns the address of a slot's first block.
func First(slot slots.ID) Addr { return Addr(slot) * chunk.PartBlocks }

// Slot returns the slot that contains a.
func (a Addr) Slot() slots.ID { return slots.ID(a / chunk.PartBlocks) }

func (a Addr) bit() uint64 { return 1 << (a % chunk.PartBlocks) }

const all = ^uint64(0)

// Changes lists added and removed references. It is not safe for concurrent use.
type Changes struct{ added, removed []extent }

// An extent is a set of blocks in one slot.
type extent struct {
	slot   slots.ID
	blocks uint64
}

// Add records a new reference to a block.
func (c *Changes) Add(a Addr) { c.added = appendBlock(c.added, a) }

// Remove records the end of a reference to a block.
func (c *Changes) Remove(a Addr) { c.removed = appendBlock(c.removed, a) }

func appendBlock(list []extent, a Addr) []extent {
	if n := len(list) - 1; n >= 0 && list[n].slot == a.Slot() && list[n].blocks&a.bit() == 0 {
		list[n].blocks |= a.bit()
		return list
	}
	return append(list, extent{a.Slot(), a.bit()})
}

// Removals returns the number of extents, of at most one slot each, that lost a reference.
func (c *Changes) Removals() int { return len(c.removed) }
