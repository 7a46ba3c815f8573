package fsmount

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/loopdevice"
)

// IndirectUsers describes the users that keep a mount busy without a descriptor of one of its files: mounts and loop
// devices on it, and processes that have mapped a file or bound a socket there. It omits those that it cannot examine.
//
// It reads the memory map of each process, which is slow. So call it only to explain an unmount that has failed.
func IndirectUsers(own *mountinfo.Info) (users []string) {
	table, _ := OwnTable()
	for _, m := range table {
		if m.Parent == own.ID {
			users = append(users, fmt.Sprintf("a mount of %s at %s", m.Source, m.Mountpoint))
		}
	}
	for name, backing := range loopdevice.All() {
		if strings.HasPrefix(backing, own.Mountpoint+"/") {
			users = append(users, "the loop device /dev/"+name)
		}
	}

	sockets := socketsOn(own)
	for _, process := range processes() {
		if hasMapped(process, own) || hasSocket(process, sockets) {
			users = append(users, describe(process))
		}
	}
	return users
}

// hasMapped reports whether a process has mapped a file of a mount's file system, such as a library.
func hasMapped(process string, m *mountinfo.Info) bool {
	const deviceColumn = 3
	device := fmt.Sprintf("%02x:%02x", m.Major, m.Minor)

	maps, _ := os.ReadFile(process + "/maps") // empty if the process has exited
	for line := range strings.Lines(string(maps)) {
		if columns := strings.Fields(line); len(columns) > deviceColumn && columns[deviceColumn] == device {
			return true
		}
	}
	return false
}

func hasSocket(process string, sockets map[string]bool) bool {
	files, _ := filepath.Glob(process + "/fd/*") // empty if the process has exited
	return slices.ContainsFunc(files, func(file string) bool {
		target, _ := os.Readlink(file)
		return sockets[target]
	})
}

// A socketQuery is a netlink message with a unix_diag_req; see sock_diag(7).
type socketQuery struct {
	Header unix.NlMsghdr
	Family uint8
	_      [3]byte
	States uint32
	_      uint32
	Show   uint32
	_      [2]uint32
}

// A socketReply is a unix_diag_msg with its first attribute, which is UNIX_DIAG_VFS if the socket has a file.
type socketReply struct {
	_         uint32
	Inode     uint32
	_         [2]uint32
	Attribute unix.NlAttr
	_         uint32
	Device    uint32
}

const (
	showSocketFile      = 2  // UDIAG_SHOW_VFS
	socketFileAttribute = 1  // UNIX_DIAG_VFS
	minorBits           = 20 // of a device number inside the kernel
)

// socketsOn returns the Unix sockets of this network namespace that are bound to files of a mount's file system. They have
// the names that the links in /proc/PID/fd show.
func socketsOn(m *mountinfo.Info) map[string]bool {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return nil
	}
	defer unix.Close(fd)

	query := socketQuery{Family: unix.AF_UNIX, States: ^uint32(0), Show: showSocketFile}
	query.Header = unix.NlMsghdr{Len: uint32(binary.Size(query)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST | unix.NLM_F_DUMP}
	request, _ := binary.Append(nil, binary.NativeEndian, query) // fails only for a type without a fixed size
	if _, err := unix.Write(fd, request); err != nil {
		return nil
	}

	sockets, buffer := make(map[string]bool), make([]byte, 32<<10)
	for {
		n, err := unix.Read(fd, buffer)
		if err != nil { // each read queues the next part of the reply, so EAGAIN is its end
			return sockets
		}

		messages, _ := syscall.ParseNetlinkMessage(buffer[:n])
		for _, message := range messages {
			var reply socketReply
			_, err := binary.Decode(message.Data, binary.NativeEndian, &reply)
			hasFile := err == nil && reply.Attribute.Type == socketFileAttribute
			if hasFile && reply.Device == uint32(m.Major<<minorBits|m.Minor) {
				sockets[fmt.Sprintf("socket:[%d]", reply.Inode)] = true
			}
		}
	}
}
