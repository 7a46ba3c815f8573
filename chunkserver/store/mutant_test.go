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
		{Name: "refer to the slots of a batch that goes to the journal", File: "internal/slotwrite/writer.go",
			Old: "write.Placed(inSlots)", New: "write.Placed(true)", By: "TestShortBatchGoesToJournal"},
		{Name: "omit the sync of a checkpoint's data", File: "checkpoint.go",
			Old: "err := s.data.Sync();", New: "err := error(nil);"},
		{Name: "return a block to a slot that may be sent again", File: "internal/blockspace/space.go",
			Old: "pinned || n >= len(s.regions)", New: "pinned && false || n >= len(s.regions)"},
		{Name: "return a block to a hole that is taken", File: "internal/blockspace/space.go",
			Old: "c.holes(int(slot%regionSlots)) &^ s.held[slot]", New: "c.holes(int(slot%regionSlots))", By: "TestTakenHoleIsKept"},
		{Name: "continue after a failed batch", File: "internal/slotwrite/writer.go",
			Old: "w.env.Fail(err)", New: "return true", By: "TestInterruptedBatch"},
		{Name: "let a batch use the reserve", File: batch,
			Old: "vfs.WithoutReserve(handle)", New: "handle", By: "TestBatchOnFullDisk"},
		{Name: "send a part that has changed since it was read", File: "readahead.go",
			Old: "now != p.entry", New: "now.Lost", By: "TestReadAheadIsCurrent"},
	})
}

// TestMutantsOfMoves shows that the tests notice a wrong order or a missing check in the use of a journal device.
func TestMutantsOfMoves(t *testing.T) {
	const (
		move    = "internal/layout/mover.go"
		crashes = "TestInterruptedMove"
		refusal = "TestWrongJournalIsRefused"
	)
	mutants.Hunt{}.Catch(t, []mutants.Mutant{
		{Name: "leave uncommitted entries in the source", File: "journalmove.go",
			Old: "s.keepTailsBefore(before)", New: "s.keepTails()", By: crashes},
		{Name: "forget the source when a move begins", File: move,
			Old: "= p.current, to, from", New: "= site{}, to, 0", By: crashes},
		{Name: "use a target whose directory is not durable", File: "journal/move.go",
			Old: `err := device.fs.SyncDir(".");`, New: "err := error(nil);", By: crashes},
		{Name: "resume without completing a move", File: move,
			Old: "if m.format.placement().from != 0 {", New: "if false {", By: crashes},
		{Name: "stop without moving to the drive", File: move,
			Old: "m.env.Err() != nil || !m.env.Journal.OnDevice()", New: "true", By: "TestInterruptedStopAndStart"},
		{Name: "create a journal in an empty mount point", File: move,
			Old: "0, (*device).checkObsolete)", New: "0, (*device).checkVacant)", By: "TestCleanStopNeedsNoDevice"},
		{Name: "accept the journal of an earlier move", File: "internal/layout/device.go",
			Old: "d.owner.move == move {", New: "d.owner.move <= move {", By: refusal},
		{Name: "reuse a move's number", File: move,
			Old: "		p.moves++\n", New: "", By: "TestJournalMovesUnderLoad"},
		{Name: "confirm the loss of an intact journal", File: "confirmloss.go",
			Old: "	if fault == nil {", New: "	if fault = blame(dir, layout.Absent, errClosed); false {", By: refusal},
		{Name: "reuse the segment numbers of a lost journal", File: "confirmloss.go",
			Old: "saved.Journal.Saved.Segment+lostSegments", New: "saved.Journal.Saved.Segment+1", By: "TestInterruptedStartAfterLoss"},
		{Name: "overwrite the journal of a copy of the drive", File: "internal/layout/device.go",
			Old: "case move > p.moves:", New: "case false:", By: "TestUnsuitableTargetIsRefused"},
		{Name: "erase a leftover directory of another store", File: move,
			Old: "return d.checkVacant(store, p) })", New: "_ = d.checkVacant(store, p); return nil })", By: "TestLeftoverOfAnotherStoreIsKept"},
		{Name: "give up a journal because of a wrong permission", File: "confirmloss.go",
			Old: "errors.Is(err, unix.EACCES) || ", New: "", By: "TestFaultOfProcessJustifiesNoLoss"},
		{Name: "do not renew the lost promises", File: "internal/history/gap.go",
			Old: "h.promise(epoch)", New: "_ = epoch", By: "TestLostPromisesAreRenewed"},
		{Name: "keep all spare segments on the drive", File: "space.go",
			Old: "s.journal.SetSpared(spares)", New: "_ = spares", By: "TestMoveFreesSparesOnDrive"},
		{Name: "let the journal outgrow its device", File: "checkpoint.go",
			Old: "full || load > 2", New: "full && false || load > 2", By: "TestJournalStaysWithinItsFiles"},
		{Name: "leave records on a device indefinitely", File: "checkpoint.go",
			Old: " && !s.longExposed(began)", New: " && !began.IsZero()", By: "TestRecordsOnDeviceReachCheckpoint"},
	})
}

// TestMutantsOfLostWrites shows that the tests notice a missing step in the recovery of a drive that has lost writes.
func TestMutantsOfLostWrites(t *testing.T) {
	const hole = "TestHoleInJournal"
	mutants.Hunt{}.Catch(t, []mutants.Mutant{
		{Name: "continue after a hole without a gap", File: "recover.go",
			Old: "err = s.markRollback()", New: "err = nil", By: hole},
		{Name: "continue in the segment that has the hole", File: "recover.go",
			Old: "if !hole {", New: "if true {", By: hole},
		{Name: "free the abandoned segments before the gap ends", File: "lostjournal.go",
			Old: "err != nil || incomplete {", New: "err != nil {", By: hole},
		{Name: "take a bad sector for a hole", File: "journal/replay.go",
			Old: "if r.obscured {", New: "if false {", By: "TestUnknownRecordIsNotSkipped"},
		{Name: "load a directory that its member does not confirm", File: "internal/index/table.go",
			Old: "confirmedDirectory(tx, ref)", New: "savedDirectory(tx, ref)", By: "TestOutdatedDirectoryIsNotRead"},
		{Name: "confirm corruption from the page cache", File: "check.go",
			Old: "s.data.ReadDirect(scratch, a)", New: "s.data.Read(scratch, a)", By: "TestScrubDistrustsPageCache"},
	})
}

// TestMutantsOfSharedPages shows that the tests notice when a clone shares the wrong index page, or the wrong LSN.
func TestMutantsOfSharedPages(t *testing.T) {
	mutants.Hunt{}.Catch(t, []mutants.Mutant{
		{Name: "share a page that is free", File: "internal/index/sharedpage.go",
			Old: "s.counts.Count(id.addr) > 0;", New: "true;", By: "TestFreedPageIsNotShared"},
		{Name: "share a page without a reference", File: "internal/index/pagewriter.go",
			Old: "w.changes.Add(p.addrs[0])", New: "_ = p", By: "TestFlattenedClonesSharePages"},
		{Name: "share a page that has another record", File: "internal/index/sharedpage.go",
			Old: "bytes.Equal(existing.record(j).rest, records[j].rest)", New: "!bytes.Equal(nil, records[j].rest)", By: "TestWrittenClonesSharePages"},
		{Name: "hide a write behind the LSN of a flatten", File: "internal/index/sharedpage.go",
			Old: " || e.lsn(inherited) > inherited", New: "", By: "TestWriteAfterFlattenKeepsItsLSN"},
		{Name: "load too low an LSN for the shared entries", File: "internal/index/stamps.go",
			Old: "v.inherited = chunk.LSN(lsn)", New: "v.inherited = min(1, chunk.LSN(lsn))", By: "TestSharedEntriesHaveTheirClonesLSN"},
	})
}
