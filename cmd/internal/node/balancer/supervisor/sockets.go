package supervisor

import (
	"errors"
	"fmt"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"
)

// The supervisor creates HAProxy's sockets, so that HAProxy needs no privilege, and a reload loses no connection.
// It avoids package net, which would switch a socket that a running HAProxy shares to blocking mode.

// listenFreely listens at an address that the machine need not have yet.
func listenFreely(at netip.AddrPort) (*os.File, error) {
	socket, err := listen(unix.AF_INET, func(fd int) error {
		return errors.Join(
			unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_FREEBIND, 1),
			unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1),
			unix.Bind(fd, &unix.SockaddrInet4{Addr: at.Addr().As4(), Port: int(at.Port())}))
	})
	if err != nil {
		return nil, fmt.Errorf("listen at %s: %w", at, err)
	}
	return socket, nil
}

// listenPrivately listens at a Unix socket to which only root can connect.
func listenPrivately(path string) (*os.File, error) {
	_ = os.Remove(path) // if that fails, so does the bind
	socket, err := listen(unix.AF_UNIX, func(fd int) error {
		return errors.Join(unix.Bind(fd, &unix.SockaddrUnix{Name: path}), os.Chmod(path, 0o600))
	})
	if err != nil {
		return nil, fmt.Errorf("listen at %s: %w", path, err)
	}
	return socket, nil
}

func listen(family int, bind func(fd int) error) (*os.File, error) {
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}

	if err = bind(fd); err == nil {
		err = unix.Listen(fd, unix.SOMAXCONN)
	}
	if err != nil {
		unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), "listener"), nil
}

// ignoreConnections makes a TCP listener drop each SYN. The client then repeats it, and reaches the next holder.
// A closed listener would refuse the client instead.
func ignoreConnections(listener *os.File) error {
	const flagsOffset, syn = 13, 0x02 // in the TCP header
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: flagsOffset},
		{Code: unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K, K: syn, Jt: 0, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},          // drop
		{Code: unix.BPF_RET | unix.BPF_K, K: ^uint32(0)}, // keep the whole packet
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	return unix.SetsockoptSockFprog(int(listener.Fd()), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &program)
}

// acceptConnections undoes ignoreConnections.
func acceptConnections(listener *os.File) error {
	if err := unix.SetsockoptInt(int(listener.Fd()), unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0); !errors.Is(err, unix.ENOENT) {
		return err
	}
	return nil
}
