// Package doctor diagnoses a cluster. Each [Finding] states a fault, its impact and the fix.
//
// The package does no I/O. The caller collects the [Evidence], so the command line and
// the web UI report the same findings, and a simulator can test them. The advice text is
// generated from machine-readable actions, which the simulator executes.
package doctor

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// Evidence is the observed state of a cluster, including the queries that failed.
type Evidence struct {
	Now time.Time

	// The leader's replies. Refusal is the error if it could not be queried.
	Refusal error
	Servers client.ServersReply
	Fleet   client.ChunkserversReply
	Nodes   client.NodesReply // empty if the leader predates them
	Pool    client.CopysetsReply
	Pools   client.PoolsReply // empty if the leader predates pools
	Open    client.AttachmentsReply
	Trash   int                        // volumes in the recycle bin
	Late    client.SchedulesReply      // first page of the overdue schedules
	Backups client.OverdueBackupsReply // first page

	BackupJobs client.BackupJobsReply // empty if the leader predates them

	Asked []Asked              // metadata servers, queried directly
	Ends  map[string]time.Time // certificate expiry times, by address
	Roles []Role               // roles with a data directory on this machine

	OnNode bool // this machine runs localsnap node
}

// Asked is the result of querying one metadata server directly.
type Asked struct {
	Address string
	Err     error         // set if the query failed
	Refused bool          // the server responded but denied access
	Ahead   time.Duration // lower bound of its clock's offset from the local clock
	Figures
}

// Role is the state of a role whose data directory is on this machine.
type Role struct {
	Role       string // server, chunkserver or gateway
	Dir        string
	Dev        string // directory of the enclosing dev cluster, if any
	Err        error  // set if the query failed; fs.ErrPermission if access was denied
	Filesystem int64  // statfs magic number
	Free, Size uint64 // bytes
	Figures
}

// Figures holds values from a role's metrics. A zero field was not reported.
type Figures struct {
	CertificateEnd time.Time
	Troubles       []string      // errors from loading certificate files
	MaxFiles       uint64        // limit on open file descriptors
	Sync           time.Duration // mean latency of a journal fsync
	Clients        uint64        // a gateway's client connections
	MaxClients     uint64        // a gateway's connection limit
}

// Severity is the urgency of a finding.
type Severity string

// Severities, most urgent first.
const (
	Problem Severity = "problem" // something does not work, or will not survive the next failure
	Warning Severity = "warning" // something will become a problem
	Note    Severity = "note"    // informational
)

// Finding is one diagnosis. What states the fault and Why its impact.
type Finding struct {
	Severity  Severity
	What, Why string
	Do        string // Actions as text
	Actions   []Action
}

// Judge returns the findings for e, most severe first.
func Judge(e *Evidence) []Finding {
	found := findings{}
	for _, check := range []func(*Evidence, *findings){
		checkNodes, checkServers, checkLeader, checkClocks, checkVersions, checkCertificates,
		checkDataLoss, checkChunkservers, checkNetwork, checkStranded, checkRolledBack, checkCopysets, checkRebuild, checkSlowDisks, checkPlacement,
		checkSpace, checkProvisioning, checkDamage, checkComparisons, checkPools, checkPoolSettings, checkNarrowClasses, checkConversion,
		checkDisks, checkPairs, checkRoles, checkSchedules, checkBackupJobs, checkBackups, checkDoubtfulBackups, checkTrash,
	} {
		check(e, &found)
	}
	if len(e.Nodes.Nodes) > 0 || e.Refusal != nil {
		for i := range found {
			found[i].Actions = e.adapt(found[i].Actions)
			found[i].Do = inWords(found[i].Actions)
		}
	}
	order := []Severity{Problem, Warning, Note}
	slices.SortStableFunc(found, func(a, b Finding) int {
		return slices.Index(order, a.Severity) - slices.Index(order, b.Severity)
	})
	return found
}

// findings accumulates the results of the checks.
type findings []Finding

func (f *findings) add(severity Severity, what, why string, do ...Action) {
	*f = append(*f, Finding{severity, what, why, inWords(do), do})
}
