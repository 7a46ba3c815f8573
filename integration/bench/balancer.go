package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/api/client"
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

// startBalanced starts a cluster for each binary. It returns the two paths to the first cluster, and then the
// WebSocket of each baseline.
func (b *bench) startBalanced(ctx context.Context, s setup) ([]system, error) {
	ours, err := b.startFrontDoor(ctx, s, b.binary)
	if ours.cluster == nil {
		return nil, err
	}
	relayed := frontDoor{cluster: ours.cluster, close: func() {}, uri: socketURI(filepath.Join(ours.dir, tlsRelaySocket), plainVolume)}
	systems := []system{{"WebSocket", ours}, {"TLS relay", relayed}}
	if err != nil {
		return systems, err
	}

	for _, binary := range b.baselines {
		theirs, err := b.startFrontDoor(ctx, s, binary)
		if theirs.cluster != nil {
			systems = append(systems, system{filepath.Base(binary), theirs})
		}
		if err != nil {
			return systems, err
		}
	}

	self, err := os.Executable()
	if err != nil {
		return systems, err
	}
	return systems, ours.startOutside(ctx, self, tlsRelayArgument)
}

// startFrontDoor starts a cluster, and returns the path through a disk's relay. If that has a cluster, the caller must
// stop it, even after an error.
func (b *bench) startFrontDoor(ctx context.Context, s setup, binary string) (frontDoor, error) {
	t, err := b.startLocalsnap(ctx, s, binary)
	if t == nil {
		return frontDoor{}, err
	}
	l := t.(*localsnap)
	door := frontDoor{cluster: l.cluster, close: func() {
		l.detach()
		l.stop()
	}}

	if err == nil {
		err = l.startHAProxy(ctx, "127.0.0.1", fmt.Sprintf(balancerConfig, address(0)))
	}
	if err == nil {
		door.uri, err = l.attach(ctx)
	}
	if err == nil {
		err = fill(ctx, l.size, door.options())
	}
	return door, err
}

// outsideNamespace returns the network namespace of the further machine.
func (c *cluster) outsideNamespace() string { return c.network.namespace(c.network.machines - 1) }

// outside returns a command that runs on the further machine, in the cluster's directory.
func (c *cluster) outside(ctx context.Context, args ...string) *exec.Cmd {
	enter := []string{"--net=/run/netns/" + c.outsideNamespace()}
	cmd := exec.CommandContext(ctx, "nsenter", slices.Concat(enter, args)...)
	cmd.Dir, cmd.Stderr = c.dir, os.Stderr
	cmd.Env = []string{
		"PATH=/usr/sbin:" + os.Getenv("PATH"), "SSL_CERT_FILE=ca/ca-cert.pem",
		"LOCALSNAP_SERVERS=https://" + httpFront, "LOCALSNAP_TOKEN_FILE=token", "LOCALSNAP_DISKS=disks",
	}
	return cmd
}

// startHAProxy starts HAProxy with a certificate for host, and creates a token.
func (c *cluster) startHAProxy(ctx context.Context, host, config string) error {
	const script = `umask 077
[ -d ca ] || "$1" cert ca --out ca
[ -d api ] || "$1" cert node api --ca ca --role balancer --host "$3" --out api
cat api/server-cert.pem api/server-key.pem >api.pem
[ -s token ] || LOCALSNAP_TOKEN_FILE= "$1" token create ` + user + ` --data --socket "$2" >token
echo "$4" >haproxy.cfg`
	prepare := c.outside(ctx, "sh", "-ec", script, "sh", c.binary, c.adminSocket(), host, config)
	prepare.Stderr = nil
	if err := finish(prepare); err != nil {
		return fmt.Errorf("prepare the balancer: %w", err)
	}
	return c.startOutside(ctx, "haproxy", "-db", "-f", "haproxy.cfg")
}

// startOutside starts a server on the further machine, which runs until the cluster stops.
func (c *cluster) startOutside(ctx context.Context, args ...string) error {
	cmd := c.outside(context.WithoutCancel(ctx), args...) // detach needs HAProxy after an interrupt
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	process, err := launch.Start(cmd, "")
	if err == nil {
		c.processes = append(c.processes, process)
	}
	return err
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

	return relayURI(filepath.Join(l.dir, "disks"))
}

// relayURI returns the URI of the relay of the only disk whose record is in dir.
func relayURI(dir string) (string, error) {
	records, _ := filepath.Glob(filepath.Join(dir, "*", "disk.json")) // the pattern is valid
	if len(records) != 1 {
		return "", fmt.Errorf("%s has the records of %d disks, want 1", dir, len(records))
	}
	content, err := os.ReadFile(records[0])
	if err != nil {
		return "", err
	}

	var disk struct {
		Gateway, Reservation string
		Remote               *struct{}
	}
	if err := json.Unmarshal(content, &disk); err != nil {
		return "", fmt.Errorf("%s: %w", records[0], err)
	}
	if disk.Remote == nil {
		return "", errors.New("the disk has no relay")
	}
	return socketURI(disk.Gateway, client.Reservation{UUID: disk.Reservation}.Export()), nil
}

func (l *localsnap) detach() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	_ = l.outside(ctx, l.binary, "detach", "--force", "--user="+user, remoteVolume).Run() // it prints its own error
}
