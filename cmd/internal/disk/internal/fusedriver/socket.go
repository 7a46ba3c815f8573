package fusedriver

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// socketPattern matches the socket through which nbdfuse connects to qemu-nbd.
const socketPattern = "/tmp/libnbd*/sock"

// removeSocket removes the socket of the disk's qemu-nbd, and its directory. nbdfuse connects to that socket only once,
// and would leave it behind when it is killed.
func (d Device) removeSocket() {
	servers, _ := d.programs("qemu-nbd") // a failure costs only an empty directory
	for _, server := range servers {
		process := fmt.Sprint("/proc/", server.Pid)
		server.Release()

		path := activationSocket(process)
		if isTemporary, _ := filepath.Match(socketPattern, path); isTemporary {
			os.Remove(process + "/root" + path) // the process may have another /tmp
			os.Remove(process + "/root" + filepath.Dir(path))
		}
	}
}

// activationSocket returns the path of the socket that a process has got through socket activation, or "".
func activationSocket(process string) string {
	const inodeColumn, pathColumn = 6, 7

	// Both are empty if the process has exited.
	socket, _ := os.Readlink(process + "/fd/3")
	table, _ := os.ReadFile(process + "/net/unix")
	for line := range strings.Lines(string(table)) {
		columns := strings.Fields(line)
		if len(columns) > pathColumn && socket == "socket:["+columns[inodeColumn]+"]" {
			return columns[pathColumn]
		}
	}
	return ""
}
