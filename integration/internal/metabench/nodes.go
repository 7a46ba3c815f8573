package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/integration"
)

// user owns all volumes.
const user = "bench"

// nodes is a cluster of three nodes with all roles, behind HAProxy.
type nodes struct {
	processes
	binary    string
	flags     []string    // for the first start of each node
	sendsKeys bool        // each request has a random idempotency key
	secure    bool        // the nodes and the balancer use TLS, and each request has a token
	writer    *nbd.Remote // keeps the origin open, as a database would
	folders   chan string // the directories that no client of the mixed load is using

	scheme, token string
	http          *http.Client
}

// A route is the way by which the clients of a load reach a cluster.
type route struct {
	*nodes
	balanced bool // through HAProxy, and not straight to the leader
}

func (r route) target() string {
	if r.balanced {
		return r.balancer()
	}
	return r.address(r.leader, 0)
}

func memberName(member int) string { return fmt.Sprint("m", member+1) }

// start runs the nodes and their balancer, and fills the origin.
func (n *nodes) start(ctx context.Context, s *settings, on *storage, binary string) error {
	if err := n.startMembers(ctx, on, binary); err != nil {
		return err
	}

	if err := n.launchBalancer(s.balancerConfig); err != nil {
		return err
	}
	if err := n.await(ctx, n.openOrigin, n.findLeader, n.makeFolders); err != nil {
		return err
	}
	return n.fillOrigin(ctx)
}

// startMembers runs only the nodes, and waits until all have joined.
func (n *nodes) startMembers(ctx context.Context, on *storage, binary string) error {
	if err := n.prepare(on); err != nil {
		return err
	}
	n.binary, n.scheme, n.http = binary, "http://", http1
	if n.secure {
		if err := n.certify(); err != nil {
			return err
		}
	}
	n.leads = func(ctx context.Context, member int) bool {
		_, err := get(ctx, n.http, n.scheme+n.address(member, 0)+"/leader")
		return err == nil
	}

	for i := range members {
		if err := n.launch(n.nodeCommand(i, n.flags...)); err != nil {
			return err
		}
	}
	if n.secure {
		return n.await(ctx, n.createToken, n.checkComplete)
	}
	return n.await(ctx, n.checkComplete)
}

// nodeCommand returns the command that runs a member. It has all roles, unless a flag selects some.
func (n *nodes) nodeCommand(i int, flags ...string) *exec.Cmd {
	args := []string{
		"node", "--data=" + n.dataDir(i), "--id=" + memberName(i), "--host=" + memberName(i),
		fmt.Sprint("--bootstrap=", i == 0), "--servers=" + n.address(0, 0),
		"--address=" + host(i), fmt.Sprint("--port=", n.port), "--nbd-host=" + host(i), fmt.Sprint("--nbd-port=", n.port+9),
		"--cache-size=32M",
	}
	if n.secure {
		args = append(args, "--tls="+n.identityDir(i))
	}
	return exec.Command(n.binary, append(args, flags...)...)
}

func (n *nodes) stop() {
	if n.writer != nil {
		n.writer.Close(true)
	}
	n.processes.stop()
}

// checkComplete returns an error until all servers vote, and all drives have replicas.
func (n *nodes) checkComplete(ctx context.Context) error {
	api := client.New(n.scheme + n.address(0, 0))
	api.HTTP, api.Token = n.http, n.token
	servers, err := api.ListServers(ctx, client.ListServersRequest{})
	if err != nil {
		return err
	}
	drives, err := api.ListChunkservers(ctx, client.ListChunkserversRequest{})
	if err != nil {
		return err
	}

	inUse := 0
	for _, drive := range drives.Chunkservers {
		if drive.Copysets > 0 {
			inUse++
		}
	}
	if servers.MayFail == 0 || inUse < members {
		return errors.New("a node has not joined")
	}
	return nil
}

func (n *nodes) balancer() string { return n.address(members, 0) }

func (n *nodes) launchBalancer(config string) error {
	haproxy, err := integration.LookPath("haproxy")
	if err != nil {
		return err
	}
	cmd := exec.Command(haproxy, "-db", "-f", config)
	cmd.Env = append(os.Environ(), "LOCALSNAP_BIND="+n.balancer())
	for i := range members {
		cmd.Env = append(cmd.Env, fmt.Sprintf("LOCALSNAP_SERVER_%d=%s", i+1, n.address(i, 0)))
	}
	if n.secure {
		cmd.Env = append(cmd.Env, "LOCALSNAP_CA="+n.authorityFile(), "LOCALSNAP_CERTIFICATE="+n.balancerCertificate())
	}
	return n.launch(cmd)
}

// read describes one volume.
func (r route) read(ctx context.Context) error {
	return r.callAPI(ctx, r.target(), "ListFile&File="+origin)
}

// write creates a volume.
func (r route) write(ctx context.Context) error {
	return r.callAPI(ctx, r.target(), fmt.Sprint("CreateFile&Size=1&File=/v", serial.Add(1)))
}

// callAPI sends an action with its parameters. Like the client of etcd, it does not decode the reply.
func (n *nodes) callAPI(ctx context.Context, address, action string) error {
	_, err := n.queryAPI(ctx, address, action)
	return err
}

// queryAPI is like callAPI, and returns the reply.
func (n *nodes) queryAPI(ctx context.Context, address, action string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, n.scheme+address+"/SnapshotCloneService?Version=1.5&User="+user+"&Action="+action, nil)
	if err != nil {
		return nil, err
	}
	if n.sendsKeys {
		request.Header.Set("Idempotency-Key", uuid.NewString())
	}
	if n.token != "" {
		request.Header.Set("Authorization", "Bearer "+n.token)
	}
	return send(n.http, request)
}

// command returns a command of localsnap that acts as root at the given servers, and ignores the caller's settings.
func (n *nodes) command(ctx context.Context, servers string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, n.binary, args...)
	cmd.Env = []string{"HOME=" + n.dir, "LOCALSNAP_USER=root", "LOCALSNAP_SERVERS=" + servers}
	return cmd
}

// purgesAreDone reports whether the leader has no purge left to do.
func (n *nodes) purgesAreDone(ctx context.Context) (bool, error) {
	metrics, err := get(ctx, http1, "http://"+n.address(n.leader, 0)+"/metrics")
	return bytes.Contains(metrics, []byte(`localsnap_job_volumes{kind="purge"} 0`+"\n")), err
}

func (n *nodes) adminSocket(member int) string {
	return filepath.Join(n.dataDir(member), "server", "admin.sock")
}

// saveProfile writes a member's CPU profile of the next seconds to a file.
func (n *nodes) saveProfile(ctx context.Context, member, seconds int, path string) error {
	admin := &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", n.adminSocket(member))
	}}}
	defer admin.CloseIdleConnections()

	profile, err := get(ctx, admin, fmt.Sprint("http://localhost/debug/pprof/profile?seconds=", seconds))
	if err != nil {
		return err
	}
	return os.WriteFile(path, profile, 0o644)
}
