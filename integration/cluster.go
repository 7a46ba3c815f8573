// Package integration tests localsnap end to end. It starts the binary, calls the HTTP API
// through package client, and reads and writes volumes with third-party NBD clients: nbdcopy,
// qemu-img, qemu-io and fio.
//
// A [Cluster] is one running "localsnap dev". A [Story] takes a volume through its life cycle
// on a Cluster. The demo and the tests run the same Story.
package integration

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/internal/launch"
)

const (
	apiServers = 3
	nbdOffset  = 40 // offset of the NBD port in the block

	startLimit = 2 * time.Minute // allows for the replay of three journals on a busy machine
	stopLimit  = 10 * time.Second
)

// A Cluster is a running "localsnap dev". The caller must end it with Stop or Kill, and may
// then start another on the same directory.
type Cluster struct {
	port    int    // port of the first API server; the other two use the next ports
	log     string // path of the file that receives the process's output
	dir     string
	binary  string // the program that runs the cluster, and so the one for its commands
	process *launch.Process
}

// Start runs binary with its data in dir and returns once the cluster accepts changes.
// Canceling ctx kills the process.
func Start(ctx context.Context, binary, dir string) (*Cluster, error) {
	port, err := launch.FreePorts()
	if err != nil {
		return nil, err
	}
	c := &Cluster{port: port, log: filepath.Join(dir, "dev.log"), dir: filepath.Join(dir, "data"), binary: binary}
	cmd := exec.CommandContext(ctx, binary, "dev", "--data", c.dir,
		"--api-port", strconv.Itoa(port), "--nbd-port", strconv.Itoa(port+nbdOffset))
	// Use a separate process group, so that Ctrl-C reaches only the caller, which stops the
	// cluster.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if c.process, err = launch.Start(cmd, c.log); err != nil {
		return nil, err
	}
	if err := c.ready(ctx); err != nil {
		c.Kill()
		return nil, fmt.Errorf("start: %w\n%s", err, Tail(c.log))
	}
	return c, nil
}

// ready waits until the first server knows a leader.
func (c *Cluster) ready(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	return wait(ctx, "the cluster to become ready", func() (bool, error) {
		if !c.process.Running() {
			return false, fmt.Errorf("the process exited: %v", c.process.Wait())
		}
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("http://127.0.0.1:%d/readyz", c.port), nil)
		if err != nil {
			return false, err
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return false, nil
		}
		resp.Body.Close()
		return resp.StatusCode == http.StatusOK, nil
	})
}

// BeginSmall creates a chunkserver directory with small journal segments, unless dir exists.
// By default a new chunkserver preallocates 128 MiB, which it reads back after a crash.
func BeginSmall(dir string) error {
	if _, err := os.Stat(dir); err == nil {
		return nil
	}
	s, err := store.Open(dir, store.Options{SegmentBytes: 4 << 20, ReserveBytes: 1})
	if err != nil {
		return err
	}
	return s.Close()
}

// Client returns an API client that uses all servers.
func (c *Cluster) Client() *client.Client {
	var servers []string
	for i := range apiServers {
		servers = append(servers, c.Server(i))
	}
	return client.New(servers...)
}

// Server returns the address of API server i.
func (c *Cluster) Server(i int) string { return fmt.Sprintf("127.0.0.1:%d", c.port+i) }

// URI returns the libnbd URI of an export ("/volume" or "/volume@snapshot"). The first slash
// after the address is not part of the export name.
func (c *Cluster) URI(export string) string {
	return fmt.Sprintf("nbd://127.0.0.1:%d/%s", c.port+nbdOffset, export)
}

// Image returns the QEMU image specification of an export. A URI would not work, because QEMU
// strips all leading slashes from its path.
func (c *Cluster) Image(export string) string {
	return nbdImage(export, filepath.Join(c.dir, "nbd.sock"))
}

func nbdImage(export, socket string) string {
	return fmt.Sprintf(`json:{"driver":"raw","file":{"driver":"nbd","export":%q,"server":{"type":"unix","path":%q}}}`, export, socket)
}

// SocketURI is like URI but uses the gateway's Unix socket.
func (c *Cluster) SocketURI(export string) string {
	return fmt.Sprintf("nbd+unix:///%s?socket=%s", export, filepath.Join(c.dir, "nbd.sock"))
}

// Pid returns the ID of the cluster's process.
func (c *Cluster) Pid() int { return c.process.Pid() }

// Stop sends SIGINT and returns how long the process took to exit. It returns an error unless
// the exit was clean.
func (c *Cluster) Stop() (time.Duration, error) {
	began := time.Now()
	if err := c.process.Signal(os.Interrupt); err != nil {
		return 0, fmt.Errorf("stop: %w\n%s", err, Tail(c.log))
	}
	select {
	case <-c.process.Done():
	case <-time.After(stopLimit):
		c.Kill()
		return 0, fmt.Errorf("stop: still running after %v\n%s", stopLimit, Tail(c.log))
	}
	if err := c.process.Wait(); err != nil {
		return 0, fmt.Errorf("stop: %w\n%s", err, Tail(c.log))
	}
	return time.Since(began), nil
}

// Kill sends SIGKILL and waits for the process to exit. It is idempotent and may be called
// after Stop.
func (c *Cluster) Kill() { c.process.Kill() }

func loopback(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }

// Tail returns the last 4 KiB of a log file, for use in error messages.
func Tail(path string) string {
	const most = 4 << 10
	text, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	return string(text[max(0, len(text)-most):])
}
