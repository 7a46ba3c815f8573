package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/internal/launch"
)

// deployment is a way to run a cluster of three machines.
type deployment struct {
	name     string
	binary   string
	separate bool // a process per role, instead of localsnap node
	tls      bool
}

// firstUser is the user ID of the first machine. Each machine has its own, because processes of one
// user would talk over Unix sockets instead of TCP.
const firstUser = 61000

// cluster is a running deployment. Clients use the first machine.
type cluster struct {
	deployment
	dir       string
	ports     []int // API port of each machine
	processes []*launch.Process
	api       *client.Client
}

// start runs the deployment in a new directory below parent, and waits until all replicas are in sync.
func (d deployment) start(ctx context.Context, parent string) (_ *cluster, err error) {
	c := &cluster{deployment: d}
	if c.dir, err = os.MkdirTemp(parent, ""); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			c.stop()
			err = fmt.Errorf("start %s: %w", d.name, err)
		}
	}()
	c.binary = filepath.Join(c.dir, "localsnap") // other users may not be able to reach the original
	if err := errors.Join(os.Chmod(c.dir, 0o755), execute(ctx, "install", "-m", "755", d.binary, c.binary)); err != nil {
		return nil, err
	}
	for range copies {
		port, err := integration.FreePorts()
		if err != nil {
			return nil, err
		}
		c.ports = append(c.ports, port)
	}
	if c.tls {
		if err := execute(ctx, c.binary, "cert", "ca", "--out", filepath.Join(c.dir, "ca")); err != nil {
			return nil, err
		}
	}
	for i := range copies {
		if err := c.startMachine(ctx, i); err != nil {
			return nil, err
		}
	}
	c.api = client.New("localhost")
	c.api.HTTP = c.admin(0, "server")
	return c, c.await(ctx)
}

func (c *cluster) machine(i int) string { return filepath.Join(c.dir, fmt.Sprint("m", i)) }

// startMachine starts the processes of machine i.
func (c *cluster) startMachine(ctx context.Context, i int) error {
	dir, name, user := c.machine(i), fmt.Sprint("m", i), firstUser+i
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	common := []string{"--log-level=error"}
	if c.tls {
		tls := filepath.Join(dir, "tls")
		common = append(common, "--tls="+tls)
		if err := execute(ctx, c.binary, "cert", "node", name, "--ca", filepath.Join(c.dir, "ca"), "--role=server,chunkserver,gateway", "--host=127.0.0.1", "--out", tls); err != nil {
			return err
		}
	}
	if err := execute(ctx, "chown", "-R", fmt.Sprint(user, ":", user), dir); err != nil {
		return err
	}
	for _, args := range c.commands(i) {
		cmd := exec.CommandContext(ctx, c.binary, append(args, common...)...)
		cmd.Dir, cmd.Stderr = dir, os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(user), Gid: uint32(user)}}
		process, err := launch.Start(cmd, "")
		if err != nil {
			return err
		}
		c.processes = append(c.processes, process)
	}
	return nil
}

// commands returns the command lines of machine i, which run in its directory.
func (c *cluster) commands(i int) [][]string {
	var addresses, members []string
	for j, port := range c.ports {
		addresses = append(addresses, fmt.Sprint("127.0.0.1:", port))
		members = append(members, fmt.Sprintf("m%d=%s", j, addresses[j]))
	}
	port, servers := c.ports[i], "--servers="+strings.Join(addresses, ",")
	id, host, nbd := fmt.Sprint("--id=m", i), fmt.Sprint("--host=m", i), fmt.Sprint("--nbd-port=", port+40)
	if c.separate {
		return [][]string{
			{"server", "--data=server", id, "--server=" + strings.Join(members, ",")},
			{"chunkserver", "--data=chunkserver", servers, host, fmt.Sprint("--listen=127.0.0.1:", port+30)},
			{"gateway", "--data=gateway", servers, nbd},
		}
	}
	return [][]string{{"node", "--data=.", id, "--address=127.0.0.1", fmt.Sprint("--port=", port), servers, host, nbd, fmt.Sprint("--bootstrap=", i == 0)}}
}

// await waits until all servers have joined and all replicas are in sync.
func (c *cluster) await(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	for {
		servers, err := c.api.ListServers(ctx, client.ListServersRequest{})
		if err == nil && servers.MayFail == 0 {
			err = errors.New("a server has not joined")
		}
		if err == nil {
			err = execute(ctx, c.binary, "copyset", "list", "--wait", "--socket="+filepath.Join(c.machine(0), "server", "admin.sock"))
		}
		if err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(250 * time.Millisecond)
	}
}

// admin returns a client for the admin socket of a role of machine i.
func (c *cluster) admin(i int, role string) *http.Client {
	return &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(c.machine(i), role, "admin.sock"))
	}}}
}

// uri returns the NBD URI of an export.
func (c *cluster) uri(export string) string {
	return fmt.Sprintf("nbd+unix:///%s?socket=%s", export, filepath.Join(c.machine(0), "gateway", "nbd.sock"))
}

var checkpointCount = regexp.MustCompile(`(?m)^localsnap_checkpoint_duration_seconds_count (\d+)$`)

// checkpoints returns the number of checkpoints that the first chunkserver has completed.
func (c *cluster) checkpoints() (int, error) {
	admin := c.admin(0, "chunkserver")
	admin.Timeout = time.Minute
	defer admin.CloseIdleConnections()
	response, err := admin.Get("http://admin/metrics")
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	found := checkpointCount.FindSubmatch(text)
	if found == nil {
		return 0, errors.Join(err, errors.New("the chunkserver's metrics have no count of checkpoints"))
	}
	return strconv.Atoi(string(found[1]))
}

func (c *cluster) cpu() (time.Duration, error) {
	var pids []int
	for _, process := range c.processes {
		pids = append(pids, process.Pid())
	}
	return cpuOf(pids...)
}

// stop kills the processes and deletes their data.
func (c *cluster) stop() {
	for _, process := range c.processes {
		process.Kill()
	}
	os.RemoveAll(c.dir)
}

// execute runs a program that must succeed.
func execute(ctx context.Context, program string, args ...string) error {
	if out, err := exec.CommandContext(ctx, program, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w\n%s", program, strings.Join(args, " "), err, out)
	}
	return nil
}

// forEachFile calls do for each regular file below dir, except those that disappear meanwhile.
func forEachFile(dir string, do func(*os.File) error) error {
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			var f *os.File
			if f, err = os.Open(path); err == nil {
				err = errors.Join(do(f), f.Close())
			}
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	})
}
