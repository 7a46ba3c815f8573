package doctor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/internal/quote"
	"golang.org/x/sys/unix"
)

// Thresholds for local roles.
const (
	maxSync    = 50 * time.Millisecond
	leastFiles = 16384
)

// unfit describes, by magic number, the file systems on which synced data may not persist.
var unfit = map[int64]string{
	unix.TMPFS_MAGIC: "tmpfs (memory)", unix.RAMFS_MAGIC: "ramfs (memory)",
	unix.NFS_SUPER_MAGIC: "NFS", unix.OVERLAYFS_SUPER_MAGIC: "overlayfs (a container layer)",
}

func (r *Role) name() string { return fmt.Sprintf("the %s in %s", r.Role, r.Dir) }

func checkRoles(e *Evidence, found *findings) {
	for i := range e.Roles {
		r := &e.Roles[i]
		state, do := "is not running", Start
		if errors.Is(r.Err, context.DeadlineExceeded) {
			state, do = "is not responding", Restart
		}
		switch {
		case errors.Is(r.Err, fs.ErrPermission): // presumably running
			found.add(Note, "no permission to query "+r.name(), "Its file limit, disk and version were not checked.", hand("sudo localsnap doctor"))
		case r.Err != nil && r.Dev != "":
			if i == 0 || e.Roles[i-1].Dev != r.Dev { // one finding for all of its roles
				found.add(Problem, "the dev cluster in "+r.Dev+" "+state, "Its volumes are unavailable.", hand(fmt.Sprintf("localsnap dev --data %s", quote.Argument(r.Dev))))
			}
		case r.Err != nil:
			found.add(Problem, r.name()+" "+state, "Its data directory is on this machine, so it probably should be.", Action{Do: do, Role: r.Role})
		}
		if r.Role == "gateway" {
			checkClients(r, found)
		} else {
			checkDisk(r, found)
		}
	}
}

// devStopped reports whether the server at address appears to belong to a stopped dev cluster.
func (e *Evidence) devStopped(address string) bool {
	host := net.ParseIP(machine(address))
	return host.IsLoopback() && slices.ContainsFunc(e.Roles, func(r Role) bool { return r.Dev != "" && r.Err != nil })
}

// checkClients reports a gateway that has reached its connection limit.
func checkClients(r *Role, found *findings) {
	if r.MaxClients > 0 && r.Clients >= r.MaxClients {
		found.add(Problem, fmt.Sprintf("%s has reached its limit of %d client connections", r.name(), r.Clients), "It rejects new connections.",
			hand("restart it with a larger --nbd-memory: localsnap gateway --help"), hand("move clients to another gateway").or())
	}
}

func checkDisk(r *Role, found *findings) {
	if is, bad := unfit[r.Filesystem]; bad {
		found.add(Warning, r.name()+" stores its data on "+is, "Acknowledged writes may be lost if the machine fails.", hand("use ext4 or XFS on a dedicated disk"))
	}
	if float64(r.Free) < lowSpace*float64(r.Size) && r.Role == "server" {
		found.add(Warning, fmt.Sprintf("%s has %s left on its disk", r.name(), bytesize.About(r.Free)), "A server exits if it cannot write.", hand("df -h "+r.Dir))
	}
	if r.MaxFiles > 0 && r.MaxFiles < leastFiles && r.Role == "chunkserver" {
		found.add(Warning, fmt.Sprintf("%s may open only %d files", r.name(), r.MaxFiles), "It has to reopen files constantly, which slows I/O.",
			hand("set LimitNOFILE=1048576 in its unit, or ulimit -n before it starts"))
	}
	if r.Sync > maxSync {
		found.add(Warning, fmt.Sprintf("%s has a mean fsync latency of %d ms", r.name(), r.Sync.Milliseconds()), "Every client write waits for an fsync.",
			hand("check what else uses the disk: iostat -x 1"))
	}
}

func checkTrash(e *Evidence, found *findings) {
	if e.Trash > 0 {
		found.add(Note, fmt.Sprintf("deleted volumes in /RecycleBin: %d", e.Trash), "They use space until their retention period ends or you delete them there.",
			hand("localsnap volume list /RecycleBin"))
	}
}
