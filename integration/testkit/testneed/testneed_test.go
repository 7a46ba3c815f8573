package testneed

import (
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
)

// A spy records how a test would have ended.
type spy struct {
	testing.TB
	outcome string
}

func (s *spy) Skipf(string, ...any)  { s.end("skipped") }
func (s *spy) Fatalf(string, ...any) { s.end("failed") }

func (s *spy) end(outcome string) {
	s.outcome = outcome
	runtime.Goexit()
}

func TestPrograms(t *testing.T) {
	for _, c := range []struct{ ci, program, outcome, log string }{
		{"", "sh", "ran", ""},
		{"true", "sh", "ran", ""},
		{"", "no such\nprogram", "skipped", "no such program\ttestneed.TestPrograms\n"},
		{"true", "no such program", "failed", ""},
	} {
		path := filepath.Join(t.TempDir(), "skips")
		t.Setenv(logVariable, path)
		t.Setenv("CI", c.ci)

		test := &spy{TB: t, outcome: "ran"}
		var running sync.WaitGroup
		running.Go(func() { Programs(test, "sh", c.program) })
		running.Wait()

		log, _ := os.ReadFile(path) // only a skip creates the file
		if test.outcome != c.outcome || string(log) != c.log {
			t.Errorf("%+v: the test %s, and the log is %q", c, test.outcome, log)
		}
	}
}
