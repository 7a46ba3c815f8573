// Package mutants implements mutation testing for randomized tests. It breaks one rule of the code
// at a time, and checks that the test fails. The command in mutate breaks random lines instead.
package mutants

import (
	"bytes"
	"cmp"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/localsnap/localsnap/integration/mutants/internal/overlay"
)

var compile = flag.Bool("mutants", false, "compile each mutant of the code and check that the randomized test catches it")

// A Mutant is an edit that breaks one rule of the code.
type Mutant struct {
	Name     string
	File     string // relative to the test's package directory
	Old, New string // Old must occur exactly once, and is replaced by New
	More     []Edit // further edits, for a rule that another one backs up
	By       string // the test that catches it, if not the Hunt's
	Says     string // with By, a regular expression that the output of that test must match
}

// An Edit is an additional change of a Mutant.
type Edit struct {
	File     string // defaults to the Mutant's
	Old, New string
}

// A Hunt is a randomized test in the package that calls Catch.
type Hunt struct {
	Test string   // its name
	Args []string // flags of the test binary that make it run enough iterations
}

// told matches a randomized test's failure message: the seed and the reason.
var told = regexp.MustCompile(`(?m)((?:seed|schedule) \d+): (.*)$`)

// Catch checks that the test fails for every mutant. That takes compilations, so without the
// -mutants flag it only checks that the edits still apply.
func (h Hunt) Catch(t *testing.T, mutants []Mutant) {
	var all []branch
	shared := sync.OnceValues(func() (string, error) {
		sources, err := withBranches(all)
		if err != nil {
			return "", err
		}
		return overlay.Build(t.Context(), ".", t.TempDir(), sources)
	})
	for n, m := range mutants {
		t.Run(m.Name, func(t *testing.T) {
			sources := m.sources(t)
			if !*compile {
				return
			}
			own, shares := branches(n, sources)
			all = append(all, own...)
			t.Parallel() // waits until all mutants have added their branches
			compiled := shared
			if !shares {
				compiled = func() (string, error) { return overlay.Build(t.Context(), ".", t.TempDir(), sources) }
			}
			binary, err := compiled()
			if err != nil {
				t.Fatal(err)
			}
			h.catch(t, &m, binary, n)
		})
	}
}

// sources returns the mutated content of each file that the mutant changes.
func (m *Mutant) sources(t *testing.T) map[string]string {
	sources := make(map[string]string)
	for _, e := range append([]Edit{{m.File, m.Old, m.New}}, m.More...) {
		file := filepath.Clean(cmp.Or(e.File, m.File))
		text, changed := sources[file]
		if !changed {
			source, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			text = string(source)
		}
		if n := strings.Count(text, e.Old); n != 1 {
			t.Fatalf("%q occurs %d times in %s", e.Old, n, file)
		}
		sources[file] = strings.Replace(text, e.Old, e.New, 1)
	}
	return sources
}

// catch runs the test against mutant number n.
func (h Hunt) catch(t *testing.T, m *Mutant, binary string, n int) {
	test := exec.CommandContext(t.Context(), binary, append([]string{"-test.run", "^" + cmp.Or(m.By, h.Test) + "$"}, h.Args...)...)
	test.Env = append(os.Environ(), fmt.Sprint(activeVariable, "=", n))
	out, err := test.CombinedOutput()
	found := told.FindSubmatch(out)
	switch {
	case err == nil:
		t.Errorf("the test passed with this mutant")
	case !regexp.MustCompile(m.Says).Match(out):
		t.Errorf("the test's output does not match %q:\n%s", m.Says, out[max(0, len(out)-2000):])
	case m.By != "" && bytes.Contains(out, []byte("--- FAIL: "+m.By)):
		t.Logf("caught by %s", m.By)
	case found == nil:
		t.Errorf("the test failed for an unrelated reason: %v\n%s", err, out[max(0, len(out)-2000):])
	default:
		t.Logf("caught by %s: %s", found[1], found[2])
	}
}
