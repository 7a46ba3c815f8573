package raftlog

import (
	"testing"

	"github.com/localsnap/localsnap/integration/mutants"
)

func TestMutants(t *testing.T) {
	const badMeta = "TestBadMetaPageLosesNothing"
	const idle = "_ = l.runLocked(l.checkpointLocked, l.settleLocked)"
	mutants.Hunt{Test: "TestPowerFailures"}.Catch(t, []mutants.Mutant{
		{Name: "meta page overtakes the pages", File: "file.go", Old: "if err := f.sync(); err != nil {", New: "if err != nil {"},
		{Name: "replaced pages stay in the sum", File: "pages.go", Old: "s.sum -= uint64(p.checksum)", New: ""},
		{Name: "no empty commit", By: badMeta, File: "raftlog.go", Old: "l.single = true", New: ""},
		{Name: "vote waits for an idle log", By: badMeta, File: "raftlog.go",
			Old: "l.store.Set(key, value) }, l.settleLocked)", New: "l.store.Set(key, value) }, l.settleLaterLocked)"},
		{Name: "idle log is not flushed", By: badMeta, File: "raftlog.go", Old: idle, New: ""},
		{Name: "stop does not flush", By: badMeta, File: "raftlog.go", Old: "err = l.settleLocked()", New: ""},
		{Name: "checksum is ignored", By: "TestDamageIsDetected", File: "file.go", Old: "ok && want != f.saved.sum", New: "ok && want == 0"},
		{Name: "checksum is required", By: "TestOlderVersionSharesTheFile", File: "file.go", Old: "ok && want != f.saved.sum", New: "!ok || want != f.saved.sum"},
		{Name: "truncation is ignored", By: "TestOpenLogDoesNotReadItsDisk", File: "file.go", Old: "if size < f.size {", New: "if false {"},
		{Name: "failed flush is forgotten", By: "TestFailedFlushIsPermanent", File: "raftlog.go", Old: idle, New: "_ = l.file.sync()"},
	})
}

func TestJournalMutants(t *testing.T) {
	const splice, bounds, reported = "TestBadMetaPageSplicesNoHistories", "TestCheckpointsBoundTheLoss", "TestDamagedJournalIsReported"
	const unsettled = "func() error { return nil })"
	mutants.Hunt{Test: "TestPowerFailuresWithJournal", Args: []string{"-steps=400"}}.Catch(t, []mutants.Mutant{
		{Name: "frame is not flushed", File: "journalfile.go", Old: "return j.disk.Sync()", New: "return nil"},
		{Name: "frame's checksum is ignored", By: "TestDamageAfterCrash", File: "frame.go", Old: " || be.Uint32(b) != crc32.Checksum(b[4:end], castagnoli)", New: ""},
		{Name: "one copy is written", By: "TestDamageAfterCrash", File: "journalfile.go",
			Old: "range halves {\n\t\tif _, err := j.disk.WriteAt", New: "range halves[:1] {\n\t\tif _, err := j.disk.WriteAt"},
		{Name: "one copy is read", By: "TestDamageAfterCrash", File: "replay.go", Old: "range halves {\n\t\t\t\tif f, ok", New: "range halves[:1] {\n\t\t\t\tif f, ok"},

		{Name: "checkpoint is not settled", By: splice, File: "journal.go",
			Old: "if err := l.commitLocked(l.storing(entries), l.settleLocked)", New: "if err := l.commitLocked(l.storing(entries), " + unsettled,
			More: []mutants.Edit{{File: "raftlog.go", Old: "l.runLocked(l.checkpointLocked, l.settleLocked)", New: "l.checkpointLocked()"}}},
		{Name: "truncation is not settled", By: splice, File: "journal.go", Old: "l.deleting(first, last), l.settleLocked)", New: "l.deleting(first, last), " + unsettled},
		{Name: "direct append is not settled", By: splice, File: "journal.go",
			Old: "return l.commitLocked(l.storing(entries), l.settleLocked)", New: "return l.commitLocked(l.storing(entries), " + unsettled},
		{Name: "generation is not settled", File: "journal.go", Old: "generation) }, l.settleLocked)", New: "generation) }, " + unsettled},
		{Name: "truncation keeps the generation", File: "journal.go", Old: "j.generation++", New: ""},
		{Name: "any generation is replayed", File: "replay.go", Old: "f.generation == generation && ", New: ""},
		{Name: "no checkpoint before a truncation", File: "journal.go",
			Old: "if err := l.checkpointLocked(); err != nil {\n\t\treturn err\n\t}\n\tend, err := l.store.LastIndex()", New: "end, err := l.LastIndex()"},
		{Name: "checkpoint after the new generation", File: "journal.go",
			Old: "if err := l.checkpointLocked(); err != nil {\n\t\treturn err\n\t}\n\tend, err := l.store.LastIndex()", New: "end, err := l.LastIndex()",
			More: []mutants.Edit{{Old: "return l.commitLocked(l.deleting(", New: "_ = l.checkpointLocked()\n\treturn l.commitLocked(l.deleting("}}},
		{Name: "checkpoint after the journal's end", File: "journal.go",
			Old: "l.checkpointLocked, func() error { return l.setGenerationLocked(0) })", New: "func() error { return l.setGenerationLocked(0) }, l.checkpointLocked)"},
		{Name: "no checkpoint before a direct append", File: "journal.go", Old: "l.checkpointLocked, storeDirectly", New: "storeDirectly"},
		{Name: "frame may leave a gap", By: splice, File: "journal.go", Old: "if e.Index != last+1+uint64(i) {", New: "if e.Index < last+1+uint64(i) {"},

		{Name: "idle log has no checkpoint", By: bounds, File: "raftlog.go", Old: "l.runLocked(l.checkpointLocked, l.settleLocked)", New: "l.settleLocked()"},
		{Name: "tail gets old", By: bounds, File: "journal.go", Old: "maxTailAge-time.Since(l.tail.began)", New: "maxTailAge"},
		{Name: "tail gets long", By: bounds, File: "journal.go", Old: " || len(l.tail.get())+len(entries) > maxTailEntries", New: ""},
		{Name: "frames leave their half", By: bounds, File: "journal.go", Old: "!j.hasRoom(entries) || ", New: ""},

		{Name: "lost frame ends the log", By: reported, File: "replay.go",
			Old: `return replay{}, damagedJournal(image.path, "it has lost both copies of entry %d", next)`, New: "break"},
		{Name: "missing journal is empty", By: reported, File: "replay.go",
			Old: `damagedJournal(path, "it is missing, and may have had the log's last entries")`, New: "nil"},
		{Name: "short journal is accepted", By: reported, File: "replay.go", Old: "if image.short {", New: "if false {"},
		{Name: "foreign journal is accepted", By: reported, File: "replay.go", Old: " || generation < first || generation-first > maxGenerations", New: " || first == 0"},
		{Name: "unreadable journal is empty", By: "TestUnreadableBlocks", File: "replay.go", Old: "if missing > maxFrameLen {", New: "if false {"},
		{Name: "journal's truncation is ignored", By: "TestTruncatedFileFailsAppend", File: "journalfile.go", Old: "if size < journalSize {", New: "if false {"},
		{Name: "raft.db's truncation is ignored", By: "TestTruncatedFileFailsAppend", File: "journal.go", Old: "l.file.checkSize, ", New: ""},
		{Name: "failed append is forgotten", By: "TestFailedWriteKeepsBothFiles", File: "journal.go",
			Old: "l.runLocked(l.file.checkSize, func() error { return j.append(entries) })", New: "errors.Join(l.err, j.append(entries))"},
		{Name: "failed checkpoint removes the journal", By: "TestFailedWriteKeepsBothFiles", File: "journal.go",
			Old: "l.setGenerationLocked(0) }); err != nil {", New: "l.setGenerationLocked(0) }); false {"},
		{Name: "checksum is not inverted", By: "TestOlderVersionRefusesLogWithJournal", File: "file.go", Old: "sum = ^sum", New: ""},
		{Name: "replaced journal is removed", By: "TestReplacedJournal", File: "journal.go", Old: "j == nil || !j.isLost()", New: "j == nil || true"},
		{Name: "scan takes old generations", By: "TestScanFindsNewestFrames", File: "scan.go", Old: "if f.generation != newest {", New: "if false {"},
	})
}
