// Command mutate breaks random lines that have changed since a commit, one at a time, and lists those that the tests
// of their package miss. Run it from the top of the repository:
//
//	go run ./integration/mutants/mutate [-base COMMIT] [-count N] [-seed N] [-also DIRS] [-testflags FLAGS] [PATH...]
//
// A compilation and a full test run for each mutant would take hours. So all mutants share one test binary for each
// package, in which an environment variable activates one of them (instrument.go). A first run without an active
// mutant records the tests that each one would affect, and only those run again (suite.go).
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

type options struct {
	base      string
	paths     []string
	count     int
	seed      uint64
	also      []string
	testFlags []string
}

func main() {
	var o options
	flag.StringVar(&o.base, "base", "HEAD", "break lines that differ from this commit")
	flag.IntVar(&o.count, "count", 40, "number of lines to break")
	flag.Uint64Var(&o.seed, "seed", 1, "selects the lines")
	also := flag.String("also", "", "directories of further packages whose tests get the survivors, separated by spaces")
	testFlags := flag.String("testflags", "", "flags for the tests, such as -short or -run=REGEXP, separated by spaces")
	flag.Parse()
	o.paths, o.also, o.testFlags = flag.Args(), strings.Fields(*also), strings.Fields(*testFlags)

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	survivors, err := run(ctx, o, os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "mutate:", err)
		os.Exit(2)
	}
	if len(survivors) > 0 {
		os.Exit(1)
	}
}

// run tests the mutants, reports to out, and returns the survivors.
func run(ctx context.Context, o options, out io.Writer) ([]*mutant, error) {
	if o.count < 1 {
		return nil, fmt.Errorf("the count is %d, but must be at least 1", o.count)
	}
	lines, err := changedLines(ctx, o.base, o.paths)
	if err != nil {
		return nil, err
	}
	if len(lines) == 0 {
		return nil, fmt.Errorf("no line that can be broken differs from %s: choose another base or other paths", o.base)
	}
	chosen := choose(lines, o.count, o.seed)
	fmt.Fprintf(out, "breaking %d of %d lines, with seed %d\n", len(chosen), len(lines), o.seed)

	h := hunter{sources: instrument(chosen), testFlags: o.testFlags, out: out}
	for i, dir := range o.also {
		o.also[i] = filepath.Clean(dir)
	}
	for _, dir := range packageOrder(chosen, o.also) {
		targets := alive(chosen)
		if !slices.Contains(o.also, dir) {
			targets = slices.DeleteFunc(targets, func(m *mutant) bool { return m.file.dir() != dir })
		}
		if err := h.hunt(ctx, dir, targets); err != nil {
			return nil, fmt.Errorf("test %s: %w", dir, err)
		}
	}

	survivors := alive(chosen)
	fmt.Fprintf(out, "\n%d of %d mutants survived\n", len(survivors), len(chosen))
	for _, m := range survivors {
		fmt.Fprintf(out, "%v (affected tests: %d)\n", m, m.passed)
	}
	return survivors, nil
}

// packageOrder returns the directories to test: those of the mutants, and last the further ones.
func packageOrder(mutants []*mutant, also []string) []string {
	var dirs []string
	for _, m := range mutants {
		if dir := m.file.dir(); !slices.Contains(dirs, dir) && !slices.Contains(also, dir) {
			dirs = append(dirs, dir)
		}
	}
	return append(dirs, also...)
}

// alive returns the mutants that no test has caught so far.
func alive(mutants []*mutant) []*mutant {
	return slices.DeleteFunc(slices.Clone(mutants), func(m *mutant) bool { return m.caught })
}
