package nemesis

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/gateway"
	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

const (
	user = "ann"

	apiPort     = "5555"
	controlPort = "5575"
	chunkPort   = "5585"

	// patient exceeds the duration of any working operation, even on a busy machine.
	patient = time.Minute
)

// A fleet is a cluster of processes on a network.
type fleet struct {
	*network
	dir, program                    string
	servers, chunkservers, gateways []*process
	api                             *client.Client
	access                          string // the flag with which commands reach the API, unless that is --servers
	authority                       string // the file that verifies the servers; set by startSecureFleet
	deploy                          string // the directory of an outsider's balancer files; empty for this version's
}

// A layout describes a fleet. It always has three servers.
type layout struct {
	chunkservers, gateways int
	nodes                  bool          // instead, each server is a node with all roles
	neighbours             int           // of the chunkservers, so many are on the machine of the first one, beside it
	small                  bool          // each chunkserver has a small disk of its own
	fileSystem             string        // of the small disks; default ext4
	reconnect              bool          // a story's clients connect again when the gateway is back
	program                string        // that all run at first; empty: the present localsnap
	chunkserverFlags       []string      // added to each chunkserver's command line
	replaceAfter           time.Duration // how long a chunkserver may stay away, if not as long as by default

	prepare func(*process) // optional; called for each server before its first start
}

// startFleet runs a cluster until the test ends. Tests run in parallel, except with -long,
// which enforces the stall limits, and with -scale.
func startFleet(t *testing.T, l layout) *fleet {
	t.Helper()
	if !*long && !*scale {
		t.Parallel()
	}
	f := &fleet{network: newNetwork(t), dir: t.TempDir(), program: cmp.Or(l.program, os.Getenv(binaryVariable))}
	for i := range 3 {
		f.servers = append(f.servers, f.newProcess(fmt.Sprint("server", i+1)))
	}
	var members, addresses []string
	for _, s := range f.servers {
		members = append(members, fmt.Sprintf("--server=%s=%s:%s", s.name, s.address, apiPort))
		addresses = append(addresses, s.address+":"+apiPort)
	}
	for _, s := range f.servers {
		s.args = append([]string{"server", "--insecure", "--id=" + s.name, "--data=" + s.dir}, members...)
		if l.nodes {
			s.args = []string{"node", "--insecure", "--id=" + s.name, "--host=" + s.name, "--data=" + s.dir, "--address=" + s.address,
				"--nbd-socket=" + socket(s), "--servers=" + strings.Join(addresses, ","), fmt.Sprint("--bootstrap=", s == f.servers[0])}
			f.gateways = append(f.gateways, s)
		}
		if l.replaceAfter > 0 {
			s.args = append(s.args, "--replace-after="+l.replaceAfter.String())
		}
		if l.prepare != nil {
			l.prepare(s)
		}
		s.start()
	}
	f.api = client.New(addresses...)
	t.Cleanup(f.api.HTTP.CloseIdleConnections)
	servers := "--servers=" + strings.Join(addresses, ",")
	for i := range l.chunkservers {
		c := f.newProcess(fmt.Sprint("chunkserver", i+1))
		port := chunkPort
		if 0 < i && i <= l.neighbours {
			c.host, port = f.chunkservers[0].host, fmt.Sprint(6000+i)
		}
		if l.small {
			mountSmall(t, c.dir, cmp.Or(l.fileSystem, "ext4"))
			t.Cleanup(c.kill) // before its disk goes
		}
		c.dir = filepath.Join(c.dir, "data")
		if !*long && l.program == "" { // earlier versions begin by themselves
			must(t, integration.BeginSmall(c.dir))
		}
		c.args = []string{"chunkserver", "--insecure", "--data=" + c.dir, "--listen=" + c.address + ":" + port, servers}
		c.args = append(c.args, l.chunkserverFlags...)
		c.start()
		f.chunkservers = append(f.chunkservers, c)
	}
	for i := range l.gateways {
		g := f.newProcess(fmt.Sprint("gateway", i+1))
		g.args = []string{"gateway", "--insecure", "--data=" + g.dir, servers}
		g.start()
		f.gateways = append(f.gateways, g)
	}
	return f
}

// newProcess creates a host for a process. The process is killed when the test ends, and the
// end of its log is printed if the test failed.
func (f *fleet) newProcess(name string) *process {
	f.t.Helper()
	p := &process{
		host: f.newHost(name), t: f.t, program: f.program,
		dir: filepath.Join(f.dir, name), log: filepath.Join(f.dir, name+".log"),
	}
	must(f.t, os.Mkdir(p.dir, 0o755))
	f.t.Cleanup(func() {
		p.kill()
		if log, _ := os.ReadFile(p.log); strings.Contains(string(log), "vetoed a step") {
			f.t.Errorf("the guard of %s has vetoed a step", p.name)
		}
		if f.t.Failed() {
			f.t.Logf("%s:\n%s", p.name, integration.Tail(p.log))
		}
	})
	return p
}

func (f *fleet) processes() (all []*process) {
	return append(append(append(all, f.servers...), f.chunkservers...), f.gateways...)
}

// addresses returns the value of --servers.
func (f *fleet) addresses() string {
	var all []string
	for _, s := range f.servers {
		all = append(all, s.address+":"+apiPort)
	}
	return strings.Join(all, ",")
}

// leader returns the server that leads.
func (f *fleet) leader() (leader *process) {
	f.t.Helper()
	c := http.Client{Timeout: time.Second}
	defer c.CloseIdleConnections()
	polltest.AwaitWithin(f.t, patient, "a leader", func() bool {
		for _, s := range f.servers {
			resp, err := c.Get("http://" + s.address + ":" + apiPort + "/leader")
			if err != nil {
				continue
			}
			resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				leader = s
				return true
			}
		}
		return false
	})
	return leader
}

// format returns the format of the metadata, or 0 if the leader is too old to report it.
func (f *fleet) format() uint64 {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), patient)
	defer cancel()
	who, err := f.api.GetCaller(ctx, client.CallerRequest{})
	if !client.Refused(err, client.BadRequest) {
		must(f.t, err)
	}
	return who.Format
}

// createVolume makes a volume of 1 GiB.
func (f *fleet) createVolume(file string) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), patient)
	defer cancel()
	must(f.t, f.api.CreateFile(ctx, client.CreateFileRequest{User: user, File: file, Size: 1}))
}

func socket(gateway *process) string { return filepath.Join(gateway.dir, "nbd.sock") }

// open opens an export as soon as the gateway does, until the test ends.
func (f *fleet) open(gateway *process, export string) *disk {
	f.t.Helper()
	return f.openAt(socket(gateway), export)
}

func (f *fleet) openAt(socket, export string) (d *disk) {
	f.t.Helper()
	var err error
	defer func() {
		if d == nil {
			f.t.Logf("open %s: %v", export, err)
		}
	}()
	// A gateway that has lost a client's volume rejects that client for its reconnect time. Only that may take longer.
	deadline := time.Now().Add(patient)
	polltest.AwaitWithin(f.t, patient+gateway.DefaultReconnectTime, "the gateway to open "+export, func() bool {
		d, err = openDisk(socket, export)
		if err != nil && time.Now().After(deadline) && !strings.Contains(err.Error(), "may have stale cached data") {
			f.t.Fatalf("waited %v for the gateway to open %s", patient, export)
		}
		return err == nil
	})
	f.t.Cleanup(d.close)
	return d
}

// reconnector runs QEMU between a gateway, at its socket, and clients of an
// export that can't connect again by themselves, as docs/install/machines.md says.
func (f *fleet) reconnector(gateway, export string) (socket string) {
	f.t.Helper()
	f.openAt(gateway, export).close() // it asks only once in the beginning
	program, err := integration.LookPath("qemu-nbd")
	must(f.t, err)
	socket = filepath.Join(f.dir, filepath.Base(export)+".sock")
	cmd := exec.Command(program, "--persistent", "--shared=8", "--socket="+socket, "--export-name="+export, "--image-opts",
		"driver=raw,file.driver=nbd,file.reconnect-delay=60,file.server.type=unix,file.server.path="+gateway+",file.export="+export)
	var said bytes.Buffer
	cmd.Stdout, cmd.Stderr = &said, &said
	must(f.t, cmd.Start())
	f.t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
		if f.t.Failed() {
			f.t.Logf("qemu-nbd: %s", said.Bytes())
		}
	})
	return socket
}

// snapshot takes a snapshot.
func (f *fleet) snapshot(file, name string) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), patient)
	defer cancel()
	if _, err := f.api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: user, File: file, Name: name}); err != nil {
		f.t.Errorf("snapshot %s: %v", name, err)
	}
}

// removeSnapshot deletes a snapshot.
func (f *fleet) removeSnapshot(file, name string) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), patient)
	defer cancel()
	if err := f.api.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: user, File: file, Name: name}); err != nil {
		f.t.Errorf("delete snapshot %s: %v", name, err)
	}
}

// whole waits until all members of all copysets are in sync.
func (f *fleet) whole(limit time.Duration) {
	f.t.Helper()
	polltest.AwaitWithin(f.t, limit, "all replicas to be in sync", f.inSync)
}

// inSync reports whether all members of all copysets are in sync.
func (f *fleet) inSync() bool {
	ctx, cancel := context.WithTimeout(f.t.Context(), patient)
	defer cancel()
	reply, err := f.api.ListCopysets(ctx, client.ListCopysetsRequest{})
	if err != nil || len(reply.Copysets) == 0 {
		return false
	}
	for _, set := range reply.Copysets {
		for _, m := range set.Members {
			if m.State != client.MemberInSync {
				return false
			}
		}
	}
	return true
}

// verify runs copyset verify until all replicas are in sync and identical. No client may be writing.
func (f *fleet) verify() {
	f.t.Helper()
	f.whole(patient)
	var out string
	defer func() { f.t.Log(strings.TrimSpace(out)) }() // also of the one that found something for too long
	polltest.AwaitWithin(f.t, patient, "localsnap copyset verify to find all copies equal", func() bool {
		ctx, cancel := context.WithTimeout(f.t.Context(), patient)
		defer cancel()
		var err error
		out, err = run(ctx, "", os.Getenv(binaryVariable), "copyset", "verify", "--user="+user, cmp.Or(f.access, "--servers="+f.addresses()))
		if err != nil && strings.Contains(out, "DIFFER") {
			f.t.Fatal(err)
		}
		return err == nil
	})
}

// allRun checks that no process has ended by itself.
func (f *fleet) allRun() {
	f.t.Helper()
	for _, p := range f.processes() {
		if !p.runs() {
			f.t.Errorf("%s has ended", p.name)
		}
	}
}
