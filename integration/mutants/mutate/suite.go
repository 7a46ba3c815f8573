package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/integration/mutants/internal/overlay"
)

// maxTestTime limits a test while no mutant is active.
const maxTestTime = 10 * time.Minute

// A hunter runs the tests of packages against mutants.
type hunter struct {
	sources   map[string]string // see instrument
	testFlags []string
	out       io.Writer
}

// hunt runs the tests in dir against the mutants, and records the outcome in each.
func (h hunter) hunt(ctx context.Context, dir string, mutants []*mutant) error {
	if len(mutants) == 0 {
		return nil
	}
	scratch, err := os.MkdirTemp("", "mutate")
	if err != nil {
		return err
	}
	defer os.RemoveAll(scratch)

	binary, err := overlay.Build(ctx, "./"+dir, scratch, h.sources)
	if err != nil {
		return err
	}
	if _, err := os.Stat(binary); errors.Is(err, fs.ErrNotExist) {
		return nil // the package has no tests
	}
	s := suite{dir: dir, binary: binary, scratch: scratch, out: h.out}
	s.setFlags(h.testFlags)
	tests, err := s.trace(ctx)
	if err != nil {
		return err
	}

	for _, m := range mutants {
		if err := s.try(ctx, tests, m); err != nil {
			return err
		}
	}
	return nil
}

// A suite is the test binary of one package.
type suite struct {
	dir, binary, scratch string
	pattern              string // selects the tests
	flags                []string
	out                  io.Writer
}

// setFlags translates flags of go test into those of a test binary.
func (s *suite) setFlags(flags []string) {
	s.pattern = "."
	for _, f := range flags {
		switch name, value, _ := strings.Cut(f, "="); name {
		case "-run":
			s.pattern = value
		case "-short", "-skip", "-parallel":
			s.flags = append(s.flags, "-test."+f[1:])
		default:
			s.flags = append(s.flags, f)
		}
	}
}

// A test is a top-level test that passes while no mutant is active.
type test struct {
	name  string
	took  time.Duration
	trace string // see traceVariable
}

func (t test) affectedBy(m *mutant) bool {
	_, err := os.Stat(filepath.Join(t.trace, strconv.Itoa(m.number)))
	return err == nil
}

var testName = regexp.MustCompile(`(?m)^(Test|Fuzz|Example)\w*$`)

// trace runs each test without an active mutant. It returns those that pass, the fastest first.
func (s *suite) trace(ctx context.Context) ([]test, error) {
	list, err := s.execute(ctx, maxTestTime, "-test.list="+s.pattern)
	if err != nil {
		return nil, fmt.Errorf("list the tests: %w\n%s", err, list)
	}
	names := testName.FindAllString(list, -1)
	fmt.Fprintf(s.out, "%s: tracing %d tests\n", s.dir, len(names))

	var tests []test
	for _, name := range names {
		trace := filepath.Join(s.scratch, name)
		if err := os.Mkdir(trace, 0o700); err != nil {
			return nil, err
		}
		began := time.Now()
		_, err := s.execute(ctx, maxTestTime, only(name), traceVariable+"="+trace)
		switch {
		case err == nil:
			tests = append(tests, test{name, time.Since(began), trace})
		case isVerdict(err):
			fmt.Fprintf(s.out, "%s: ignoring %s, which %v without a mutant\n", s.dir, name, err)
		default:
			return nil, err
		}
	}
	slices.SortFunc(tests, func(a, b test) int { return cmp.Compare(a.took, b.took) })
	return tests, nil
}

// try runs the tests that a mutant affects, until one fails.
func (s *suite) try(ctx context.Context, tests []test, m *mutant) error {
	for _, t := range tests {
		if !t.affectedBy(m) {
			continue
		}
		err := s.judge(ctx, t, m)
		if isVerdict(err) {
			m.caught = true
			fmt.Fprintf(s.out, "caught %v (%s %v)\n", m, t.name, err)
			return nil
		}
		if err != nil {
			return err
		}
		m.passed++
	}
	fmt.Fprintf(s.out, "missed %v\n", m)
	return nil
}

// judge runs one test with a mutant. A machine that has become busy can cause a timeout too. So after a timeout, judge
// times the test again without the mutant, and repeats it with the new limit.
func (s *suite) judge(ctx context.Context, t test, m *mutant) error {
	attempt := func(usual time.Duration) error {
		_, err := s.execute(ctx, 5*usual+10*time.Second, only(t.name), fmt.Sprint(activeVariable, "=", m.number))
		return err
	}
	if err := attempt(t.took); !errors.Is(err, errTimedOut) {
		return err
	}

	began := time.Now()
	if _, err := s.execute(ctx, maxTestTime, only(t.name)); err != nil && !isVerdict(err) {
		return err
	}
	return attempt(max(t.took, time.Since(began)))
}

func only(test string) string { return "-test.run=^" + test + "$" }

var (
	errFailed   = errors.New("failed")
	errTimedOut = errors.New("timed out")
)

// isVerdict reports whether an error of execute is the test's outcome, and not an interruption or a failure to start it.
func isVerdict(err error) bool { return errors.Is(err, errFailed) || errors.Is(err, errTimedOut) }

// execute runs the binary and returns its output. A broken test may not clean up, so execute ends the test's process
// group and removes its temporary files.
func (s *suite) execute(ctx context.Context, limit time.Duration, selection string, env ...string) (string, error) {
	tmp, err := os.MkdirTemp("", "")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(tmp)

	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	cmd := exec.CommandContext(limited, s.binary, append([]string{selection, "-test.failfast"}, s.flags...)...)
	cmd.Dir = s.dir
	cmd.Env = slices.Concat(cmd.Environ(), env, []string{"TMPDIR=" + tmp})
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.WaitDelay = time.Second
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		return "", err
	}
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // fails if the test has left no process

	switch {
	case ctx.Err() != nil:
		return "", ctx.Err()
	case cmd.ProcessState.Success():
		return string(out), nil
	case limited.Err() != nil:
		return string(out), errTimedOut
	}
	return string(out), errFailed
}
