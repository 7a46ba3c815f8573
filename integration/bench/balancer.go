package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/disk"
	"github.com/localsnap/localsnap/internal/launch"
)

// In the setup "balancer", fio and HAProxy run on a further machine. HAProxy ends the client's TLS, and connects to the
// first node. One path is that of localsnap attach: a disk's relay, a WebSocket and HAProxy in HTTP mode. Its baseline
// is NBD through a plain TLS relay (tlsrelay.go), HAProxy in TCP mode and the node's gateway.

const (
	// remoteVolume is the volume of the disk's relay. The baseline uses plainVolume.
	remoteVolume = "/bench-remote"

	httpFront = "127.0.0.1:443"
	tcpFront  = "127.0.0.1:10809"
)

// balancerConfig has the buffer size of deploy/haproxy.cfg. Its argument is the first node's address.
const balancerConfig = `global
    maxconn 100
    tune.bufsize 49152
defaults
    timeout connect 5s
    timeout client 1h
    timeout server 1h
listen http
    mode http
    bind ` + httpFront + ` ssl crt api.pem
    server node %[1]s:5555
listen tcp
    mode tcp
    bind ` + tcpFront + ` ssl crt api.pem
    server node %[1]s:10809
`

// A frontDoor is one path through the balancer.
type frontDoor struct {
	*cluster
	uri   string
	close func()
}

// supports omits the jobs that need a second connection or another volume.
func (frontDoor) supports(j job) bool { return j.beside == "" && j.volume == nil }

func (d frontDoor) options() []string { return []string{"--ioengine=nbd", "--uri=" + d.uri} }

func (d frontDoor) open(context.Context, job) ([]string, error) { return d.options(), nil }

func (d frontDoor) stop() { d.close() }

// startBalanced starts a cluster, and returns the two paths to it.
func (b *bench) startBalanced(ctx context.Context, s setup) (_ []system, err error) {
	t, err := b.startLocalsnap(ctx, s, b.binary)
	if t == nil {
		return nil, err
	}
	l := t.(*localsnap)
	ours := frontDoor{cluster: l.cluster, close: l.detach}
	baseline := frontDoor{cluster: l.cluster, close: l.stop, uri: socketURI(filepath.Join(l.dir, tlsRelaySocket), plainVolume)}

	if err == nil {
		err = l.startBalancer(ctx)
	}
	if err == nil {
		ours.uri, err = l.attach(ctx)
	}
	if err == nil {
		err = fill(ctx, l.size, ours.options())
	}
	return []system{{"WebSocket", ours}, {"TLS relay", baseline}}, err
}

// outside returns a command that runs on the further machine, in the cluster's directory.
func (c *cluster) outside(ctx context.Context, args ...string) *exec.Cmd {
	enter := []string{"--net=/run/netns/" + c.network.namespace(c.network.machines-1)}
	cmd := exec.CommandContext(ctx, "nsenter", slices.Concat(enter, args)...)
	cmd.Dir, cmd.Stderr = c.dir, os.Stderr
	cmd.Env = []string{
		"PATH=/usr/sbin:" + os.Getenv("PATH"), "SSL_CERT_FILE=ca/ca-cert.pem",
		"LOCALSNAP_SERVERS=https://" + httpFront, "LOCALSNAP_TOKEN_FILE=token", "LOCALSNAP_DISKS=disks",
	}
	return cmd
}

// startBalancer starts HAProxy and the plain relay, and creates a token.
func (c *cluster) startBalancer(ctx context.Context) error {
	const script = `umask 077
"$1" cert ca --out ca
"$1" cert node api --ca ca --role balancer --host 127.0.0.1 --out api
cat api/server-cert.pem api/server-key.pem >api.pem
LOCALSNAP_TOKEN_FILE= "$1" token create ` + user + ` --data --socket "$2" >token
echo "$3" >haproxy.cfg`
	prepare := c.outside(ctx, "sh", "-ec", script, "sh", c.binary, c.adminSocket(), fmt.Sprintf(balancerConfig, address(0)))
	prepare.Stderr = nil
	if out, err := prepare.CombinedOutput(); err != nil {
		return fmt.Errorf("prepare the balancer: %w\n%s", err, out)
	}

	self, err := os.Executable()
	if err != nil {
		return err
	}
	for _, args := range [][]string{{"haproxy", "-db", "-f", "haproxy.cfg"}, {self, tlsRelayArgument}} {
		cmd := c.outside(context.WithoutCancel(ctx), args...) // detach needs HAProxy after an interrupt
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		process, err := launch.Start(cmd, "")
		if err != nil {
			return err
		}
		c.processes = append(c.processes, process)
	}
	return nil
}

// attach creates a disk, and returns the URI of its relay. An idle FUSE disk does not reconnect, so fio can take its place.
func (l *localsnap) attach(ctx context.Context) (uri string, err error) {
	if err := l.create(ctx, remoteVolume); err != nil {
		return "", err
	}
	if err := l.outside(ctx, l.binary, "attach", "--fuse", remoteVolume).Run(); err != nil {
		return "", fmt.Errorf("attach: %w", err)
	}
	_ = execute(ctx, "udevadm", "settle") // udev reads a new disk, if the machine has it

	machine := disk.Machine{Dir: filepath.Join(l.dir, "disks")}
	d, err := machine.Disk(disk.NameOf(remoteVolume))
	if err == nil && d.Remote == nil {
		err = errors.New("the disk has no relay")
	}
	return socketURI(d.Gateway, client.Reservation{UUID: d.Reservation}.Export()), err
}

func (l *localsnap) detach() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	_ = l.outside(ctx, l.binary, "detach", "--force", "--user="+user, remoteVolume).Run() // it prints its own error
}
