package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/quote"
)

// dumpTime is the time that a test gets to print its goroutines after SIGQUIT.
const dumpTime = 5 * time.Second

// A step is one command that prints the output of go test -v.
type step struct {
	env   []string
	args  []string
	tests []string // each must pass; without names, at least one test must pass

	// fixedSeeds is set if the step checks the tests themselves. A mutant or a branch that the default seeds
	// reach may escape other seeds by chance.
	fixedSeeds bool
}

// seedVariable is testseed.Variable. An import of that package would add the flags of property tests to this command.
const seedVariable = "LOCALSNAP_TEST_SEED"

// withSeed returns a step in which every random test starts from seed.
func (s step) withSeed(seed uint64) step {
	if !s.fixedSeeds {
		s.env = append([]string{fmt.Sprint(seedVariable, "=", seed)}, s.env...)
	}
	return s
}

// run runs the command until ctx ends, and appends its output to log. It leaves no process behind.
func (s step) run(ctx context.Context, log *os.File) error {
	if _, err := fmt.Fprintln(log, "$", s); err != nil {
		return err
	}
	start, err := log.Seek(0, io.SeekCurrent)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, s.args[0], s.args[1:]...)
	cmd.Env = append(os.Environ(), s.env...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGQUIT) }
	cmd.WaitDelay = dumpTime
	if err := cmd.Start(); err != nil {
		return err
	}
	exit := cmd.Wait()
	if err := errors.Join(exit, killSession(cmd.Process.Pid)); err != nil {
		return err
	}
	return s.checkPassed(io.NewSectionReader(log, start, math.MaxInt64))
}

// String returns the command line that repeats the step.
func (s step) String() string {
	words := append([]string(nil), s.env...)
	for _, arg := range s.args {
		words = append(words, quote.Argument(arg))
	}
	return strings.Join(words, " ")
}

// checkPassed checks that the step's tests ran. go test also succeeds if they skip or do not exist.
func (s step) checkPassed(output io.Reader) error {
	passed := make(map[string]bool)
	lines := bufio.NewScanner(output)
	lines.Buffer(nil, 64<<20)
	for lines.Scan() {
		if rest, ok := strings.CutPrefix(lines.Text(), "--- PASS: "); ok {
			name, _, _ := strings.Cut(rest, " ")
			passed[name] = true
		}
	}
	if err := lines.Err(); err != nil {
		return err
	}
	for _, name := range s.tests {
		if !passed[name] {
			return fmt.Errorf("%s skipped or does not exist", name)
		}
	}
	if len(passed) == 0 {
		return errors.New("no test ran")
	}
	return nil
}

// killSession kills the process group that leads a session, and the session's other processes.
// Some tests start clusters in process groups of their own.
func killSession(id int) error {
	_ = syscall.Kill(-id, syscall.SIGKILL) // fails if the group is empty
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return err
	}
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if session, err := unix.Getsid(pid); err == nil && session == id {
			_ = syscall.Kill(pid, syscall.SIGKILL) // fails if it has just exited
		}
	}
	return nil
}
