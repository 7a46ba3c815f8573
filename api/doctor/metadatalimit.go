package doctor

import (
	"fmt"

	"github.com/localsnap/localsnap/internal/bytesize"
)

const freeRecords = "ask the users to delete snapshots and directories, and to delete volumes with --now, because the recycle bin keeps their records"

// checkMetadataLimit warns from three quarters of the metadata's limit on.
func checkMetadataLimit(e *examination) {
	used, limit := e.Servers.MetadataBytes, e.Servers.MetadataLimit
	if limit == 0 || used < limit/4*3 {
		return
	}

	f := Finding{
		Key: key("metadata-limit", ""), Severity: Warning, Title: "the metadata is near its limit",
		Why:     "At that limit, the cluster refuses new volumes, snapshots and clones, and its schedules pause. Disks, deletions and backups go on.",
		Actions: steps(hand(freeRecords)),
	}
	if used >= limit {
		f.Severity, f.Title = Problem, "the metadata has reached its limit"
	}
	f.What = fmt.Sprintf("%s: it uses %s of %s", f.Title, bytesize.About(used), bytesize.About(limit))
	e.add(f)
}

// checkMetadataMemory warns if two copies of the metadata would take three quarters of a server's memory.
func checkMetadataMemory(e *examination) {
	needed := 2 * e.Servers.MetadataMemory
	var short []string
	for _, s := range e.Servers.Servers {
		if s.Memory != 0 && needed > s.Memory/4*3 {
			short = append(short, s.ID)
		}
	}
	if len(short) == 0 {
		return
	}

	const title = "the metadata needs more memory"
	e.add(Finding{
		Key: key("metadata-memory", ""), Severity: Warning, Title: title,
		What:    fmt.Sprintf("%s on %s: two copies of it take %s", title, firstFew(short), bytesize.About(needed)),
		Why:     "A server holds a second copy while it installs or verifies a Raft snapshot, or makes a backup. If it runs out of memory then, the kernel kills it.",
		Actions: steps(hand("give these machines more memory, or " + freeRecords)),
	})
}
