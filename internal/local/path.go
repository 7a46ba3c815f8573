package local

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"syscall"
)

// MaxPath is the longest path, in bytes, that a socket can have on Linux.
const MaxPath = 107

// ListenAt listens on a Unix socket with mode 0600. It replaces a stale socket that a killed
// process left behind.
func ListenAt(path string) (net.Listener, error) {
	if len(path) > MaxPath {
		return nil, fmt.Errorf("socket path %s is longer than %d bytes: choose a shorter one", path, MaxPath)
	}
	if conn, err := net.Dial("unix", path); err == nil {
		conn.Close()
		return nil, fmt.Errorf("socket %s is in use: stop the process that listens on it, or choose another path", path)
	}
	return Replace(path)
}

// Replace listens on a Unix socket with mode 0600, removing an existing socket at path but no other
// kind of file. The caller must know that the old socket is unused.
func Replace(path string) (net.Listener, error) {
	if info, err := os.Lstat(path); err == nil && info.Mode().Type() == fs.ModeSocket {
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("remove a stale socket: %w", err)
		}
	}
	config := net.ListenConfig{Control: ownerOnly}
	return config.Listen(context.Background(), "unix", path)
}

// ownerOnly gives a Unix socket the mode 0600 before it is bound, so that there
// is no moment at which others can connect.
func ownerOnly(_, _ string, c syscall.RawConn) error {
	var err error
	return errors.Join(c.Control(func(fd uintptr) { err = syscall.Fchmod(int(fd), 0o600) }), err)
}
