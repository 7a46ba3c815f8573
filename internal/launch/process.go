// Package launch starts localsnap for tests and benchmarks: as a [Process], or as a [Role] in the
// caller's process.
package launch

import (
	"os"
	"os/exec"
	"testing"
)

// A Process is a program that was started in the background.
type Process struct {
	cmd  *exec.Cmd
	done chan struct{} // closed when the process has exited
	err  error         // of cmd.Wait; valid after done is closed
}

// Start starts cmd, and appends its output to the file log unless that is "". The caller must end
// the process.
func Start(cmd *exec.Cmd, log string) (*Process, error) {
	if log != "" {
		file, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
		if err != nil {
			return nil, err
		}
		defer file.Close()
		cmd.Stdout, cmd.Stderr = file, file
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p := &Process{cmd: cmd, done: make(chan struct{})}
	go func() {
		p.err = cmd.Wait()
		close(p.done)
	}()
	return p, nil
}

// Pid returns the ID of the process.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// Signal sends a signal. It returns os.ErrProcessDone if the process has exited.
func (p *Process) Signal(s os.Signal) error { return p.cmd.Process.Signal(s) }

// Done returns a channel that is closed when the process has exited.
func (p *Process) Done() <-chan struct{} { return p.done }

// Running reports whether the process has not exited yet.
func (p *Process) Running() bool {
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// Wait waits for the process to exit, and returns an error unless its exit code is 0.
func (p *Process) Wait() error {
	<-p.done
	return p.err
}

// Kill sends SIGKILL and waits for the process to exit. It is idempotent.
func (p *Process) Kill() {
	p.cmd.Process.Kill() // fails only if the process has exited
	<-p.done
}

// Command is like [Start], and kills the process when the test ends.
func Command(t testing.TB, cmd *exec.Cmd, log string) *Process {
	t.Helper()
	p, err := Start(cmd, log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Kill)
	return p
}
