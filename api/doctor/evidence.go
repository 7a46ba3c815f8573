package doctor

import (
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// Evidence is the observed state of a cluster, including the queries that failed.
type Evidence struct {
	Now time.Time

	// NoCluster is the reason why the caller does not know which servers to ask, or nil.
	NoCluster error

	// Member is the caller's name, if the leader has accepted its credentials, but it is not an administrator.
	Member string

	// The leader's replies. Refusal is the error if it could not be queried, for example a *NoLeader.
	Refusal error
	Servers client.ServersReply
	Fleet   client.ChunkserversReply
	Nodes   client.NodesReply
	Pool    client.CopysetsReply
	Pools   client.PoolsReply
	Open    client.AttachmentsReply
	Trash   int                        // volumes in the recycle bin
	Late    client.SchedulesReply      // first page of the overdue schedules
	Expired client.OverdueClonesReply  // first page of the overdue clones
	Images  client.ImageVolumesReply   // first page of the image volumes that await a confirmation
	Backups client.OverdueBackupsReply // first page

	Crowded client.CrowdedImageVolumesReply // first page
	Quotas  client.QuotasReply

	BackupJobs client.BackupJobsReply
	Machines   client.MachinesReply

	// Watch is how the cluster has changed over time. Without it, nothing counts as recent or as stalled.
	Watch *client.WatchReply

	// SilentLeader is the API address of the leader that a server follows, although it could not be queried.
	SilentLeader string

	Asked []Asked              // metadata servers, queried directly
	Ends  map[string]time.Time // certificate expiry times, by address
	Roles []Role               // roles with a data directory on this machine

	Dialed []Dialed // the caller's addresses, and those of the servers

	AddressTry *AddressTry // nil unless the caller has tried the cluster's address

	Damaged []client.ServerDamage // the metadata servers on this machine that cannot use their directories

	Installed   string // the version of the program on this machine, if it is a node
	OnNode      bool   // this machine runs localsnap node
	NodeStopped bool   // that process is not running
	NodeFault   string // the error with which it has exited, if known
	CADir       string // the directory in which this machine has the key of the cluster's CA, if it does

	Mistakes []string // in this machine's configuration files, each with its file and line
	Exposed  []string // this machine's files with secrets that other users can read
}

// Asked is the result of querying one metadata server directly.
type Asked struct {
	Address string
	Err     error         // set if the query failed
	Refused bool          // the server responded but denied access
	Ahead   time.Duration // lower bound of its clock's offset from the local clock

	// The validity period of its certificate. It is set only if a wrong clock may have caused a failure.
	ValidFrom, ValidUntil time.Time

	Figures
}

// Role is the state of a role whose data directory is on this machine.
type Role struct {
	Role       string // server, chunkserver or gateway
	Dir        string
	Dev        string // directory of the enclosing dev cluster, if any
	Err        error  // set if the query failed; fs.ErrPermission if access was denied
	Fault      string // why it has stopped, if its node knows that
	Damaged    bool   // it is a server in Evidence.Damaged
	Filesystem int64  // statfs magic number
	Free, Size uint64 // bytes

	Inodes, FreeInodes uint64 // 0 if the file system has no limit
	ReadOnly           bool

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
