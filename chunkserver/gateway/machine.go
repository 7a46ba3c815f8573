package gateway

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/hangup"
	"github.com/localsnap/localsnap/internal/sleep"
)

// The cluster admits one gateway as a volume's writer, but a gateway serves many machines. Two of them would each cache
// the volume's content, and corrupt it. NBD does not say whether a client will write, so only one machine at a time can
// open a writable volume. Disks do not need this rule, because their reservations order the connections (disk.go).

const (
	// departureTime is how long a second machine waits before it is refused. The first may have just disconnected.
	departureTime = closeTimeout
	departurePoll = 20 * time.Millisecond

	// defaultDeadAfter is how long a machine may leave the gateway's packets unanswered before it loses its volume.
	defaultDeadAfter = 25 * time.Second
	// probePeriod is the period of the keepalive probes to an idle machine, and of the checks of its answers.
	probePeriod = time.Second
)

// thisMachine stands for all addresses of the gateway's own machine.
var thisMachine = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// machineOf identifies a client's machine by the source address of its connection. A certificate would not do, because
// a user can copy it to several machines.
func machineOf(conn net.Conn) netip.Addr {
	source, overTCP := conn.RemoteAddr().(*net.TCPAddr)
	if !overTCP {
		return thisMachine
	}

	address := source.AddrPort().Addr().Unmap()
	own, _ := conn.LocalAddr().(*net.TCPAddr)
	if own != nil && own.IP.Equal(source.IP) {
		return thisMachine
	}
	return address
}

// checkMachine returns an error if another machine than that of d can write through the attachment. Gateway.mu must be held.
func (a *attachment) checkMachine(d *Device) error {
	for other := range a.devices { // they are all on one machine, so the first decides
		if other.machine == d.machine || other.ReadOnly() {
			return nil
		}
		return fmt.Errorf("%w: %v is open for writing on the machine %v: disconnect its client, or open a snapshot", wire.ErrOccupied, d.key.name, other.machine)
	}
	return nil
}

// watchMachine closes the connection of a writer whose machine has died, which frees its volume. It returns the
// function that ends the watch and closes d.
func (g *Gateway) watchMachine(d *Device, conn net.Conn) (closeDevice func(done bool) error) {
	socket := hangup.TCPSocket(conn)
	if socket == nil || d.ReadOnly() {
		return d.close
	}

	ctx, stop := context.WithCancel(context.Background())
	var watcher sync.WaitGroup
	watcher.Go(func() {
		if g.awaitDeath(ctx, socket) == nil {
			g.recordLoss(d)
			socket.Close()
		}
	})

	return func(done bool) error {
		stop()
		watcher.Wait()
		return d.close(done)
	}
}

// awaitDeath returns nil once the peer's machine counts as dead. The kernel's TCP_USER_TIMEOUT would also end the
// connection of a live machine whose client is paused, and does not read its replies.
func (g *Gateway) awaitDeath(ctx context.Context, socket *net.TCPConn) error {
	const maxProbes = 127 // the kernel's limit, so that it does not end the connection first
	probes := net.KeepAliveConfig{Enable: true, Idle: probePeriod, Interval: probePeriod, Count: maxProbes}
	if err := socket.SetKeepAliveConfig(probes); err != nil {
		return err
	}

	for hangup.Unanswered(socket) < g.deadAfter {
		if err := sleep.For(ctx, probePeriod); err != nil {
			return err
		}
	}
	return nil
}
