package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/internal/launch"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	members        = 3
	startTimeout   = 2 * time.Minute
	requestTimeout = 15 * time.Second
)

// processes is a running system. Its members listen on the same ports of different loopback addresses.
type processes struct {
	title   string
	dir     string            // for the logs
	data    [members]string   // the members' directories
	port    int               // the first of its block
	running []*launch.Process // the members come first

	leads  func(ctx context.Context, member int) bool
	leader int
}

// prepare creates the system's directories, and reserves its ports.
func (p *processes) prepare(on *storage) (err error) {
	if p.dir, err = os.MkdirTemp(on.dir, "logs-"); err != nil {
		return err
	}
	for i := range members {
		if p.data[i], err = os.MkdirTemp(on.memberDir(i), ""); err != nil {
			return err
		}
	}
	p.port, err = launch.FreePorts()
	return err
}

func host(member int) string { return fmt.Sprint("127.0.0.", member+1) }

func (p *processes) address(member, portOffset int) string {
	return fmt.Sprintf("%s:%d", host(member), p.port+portOffset)
}

func (p *processes) dataDir(member int) string { return p.data[member] }

func (p *processes) logFile(process int) string {
	return filepath.Join(p.dir, fmt.Sprint(process, ".log"))
}

func (p *processes) launch(cmd *exec.Cmd) error {
	process, err := p.startProcess(cmd, len(p.running))
	if err == nil {
		p.running = append(p.running, process)
	}
	return err
}

// startProcess starts the process for a position in running.
func (p *processes) startProcess(cmd *exec.Cmd, position int) (*launch.Process, error) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return launch.Start(cmd, p.logFile(position))
}

// execute runs a command to its end. Its error has the command's output.
func execute(cmd *exec.Cmd) error {
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", cmd, err, out)
	}
	return nil
}

// stop kills the processes.
func (p *processes) stop() {
	for _, process := range p.running {
		process.Kill()
	}
}

// await repeats each step of a start until it succeeds.
func (p *processes) await(ctx context.Context, steps ...operation) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for _, step := range steps {
		var failure error
		err := sleep.Until(ctx, 100*time.Millisecond, func() (bool, error) {
			failure = step(ctx)
			return failure == nil, p.checkRunning()
		})
		if err != nil {
			return errors.Join(err, failure)
		}
	}
	return nil
}

func (p *processes) checkRunning() error {
	for i, process := range p.running {
		if !process.Running() {
			return fmt.Errorf("process %d has ended: %v\n%s", process.Pid(), process.Wait(), integration.Tail(p.logFile(i)))
		}
	}
	return nil
}

func (p *processes) findLeader(ctx context.Context) error {
	for i := range members {
		if p.leads(ctx, i) {
			p.leader = i
			return nil
		}
	}
	return errors.New("no member is the leader")
}

func (p *processes) checkLeader(ctx context.Context) error {
	if !p.leads(ctx, p.leader) {
		return errors.New("the leader has changed: repeat the run on an idle machine")
	}
	return nil
}

// cpuTime returns the user and system time that the members have used.
func (p *processes) cpuTime() (total time.Duration, err error) {
	for _, process := range p.running[:members] {
		used, err := process.CPUTime()
		if err != nil {
			return 0, err
		}
		total += used
	}
	return total, nil
}

// awaitIdle returns cpuTime once the members use less than a third of a core. Work that they have put off,
// such as purges, then counts as their own, and does not slow the next system.
func (p *processes) awaitIdle(ctx context.Context) (time.Duration, error) {
	const period = 100 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for previous := -period; ; {
		used, err := p.cpuTime()
		if err != nil || used-previous < period/3 {
			return used, err
		}
		previous = used
		if err := sleep.For(ctx, period); err != nil {
			return 0, fmt.Errorf("wait for idle servers: %w", err)
		}
	}
}

// http1 keeps a connection for each client of a load.
var http1 = &http.Client{Timeout: requestTimeout, Transport: &http.Transport{MaxIdleConnsPerHost: 128}}

// get returns the body of a reply with the status 200.
func get(ctx context.Context, client *http.Client, url string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	return send(client, request)
}

// send returns the body of a successful reply.
func send(client *http.Client, request *http.Request) ([]byte, error) {
	reply, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer reply.Body.Close()

	body, err := io.ReadAll(reply.Body)
	if reply.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s: %s", request.URL, reply.Status, body)
	}
	return body, err
}
