package nemesis

import (
	"errors"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/internal/launch"
)

// A process is one role of localsnap, or another program, on a host of its own.
type process struct {
	*host
	t       *testing.T
	program string
	args    []string
	env     []string // beside the test's
	dir     string
	log     string

	clockOffset time.Duration // of the wall clock of its next run, and of its commands

	cmd *launch.Process // the latest run; nil before the first
}

// start starts the process, which must not run.
func (p *process) start() {
	p.t.Helper()
	cmd, err := p.command(p.program, p.args...)
	must(p.t, err)
	cmd.Env = append(os.Environ(), p.env...)
	p.cmd, err = launch.Start(cmd, p.log)
	must(p.t, err)
}

// runs reports whether the process has not ended.
func (p *process) runs() bool { return p.cmd != nil && p.cmd.Running() }

// kill ends the process as a power failure would, and waits for that.
func (p *process) kill() {
	if p.cmd != nil {
		p.cmd.Kill()
	}
}

// restart stops the process cleanly and starts it again.
func (p *process) restart() {
	p.t.Helper()
	p.stop()
	p.start()
}

// stop sends SIGTERM and checks that the process exits with code 0.
func (p *process) stop() {
	p.t.Helper()
	p.signal(syscall.SIGTERM)
	polltest.AwaitWithin(p.t, toolLimit, p.name+" to end", func() bool { return !p.runs() })
	if err := p.cmd.Wait(); err != nil {
		p.t.Errorf("%s ended with %v\n%s", p.name, err, integration.Tail(p.log))
	}
}

// signal sends a signal. SIGSTOP pauses the process, with its connections open, until SIGCONT.
func (p *process) signal(s os.Signal) {
	p.t.Helper()
	if err := p.cmd.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
		p.t.Errorf("%v to %s: %v", s, p.name, err)
	}
}
