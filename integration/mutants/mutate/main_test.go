package main

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

const (
	committed = `package p

var total, calls int

func old() { total = 0 }
`
	added = `
func add(n int) {
	total += n
	calls++
}

func untested(a, b bool) (both bool) {
	both =
		a && b
	panic(both)
}
`
	tests = `package p

import "testing"

func TestAdd(t *testing.T) {
	if add(2); total != 2 {
		t.Fail()
	}
}

func TestBroken(t *testing.T) {
	add(1)
	t.Fail()
}
`
)

// enterRepository changes to a new repository with uncommitted lines.
func enterRepository(t *testing.T) {
	t.Chdir(t.TempDir())
	write := func(name, text string) {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("go.mod", "module p\n")
	write("p.go", committed)
	write("p_test.go", "")
	testneed.Programs(t, "git")
	const commit = "git init && git add . && git -c user.name=test -c user.email=test@example.com commit -m first"
	if out, err := exec.Command("sh", "-c", commit).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	write("p.go", committed+added)
	write("p_test.go", tests)
}

func TestSurvivorsAreListed(t *testing.T) {
	enterRepository(t)
	var out strings.Builder
	if _, err := run(t.Context(), options{base: "HEAD", count: 10, seed: 1, testFlags: []string{"-short"}}, &out); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"ignoring TestBroken, which failed without a mutant",
		"caught p.go:8: omitted: total += n (TestAdd failed)",
		"3 of 4 mutants survived",
		"p.go:9: omitted: calls++ (affected tests: 1)",
		"p.go:13: omitted: both = (affected tests: 0)",
		"p.go:14: always true: ",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the report lacks %q:\n%s", want, &out)
		}
	}
}

func TestSeedSelectsLines(t *testing.T) {
	var lines []line
	for range 100 {
		lines = append(lines, line{new(mutant), new(mutant)})
	}
	first := choose(lines, 5, 1)
	if len(first) != 5 || !slices.Equal(first, choose(lines, 5, 1)) {
		t.Error("one seed does not select the same five mutants twice")
	}
	if slices.Equal(first, choose(lines, 5, 2)) {
		t.Error("two seeds select the same mutants")
	}
}

func TestNothingToBreakIsAnError(t *testing.T) {
	enterRepository(t)
	for _, o := range []options{{base: "HEAD"}, {base: "HEAD", count: 1, paths: []string{"misspelled"}}} {
		if _, err := run(t.Context(), o, t.Output()); err == nil {
			t.Errorf("%+v: no error", o)
		}
	}
}
