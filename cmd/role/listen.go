package role

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/user"
	"strconv"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/internal/hosts"
	"github.com/localsnap/localsnap/internal/local"
)

// InUseError reports that another process listens at an address.
type InUseError struct{ At address.HostPort }

func (e *InUseError) Error() string {
	return fmt.Sprintf("port %d of %s is in use: stop the process that listens on it, or choose another", e.At.Port, e.At.Host)
}

// releaseWait is how long listen waits for a port that is in use.
const releaseWait = time.Second

// listen listens on TCP. A port can stay in use for a moment after this process has closed it, because a
// child that another goroutine is starting shares all sockets until it has executed its program.
func listen(at address.HostPort) (net.Listener, error) {
	deadline := time.Now().Add(releaseWait)
	for {
		l, err := tryListen(at)
		busy := errors.As(err, new(*InUseError))
		if !busy || time.Now().After(deadline) {
			return l, err
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// tryListen is like listen, but does not wait.
func tryListen(at address.HostPort) (net.Listener, error) {
	l, err := hosts.Listen(at.String())
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, &InUseError{at}
	}
	return l, err
}

// checkHost returns an error if this machine cannot listen on the host that a node's flag names.
func (s sockets) checkHost(flag, host string) error {
	if host == "" {
		return nil
	}
	l, err := s.listen(address.HostPort{Host: host})
	if err != nil {
		return fmt.Errorf("this machine cannot listen on %s: correct %s in the node's flags, which /etc/localsnap/node.conf stores: %w", host, flag, err)
	}
	return l.Close()
}

// warnOfLoopback logs if other machines cannot reach a listener for at, because of how its name resolves.
func warnOfLoopback(log *slog.Logger, at address.HostPort, l net.Listener) {
	if err := at.CheckResolved(l.Addr()); err != nil {
		log.Warn("other machines cannot reach this role", "err", err)
	}
}

// bindAddress returns the address to listen on in order to be reached at the given one.
func bindAddress(at address.HostPort, allAddresses bool) address.HostPort {
	if allAddresses {
		at.Host = "::" // includes IPv4, also without IPv6 support
	}
	return at
}

// listenForPeers listens for gateways and other chunkservers. Local peers use a Unix socket,
// which is opened and closed before the TCP port. So once a chunkserver has the port, its
// predecessor no longer has the socket.
func (s sockets) listenForPeers(at address.HostPort, allAddresses bool, id *identity.Identity, log *slog.Logger) (listeners []net.Listener, err error) {
	near, failed := local.Listen(at.String())
	far, err := s.listenOnPaths(bindAddress(at, allAddresses))
	if err != nil {
		if failed == nil {
			near.Close()
		}
		return nil, err
	}
	warnOfLoopback(log, at, far)
	if failed != nil { // the previous chunkserver may have closed the socket while this one waited for the port
		near, failed = local.Listen(at.String())
	}
	if failed != nil {
		log.Warn("cannot listen on the local socket; local peers will use TCP, which is slower", "err", failed)
	} else {
		listeners = append(listeners, id.Listen(near, identity.Chunkserver, identity.Gateway, identity.Server))
	}
	return append(listeners, id.Listen(far, identity.Chunkserver, identity.Gateway, identity.Server)), nil
}

// shareSocket lets the members of a group, given by name or ID, connect to a Unix socket.
func shareSocket(path, group string) error {
	gid, err := strconv.Atoi(group)
	if err != nil {
		found, err := user.LookupGroup(group)
		if err != nil {
			return fmt.Errorf("socket %s: %w", path, err)
		}
		if gid, err = strconv.Atoi(found.Gid); err != nil {
			return fmt.Errorf("socket %s: ID of group %s: %w", path, group, err)
		}
	}
	if gid < 0 { // chown would keep the current group
		return fmt.Errorf("socket %s: invalid group ID %d", path, gid)
	}
	if err := os.Chown(path, -1, gid); err != nil {
		return fmt.Errorf("%w; the gateway must be a member of group %s (SupplementaryGroups in its systemd unit)", err, group)
	}
	return os.Chmod(path, 0o660)
}

// hangUp closes all non-nil listeners. Closing one again is harmless.
func hangUp(listeners ...net.Listener) {
	for _, l := range listeners {
		if l != nil {
			l.Close()
		}
	}
}
