package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration"
)

// cluster is a running localsnap.
type cluster interface {
	Client() *client.Client
	SocketURI(export string) string
	Kill()
	pids() []int
}

// dev is a single-process cluster.
type dev struct{ *integration.Cluster }

func startDev(ctx context.Context, binary, dir string) (cluster, error) {
	c, err := integration.Start(ctx, binary, dir)
	return dev{c}, err
}

func (d dev) pids() []int { return []int{d.Pid()} }

// multiProcess is a cluster with one process per role.
type multiProcess struct {
	dir       string
	servers   []string
	processes []*exec.Cmd
}

func startMultiProcess(ctx context.Context, binary, dir string) (cluster, error) {
	port, err := integration.FreePorts()
	if err != nil {
		return nil, err
	}
	a := &multiProcess{dir: dir}
	var members []string
	for i := range copies {
		a.servers = append(a.servers, fmt.Sprint("127.0.0.1:", port+i))
		members = append(members, fmt.Sprintf("s%d=%s", i, a.servers[i]))
	}
	servers := "--servers=" + strings.Join(a.servers, ",")
	roles := map[string][]string{"gateway": {"gateway", servers, fmt.Sprint("--nbd-port=", port+40)}}
	for i := range copies {
		roles[fmt.Sprint("s", i)] = []string{"server", fmt.Sprint("--id=s", i), "--server=" + strings.Join(members, ",")}
		roles[fmt.Sprint("c", i)] = []string{"chunkserver", servers, fmt.Sprint("--listen=127.0.0.1:", port+30+i), fmt.Sprint("--host=m", i)}
	}
	for name, args := range roles {
		cmd := exec.CommandContext(ctx, binary, append(args, "--data="+filepath.Join(dir, name), "--log-level=error")...)
		cmd.Stderr = os.Stderr
		if err := cmd.Start(); err != nil {
			a.Kill()
			return nil, err
		}
		a.processes = append(a.processes, cmd)
	}
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		out, err := exec.CommandContext(ctx, binary, "volume", "create", servers, "/first", "1G").CombinedOutput()
		if err == nil {
			return a, nil
		}
		if ctx.Err() != nil || time.Now().After(deadline) {
			a.Kill()
			return nil, fmt.Errorf("create the first volume: %w\n%s", err, out)
		}
	}
}

func (a *multiProcess) Client() *client.Client { return client.New(a.servers...) }

func (a *multiProcess) SocketURI(export string) string {
	return fmt.Sprintf("nbd+unix:///%s?socket=%s", export, filepath.Join(a.dir, "gateway", "nbd.sock"))
}

func (a *multiProcess) Kill() {
	for _, cmd := range a.processes {
		cmd.Process.Kill()
		cmd.Wait()
	}
}

func (a *multiProcess) pids() (pids []int) {
	for _, cmd := range a.processes {
		pids = append(pids, cmd.Process.Pid)
	}
	return pids
}
