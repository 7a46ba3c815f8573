// Package local connects processes on the same machine through Unix sockets instead of TCP, which
// saves both ends a fifth of the cost of a small request.
//
// A process that listens on a TCP address also listens on a socket in the abstract namespace that
// is named after the address. Such a socket has no file and, like a TCP address, belongs to a
// network namespace. Nothing needs configuring: a dialer tries the socket first. Sockets for users
// and other programs are files (path.go).
//
// Invariant: the shortcut never reaches a peer that TCP could not have reached. Any local user can
// bind an abstract name, even that of a remote address, so a dialer trusts only listeners that run
// as its own user or as root.
package local

import (
	"cmp"
	"context"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/hosts"
)

// socket returns the abstract socket name for a TCP address.
func socket(address string) string { return "@localsnap/" + address }

// Listen listens on the abstract socket for address. It fails if the name is too long for a socket;
// local dialers then fall back to TCP.
func Listen(address string) (net.Listener, error) { return net.Listen("unix", socket(address)) }

// Dial connects to address through its abstract socket if a trusted process listens there, and
// otherwise through TCP.
func Dial(ctx context.Context, address string) (net.Conn, error) {
	var d net.Dialer
	if conn, err := d.DialContext(ctx, "unix", socket(address)); err == nil {
		if trusted(conn.(*net.UnixConn)) {
			return conn, nil
		}
		conn.Close()
	}
	return hosts.Dial(ctx, &d, address)
}

// trusted reports whether the listener runs as root or as this process's user.
func trusted(conn *net.UnixConn) bool {
	user, err := UserOf(conn)
	return err == nil && (user == 0 || int(user) == os.Geteuid())
}

// UserOf returns the user ID of the peer process.
func UserOf(conn *net.UnixConn) (uint32, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, err
	}
	var peer *unix.Ucred
	failed := raw.Control(func(fd uintptr) {
		peer, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	if err := cmp.Or(failed, err); err != nil {
		return 0, err
	}
	return peer.Uid, nil
}
