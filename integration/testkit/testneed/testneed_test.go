package testneed

import (
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A spy records how a test would have ended.
type spy struct {
	testing.TB
	outcome string
}

func (s *spy) Skip(...any)           { s.end("skipped") }
func (s *spy) Skipf(string, ...any)  { s.end("skipped") }
func (s *spy) Fatalf(string, ...any) { s.end("failed") }

func (s *spy) end(outcome string) {
	s.outcome = outcome
	runtime.Goexit()
}

func TestPrograms(t *testing.T) {
	for _, c := range []struct{ tier, ci, program, outcome, log string }{
		{"full", "", "go", "ran", ""},
		{"full", "true", "go", "ran", ""},
		{"full", "", "no such\nprogram", "skipped", "no such program\ttestneed.TestPrograms\n"},
		{"full", "true", "no such program", "failed", ""},
		{"quick", "true", "go", "skipped", ""},
		{"quick", "true", "no such program", "skipped", ""},
	} {
		path := filepath.Join(t.TempDir(), "skips")
		t.Setenv(logVariable, path)
		t.Setenv(tier.Variable, c.tier)
		t.Setenv("CI", c.ci)

		test := &spy{TB: t, outcome: "ran"}
		var running sync.WaitGroup
		running.Go(func() { Programs(test, "go", c.program) })
		running.Wait()

		log, _ := os.ReadFile(path) // only a skip creates the file
		if test.outcome != c.outcome || string(log) != c.log {
			t.Errorf("%+v: the test %s, and the log is %q", c, test.outcome, log)
		}
	}
}
