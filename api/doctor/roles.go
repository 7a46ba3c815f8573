package doctor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"path/filepath"
	"slices"
	"time"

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

func (r *Role) name() string {
	if r.Role == "chunkserver" {
		return "the drive at " + r.Dir
	}
	return fmt.Sprintf("the %s in %s", r.Role, r.Dir)
}

// finding returns a finding about the role. fault continues its name.
func (r *Role) finding(kind string, severity Severity, fault, why string, do ...Action) Finding {
	return Finding{Key: key(kind, r.Dir), Severity: severity, What: r.name() + " " + fault, Why: why, Actions: do}
}

func checkRoles(e *examination) {
	checkOwnSystemDisk(e)
	checkLocalDamage(e)
	// A role cannot create its admin socket on an unwritable disk, so it may run although it does not reply.
	socketless := func(r Role) bool { return r.diskFault().unwritable }
	if e.NodeStopped && (e.NodeFault != "" || !slices.ContainsFunc(e.Roles, socketless)) {
		e.add(Finding{
			Key: key("role", "node"), Severity: Problem, What: "the node on this machine is not running",
			Why: whyStopped(e.NodeFault), Actions: e.here("node").start(),
		})
	}
	for i := range e.Roles {
		r := &e.Roles[i]
		state, do := "is not running", e.here(r.Role).start()
		if errors.Is(r.Err, context.DeadlineExceeded) {
			state, do = "is not responding", steps(e.here(r.Role).restart())
		}
		switch {
		case errors.Is(r.Err, fs.ErrPermission): // presumably running
			e.add(Finding{
				Key: key("role", r.Dir), Severity: Note, What: "no permission to query " + r.name(),
				Why: "Its file limit, latency and version were not checked.", Actions: steps(run("", "sudo localsnap doctor")),
			})
		case r.Err != nil && r.Dev != "":
			if i == 0 || e.Roles[i-1].Dev != r.Dev { // one finding for all of its roles
				e.add(Finding{
					Key: key("role", r.Dev), Severity: Problem, What: "the dev cluster in " + r.Dev + " " + state,
					Why: "Its volumes are unavailable.", Actions: steps(run("", fmt.Sprintf("localsnap dev --data %s", quote.Argument(r.Dev)))),
				})
			}
		case r.Err == nil, r.Damaged, e.NodeStopped, socketless(*r):
		case r.Fault != "":
			e.add(r.finding("role", Problem, state, whyStopped(r.Fault), e.here(r.Role).logs("the node retries by itself; follow the advice in that error"))).
				absorbedBy(e.journalFinding(r))
		default:
			e.add(r.finding("role", Problem, state, whyStopped(""), do...)).absorbedBy(e.journalFinding(r))
		}
		if r.Role == "gateway" {
			checkClients(e, r)
		} else {
			checkDisk(e, r)
		}
	}
}

// whyStopped explains a role or node that is not running. fault is its last error, and may be empty.
func whyStopped(fault string) string {
	if fault == "" {
		return "Its data directory is on this machine, so it probably should be."
	}
	return "It has stopped with this error: " + fault
}

// devStopped reports whether the server at address appears to belong to a stopped dev cluster.
func (e *Evidence) devStopped(address string) bool {
	host := net.ParseIP(machine(address))
	return host.IsLoopback() && slices.ContainsFunc(e.Roles, func(r Role) bool { return r.Dev != "" && r.Err != nil })
}

// checkClients reports a gateway that has reached its connection limit.
func checkClients(e *examination, r *Role) {
	if r.MaxClients > 0 && r.Clients >= r.MaxClients {
		e.add(r.finding("connections", Problem, fmt.Sprintf("has reached its limit of %d client connections", r.Clients), "It rejects new connections.",
			run("restart it with a larger --nbd-memory", "localsnap gateway --help"), hand("move clients to another gateway").or()))
	}
}

func checkDisk(e *examination, r *Role) {
	if is, bad := unfit[r.Filesystem]; bad {
		e.add(r.finding("file-system", Warning, "stores its data on "+is, "Acknowledged writes may be lost if the machine fails.", hand("use ext4 or XFS on a dedicated drive")))
	}
	if r.MaxFiles > 0 && r.MaxFiles < leastFiles && r.Role == "chunkserver" {
		e.add(r.finding("open-files", Warning, fmt.Sprintf("has a limit of only %d open files", r.MaxFiles), "It has to reopen files constantly, which slows I/O.",
			hand("set LimitNOFILE=1048576 in its unit, or ulimit -n before it starts")))
	}
	if r.Sync > maxSync {
		e.add(r.finding("fsync", Warning, fmt.Sprintf("has a mean fsync latency of %d ms", r.Sync.Milliseconds()), "Every client write waits for an fsync.",
			run("check what else uses the drive", "iostat -x 1")))
	}
}

// checkCA reports that the key of the cluster's CA is on this machine.
func checkCA(e *examination) {
	if e.CADir == "" {
		return
	}
	ca := filepath.Join(e.CADir, "ca")
	e.add(Finding{
		Key: key("ca", ""), Severity: Warning, What: "the key of the cluster's CA is still on this machine, in " + ca,
		Why:     "An intruder on this machine could create certificates that cannot be revoked, and the key is lost if the machine dies.",
		Actions: steps(hand("copy "+e.CADir+" to a private place outside the cluster"), run("", "rm -r "+quote.Argument(ca))),
	})
}
