package overlayprocess

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
)

// At a memory limit of cgroup v1, an allocation waits for the cgroup's pages that are being written back. A process that
// shares such a limit with its job would thus wait for writes that only it can complete, and not even SIGKILL would
// end that. PR_SET_IO_FLUSHER exempts a process, but needs CAP_SYS_RESOURCE. Without it, the process must leave the limit.
// The global reclaim and cgroup v2 do not wait like that.

// noLimit is a lower bound of the value that a cgroup without a limit shows.
const noLimit = 1 << 62

var errSharedLimit = errors.New("its disk would deadlock at the memory limit of its cgroup: use cgroup v2, or grant CAP_SYS_RESOURCE")

// CheckMemoryLimit returns an error if a process that the caller starts could not avoid that deadlock.
func CheckMemoryLimit() error {
	_, err := findRefuge()
	return err
}

// leaveMemoryLimit moves this process to another cgroup, if it could deadlock in its own.
func leaveMemoryLimit() error {
	members, err := findRefuge()
	if members == "" {
		return err
	}
	return os.WriteFile(members, []byte(strconv.Itoa(os.Getpid())), 0)
}

// findRefuge returns the file cgroup.procs of the nearest ancestor without a limit, or "" if this process needs none.
func findRefuge() (members string, err error) {
	_, err = unix.PrctlRetInt(unix.PR_GET_IO_FLUSHER, 0, 0, 0, 0)
	mayBeFlusher := err == nil
	top, dir := ownMemoryCgroup()
	if mayBeFlusher || dir == "" || !hasLimit(dir) {
		return "", nil
	}

	for dir != top && hasLimit(dir) {
		dir = filepath.Dir(dir)
	}
	members = filepath.Join(dir, "cgroup.procs")
	if hasLimit(dir) || unix.Access(members, unix.W_OK) != nil { // as in a container
		return "", errSharedLimit
	}
	return members, nil
}

// ownMemoryCgroup returns the mount point of the memory controller of cgroup v1, and this process's directory in it.
// Both are empty if this process sees no such mount.
func ownMemoryCgroup() (top, dir string) {
	own := textAfter("/proc/self/cgroup", ":memory:")
	mounts, _ := fsmount.OwnTable()

	for _, m := range mounts {
		isController := m.FSType == "cgroup" && fsmount.HasOption(m.VFSOptions, "memory")
		below, err := filepath.Rel(m.Root, own)
		showsOwn := err == nil && filepath.IsLocal(below)
		if isController && showsOwn && fsmount.Reachable(m) {
			return m.Mountpoint, filepath.Join(m.Mountpoint, below)
		}
	}
	return "", ""
}

// hasLimit reports whether a cgroup or one of its ancestors has a limit.
func hasLimit(dir string) bool {
	limit, err := strconv.ParseUint(textAfter(filepath.Join(dir, "memory.stat"), "hierarchical_memory_limit "), 10, 64)
	return err == nil && limit < noLimit
}

// textAfter returns the rest of the first line of a file that has a label, or "".
func textAfter(path, label string) string {
	content, _ := os.ReadFile(path)
	_, rest, _ := strings.Cut(string(content), label)
	line, _, _ := strings.Cut(rest, "\n")
	return line
}
