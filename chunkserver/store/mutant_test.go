package store

import (
	"testing"

	"github.com/localsnap/localsnap/integration/mutants"
)

// TestMutants shows that the tests notice a missing sync, and the use of a stale block.
func TestMutants(t *testing.T) {
	const batch = "internal/blockspace/batch.go"
	mutants.Hunt{Test: "TestRandomHistories", Args: []string{"-seed", "1", "-histories", "1000", "-length", "50"}}.Catch(t, []mutants.Mutant{
		{Name: "omit the sync of a batch of slots", File: batch,
			Old: "err := file.Sync();", New: "err := error(nil);"},
		{Name: "omit the sync of a single slot write", File: batch,
			Old: "file.WriteThrough(", New: "file.WriteAt("},
		{Name: "refer to the slots of a batch that goes to the journal", File: "slotbatch.go",
			Old: "w.placed(inSlots)", New: "w.placed(true)", By: "TestShortBatchGoesToJournal"},
		{Name: "omit the sync of a checkpoint's data", File: "checkpoint.go",
			Old: "err := s.data.Sync();", New: "err := error(nil);"},
		{Name: "return a block to a slot that may be sent again", File: "internal/blockspace/space.go",
			Old: "pinned || n >= len(s.regions)", New: "pinned && false || n >= len(s.regions)"},
		{Name: "return a block to a hole that is taken", File: "internal/blockspace/space.go",
			Old: "c.holes(int(slot%regionSlots)) &^ s.held[slot]", New: "c.holes(int(slot%regionSlots))", By: "TestTakenHoleIsKept"},
		{Name: "continue after a failed batch", File: "slotbatch.go",
			Old: "s.fail(err)", New: "return true", By: "TestInterruptedBatch"},
		{Name: "let a batch use the reserve", File: batch,
			Old: "vfs.WithoutReserve(handle)", New: "handle", By: "TestBatchOnFullDisk"},
		{Name: "send a part that has changed since it was read", File: "readahead.go",
			Old: "now != p.entry", New: "now.Lost", By: "TestReadAheadIsCurrent"},
	})
}
