package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/launch"
)

// setup is a way to run a cluster.
type setup struct {
	name     string
	drives   int  // machines that store data, on one drive each; two get a witness
	gigabit  bool // the links are shaped to 1 GbE
	tls      bool
	separate bool // a process per role, instead of localsnap node
	balancer bool // see balancer.go
	clones   bool // see clones.go
	ci       bool // see ci.go

	// For model drives. Both are empty on the machine's own disk.
	medium     string // hdd or ssd
	fileSystem string

	journal string // the kind of each node's journal device, if it has one
}

var setups = append([]setup{
	{name: "three", drives: 3},
	{name: "three-tls", drives: 3, tls: true},
	{name: "three-1gbe", drives: 3, gigabit: true},
	{name: "three-1gbe-tls", drives: 3, gigabit: true, tls: true},
	{name: "five", drives: 5},
	{name: "five-1gbe", drives: 5, gigabit: true},
	{name: "witness", drives: 2},
	{name: "witness-1gbe", drives: 2, gigabit: true},
	{name: "separate", drives: 3, separate: true},
	{name: "balancer", drives: 3, balancer: true},
	{name: "clones", drives: 3, tls: true, clones: true},
	{name: "ci", drives: 3, tls: true, ci: true},
}, append(modelSetups(), journalSetups()...)...)

// servers is the number of metadata servers. They run on the first machines.
const servers = 3

func (s setup) replicas() int { return min(s.drives, 3) }

// roles returns the roles of machine i.
func (s setup) roles(i int) string {
	switch {
	case i >= s.drives:
		return "server"
	case i >= servers:
		return "chunkserver,gateway"
	}
	return "server,chunkserver,gateway"
}

// cluster is a running setup. Clients other than neighbors use the first machine.
type cluster struct {
	setup
	binary    string
	dir       string
	kept      bool   // dir outlives the run
	cache     string // --cache-size, if any
	models    modelDrives
	shared    []string // the directories that mountJournal has made mount points
	network   network
	processes []*launch.Process
	api       *client.Client
}

// startCluster runs a setup in a new or kept directory, with unshaped links, and waits until it is
// balanced and in sync.
func (b *bench) startCluster(ctx context.Context, s setup, binary string) (_ *cluster, err error) {
	c := &cluster{setup: s, cache: b.cache, models: b.newModelDrives(s)}
	if c.binary, err = filepath.Abs(binary); err != nil {
		return nil, err
	}
	if c.dir, err = os.MkdirTemp(b.dir, ""); err != nil {
		return nil, err
	}
	networkName := "localsnap-bench-" + filepath.Base(c.dir)
	if s.ci && b.keep != "" {
		if err := c.keepIn(b.keep); err != nil {
			return nil, err
		}
	}
	defer func() {
		if err != nil {
			c.stop()
			err = fmt.Errorf("start %s: %w", binary, err)
		}
	}()
	nodes := max(s.drives, servers)
	c.network = network{name: networkName, machines: nodes}
	if s.balancer || s.ci {
		c.network.machines++
	}
	if err := c.network.create(ctx); err != nil {
		return nil, err
	}
	if c.tls && !exists(filepath.Join(c.dir, "ca")) {
		if err := execute(ctx, c.binary, "cert", "ca", "--out", filepath.Join(c.dir, "ca")); err != nil {
			return nil, err
		}
	}
	for i := range nodes {
		if err := c.startMachine(ctx, i); err != nil {
			return nil, err
		}
	}
	c.api = client.New("localhost")
	c.api.HTTP = &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", c.adminSocket())
	}}}
	if err := c.await(ctx); err != nil {
		return nil, err
	}
	return c, c.moveJournals(ctx)
}

// keepIn gives the cluster a directory that an earlier run may have filled.
func (c *cluster) keepIn(dir string) (err error) {
	c.kept = true
	if c.dir, err = filepath.Abs(dir); err != nil {
		return err
	}
	return os.MkdirAll(c.dir, 0o700)
}

func (c *cluster) machine(i int) string { return filepath.Join(c.dir, fmt.Sprint("m", i)) }

func (c *cluster) adminSocket() string { return filepath.Join(c.machine(0), "server", "admin.sock") }

func (c *cluster) modelDrives() *modelDrives { return &c.models }

// startMachine sets up machine i, and boots it.
func (c *cluster) startMachine(ctx context.Context, i int) error {
	dir := c.machine(i)
	if c.kept && exists(dir) {
		return c.boot(ctx, i)
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	if c.tls {
		err := execute(ctx, c.binary, "cert", "node", fmt.Sprint("m", i), "--ca", filepath.Join(c.dir, "ca"),
			"--role="+c.roles(i), "--host="+address(i), "--out", filepath.Join(dir, "tls"))
		if err != nil {
			return err
		}
	}
	if err := c.mountJournal(ctx, i); err != nil {
		return err
	}
	return c.boot(ctx, i)
}

// boot gives machine i a new model drive, if the setup has those, and starts its processes.
func (c *cluster) boot(ctx context.Context, i int) error {
	dir := c.machine(i)
	if err := c.models.mount(ctx, filepath.Join(dir, "chunkserver")); err != nil {
		return err
	}
	security := "--insecure"
	if c.tls {
		security = "--tls=tls"
	}
	for _, args := range c.commands(i) {
		if c.cache != "" && (args[0] == "node" || args[0] == "chunkserver") {
			args = append(args, "--cache-size="+c.cache)
		}
		if c.balancer {
			args = append(args, "--nbd-host="+address(i))
		}
		enter := []string{"netns", "exec", c.network.namespace(i), c.binary}
		cmd := exec.Command("ip", slices.Concat(enter, args, []string{security, "--log-level=error"})...)
		cmd.Dir, cmd.Stderr = dir, os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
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
	for j := range servers {
		addresses = append(addresses, address(j)+":5555")
		members = append(members, fmt.Sprintf("m%d=%s", j, addresses[j]))
	}
	id, host, known := fmt.Sprint("--id=m", i), fmt.Sprint("--host=m", i), "--servers="+strings.Join(addresses, ",")
	if c.separate {
		return [][]string{
			{"server", "--data=server", id, "--server=" + strings.Join(members, ",")},
			{"chunkserver", "--data=chunkserver", known, host, "--listen=" + address(i) + ":5585"},
			{"gateway", "--data=gateway", known},
		}
	}
	return [][]string{{"node", "--data=.", id, "--address=" + address(i), "--role=" + c.roles(i), known, host, fmt.Sprint("--bootstrap=", i == 0)}}
}

// await waits until the cluster is ready.
func (c *cluster) await(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	for {
		err := c.ready(ctx)
		if err == nil || ctx.Err() != nil {
			return err
		}
		for _, process := range c.processes {
			if !process.Running() {
				return fmt.Errorf("process %d has ended: %v", process.Pid(), process.Wait())
			}
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// ready returns nil if all servers have joined, and the replicas are balanced and in sync.
func (c *cluster) ready(ctx context.Context) error {
	members, err := c.api.ListServers(ctx, client.ListServersRequest{})
	if err != nil {
		return err
	}
	if members.MayFail == 0 {
		return errors.New("a server has not joined")
	}
	fleet, err := c.api.ListChunkservers(ctx, client.ListChunkserversRequest{})
	if err != nil {
		return err
	}
	if len(fleet.Chunkservers) < c.drives {
		return errors.New("a chunkserver has not registered")
	}
	socket := "--socket=" + c.adminSocket()
	if c.replicas() < 3 {
		if err := execute(ctx, c.binary, "pool", "set", "default", fmt.Sprint("--replicas=", c.replicas()), socket); err != nil {
			return err
		}
	}
	for _, a := range fleet.Chunkservers {
		for _, b := range fleet.Chunkservers {
			if a.Copysets == 0 || a.Copysets > b.Copysets+2 || a.Primaries > b.Primaries+2 {
				return fmt.Errorf("chunkservers %d and %d are not balanced", a.ID, b.ID)
			}
		}
	}
	return execute(ctx, c.binary, "copyset", "list", "--wait", socket)
}

// uri returns the NBD URI of an export on machine i.
func (c *cluster) uri(i int, export string) string {
	return socketURI(filepath.Join(c.machine(i), "gateway", "nbd.sock"), export)
}

func socketURI(socket, export string) string {
	return fmt.Sprintf("nbd+unix:///%s?socket=%s", export, socket)
}

// traffic returns the bytes sent on all links, and the bytes written to drives divided by the number of
// replicas.
func (c *cluster) traffic(ctx context.Context) (sent, written float64, err error) {
	for _, process := range c.processes {
		bytes, err := writtenBy(process.Pid())
		if err != nil {
			return 0, 0, err
		}
		written += bytes / float64(c.replicas())
	}
	sent, err = c.network.sent(ctx)
	return sent, written, err
}

// stop kills the processes and deletes their network. It also deletes their data, unless that is kept.
func (c *cluster) stop() {
	for _, process := range c.processes {
		process.Kill()
	}
	for _, dir := range c.shared { // the journal devices must be unmounted before they are closed
		points, _ := filepath.Glob(filepath.Join(dir, "journal-*"))
		for _, point := range points {
			syscall.Unmount(point, syscall.MNT_DETACH)
		}
	}
	c.models.close()
	for _, dir := range c.shared {
		syscall.Unmount(dir, syscall.MNT_DETACH)
	}
	c.network.remove()
	if !c.kept {
		os.RemoveAll(c.dir)
	}
}
