package raftlog

import (
	"testing"

	"github.com/localsnap/localsnap/integration/mutants"
)

func TestMutants(t *testing.T) {
	const badMeta = "TestBadMetaPageLosesNothing"
	mutants.Hunt{Test: "TestPowerFailures"}.Catch(t, []mutants.Mutant{
		{Name: "meta page overtakes the pages", File: "file.go", Old: "if err := f.sync(); err != nil {", New: "if err != nil {"},
		{Name: "replaced pages stay in the sum", File: "pages.go", Old: "s.sum -= uint64(p.checksum)", New: ""},
		{Name: "no empty commit", By: badMeta, File: "raftlog.go", Old: "l.single = true", New: ""},
		{Name: "vote waits for an idle log", By: badMeta, File: "raftlog.go",
			Old: "l.store.Set(key, value) }, l.settleLocked)", New: "l.store.Set(key, value) }, l.settleLaterLocked)"},
		{Name: "idle log is not flushed", By: badMeta, File: "raftlog.go", Old: "_ = l.settleLocked()", New: ""},
		{Name: "stop does not flush", By: badMeta, File: "raftlog.go", Old: "err = l.settleLocked()", New: ""},
		{Name: "checksum is ignored", By: "TestDamageIsDetected", File: "file.go", Old: "ok && want != f.saved.sum", New: "ok && want == 0"},
		{Name: "checksum is required", By: "TestOlderVersionSharesTheFile", File: "file.go", Old: "ok && want != f.saved.sum", New: "!ok || want != f.saved.sum"},
		{Name: "truncation is ignored", By: "TestOpenLogDoesNotReadItsDisk", File: "file.go", Old: "if size < f.size {", New: "if false {"},
		{Name: "failed flush is forgotten", By: "TestFailedFlushIsPermanent", File: "raftlog.go", Old: "_ = l.settleLocked()", New: "_ = l.file.sync()"},
	})
}
