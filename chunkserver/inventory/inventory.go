// Package inventory defines the report in which a node describes itself and its drives to the
// leader, and the leader's reply. Both are JSON, so a renamed field keeps its old name in a tag.
package inventory

import "time"

// Report is what a node knows about itself. It sends one every few seconds.
type Report struct {
	Name    string // of the node: the name in its certificate, its --id, or its host
	Host    string // that its chunkservers register with
	Address string // HOST:PORT of its --address and --port
	Version string // of the running process
	Process string // random; changes with each start
	Server  string `json:",omitempty"` // ID of its metadata server
	Gateway string `json:",omitempty"` // ID of its gateway
	Metrics string `json:",omitempty"` // HOST:PORT that serves the metrics of all its roles

	// Manager is what restarts the process when it exits: "systemd", "kubernetes", or empty.
	Manager string `json:",omitempty"`
	Drives  []Drive
	Unused  []UnusedDevice `json:",omitempty"`

	// Outdated has the machine's other systemd units that have run since before the program was installed.
	Outdated []string `json:",omitempty"`

	Network     *Network `json:",omitempty"` // nil unless it has storage addresses
	LostAddress bool     `json:",omitempty"` // no interface of its machine has the host of Address

	ServerDamage *ServerDamage `json:",omitempty"` // set while its metadata server cannot use its directory
	Balancer     *Balancer     `json:",omitempty"` // nil unless it has a metadata server, and systemd runs it

	SystemDisks []SystemDisk `json:",omitempty"`
	Clock       time.Time    `json:",omitzero"` // when it was sent
}

// SystemDisk is a file system with the node's own directory, or with that of its server. client.SystemDisk
// documents the fields.
type SystemDisk struct {
	Dir                string
	Server             bool `json:",omitempty"`
	Size, Free         uint64
	Inodes, FreeInodes uint64 `json:",omitempty"`
	ReadOnly           bool   `json:",omitempty"`
}

// A Notice tells the leader why a running node sends no Report. It changes no metadata, and gets no Orders.
type Notice struct {
	Name, Address string    // see Report
	Clock         time.Time // when it was sent
	Fault         string

	// Rejects is set if the fault is that the servers' certificates are not valid at the time of Clock.
	// Otherwise the node cannot read the records of its drives.
	Rejects bool `json:",omitempty"`
}

// Drive is one drive of a node, whether its chunkserver runs or not.
type Drive struct {
	Number  int    // permanent within the node, from 1; the drive's name is NODE:NUMBER
	Store   string `json:",omitempty"` // UUID of its store, once it has one
	Address string // HOST:PORT of its chunkserver
	Dir     string
	Class   string `json:",omitempty"`

	Hardware       // as last seen
	System    bool `json:",omitempty"` // it is on the system's own file system
	BlockSize int  `json:",omitempty"` // of its file system, in bytes; 0 if unknown
	State     State
	Error     string `json:",omitempty"` // the last one; it remains after the drive has recovered
	Replayed  int    `json:",omitempty"` // percentage of its journal, during a replay

	Health  *Health  `json:",omitempty"` // nil if it is unknown
	Journal *Journal `json:",omitempty"` // nil unless it has a journal device
}

// Journal is a drive's journal device. client.DriveJournal documents the fields.
type Journal struct {
	Dir string `json:",omitempty"`
	Hardware
	BlockSize int `json:",omitempty"` // of its file system, in bytes; 0 if unknown
	State     JournalState
	Error     string  `json:",omitempty"`
	Health    *Health `json:",omitempty"`
}

// JournalState is a client.JournalState.
type JournalState string

const (
	JournalOK      JournalState = "ok"
	JournalUnused  JournalState = "unused"
	JournalMissing JournalState = "missing"
	JournalRefused JournalState = "refused"
	JournalFailed  JournalState = "failed"
	JournalStalled JournalState = "stalled"
)

// Health is what a drive reports about itself through SMART. client.DriveHealth documents the fields.
type Health struct {
	Failed          bool   `json:",omitempty"`
	CriticalWarning uint8  `json:",omitempty"`
	BadSectors      uint64 `json:",omitempty"`
	NewBadSectors   uint64 `json:",omitempty"`
	Wear            *int   `json:",omitempty"`
}

// Hardware describes a block device for display. Each field may be empty.
type Hardware struct {
	Device, Model, Serial string `json:",omitempty"`
}

// UnusedDevice is a block device that could become a drive.
type UnusedDevice struct {
	Hardware
	Size   uint64 // bytes
	Medium string `json:",omitempty"`
}

// The media of a drive, as its kernel reports them.
const (
	HardDisk = "hdd"
	SSD      = "ssd"
)

// HealthyLatency returns the longest time per sync of a healthy drive of a medium, which may be unknown.
// The leader evicts no drive below it.
func HealthyLatency(medium string) time.Duration {
	switch medium {
	case SSD:
		return 15 * time.Millisecond // a write to new space takes three flushes of up to 5 ms
	case HardDisk:
		return 60 * time.Millisecond // with the seeks of sustained write-back
	}
	return 35 * time.Millisecond // it may be a hard disk
}

// State is the state of a drive's chunkserver.
type State string

const (
	Starting State = "starting"
	Serving  State = "serving"
	Missing  State = "missing" // its store is absent, for example because the drive is not mounted
	Failed   State = "failed"
)

// Orders is the leader's reply to a Report. The leader repeats each order until a report shows its effect.
type Orders struct {
	Forget  []int  `json:",omitempty"` // numbers of the drives that the node must stop and record as removed
	Restart string `json:",omitempty"` // the Process that must exit, so that its Manager restarts it
	Peers   []Peer `json:",omitempty"` // all nodes, in each reply to a report with a Network

	// These are in each reply to a report with a Balancer. Without a plan, the node must release the cluster's address.
	Balancer *BalancerPlan `json:",omitempty"`
	Probe    *Probe        `json:",omitempty"`
}

// Path is the route, on the API port of the leader, to which a node posts its Report. Another server
// replies with status 421, and names the leader's address in HeaderLeader if it knows that.
// NoticePath is the same for a Notice.
const (
	Path         = "/nodes/report"
	NoticePath   = "/nodes/notice"
	HeaderLeader = "Localsnap-Leader"
)

// Sender identifies the certificate with which a Report arrived. It is zero without TLS.
type Sender struct {
	Name string
	Key  string // see identity.KeyID
}

// HeaderCluster, in a request of a node or a load balancer, has the ID of the cluster for which the request is meant. A server
// of another cluster refuses the request. In the reply to a health check, it has the server's own cluster.
const HeaderCluster = "Localsnap-Cluster"

// HeaderUnchecked, with the value "?" in a health check, asks for the servers that the request's load balancer does not
// check. In the reply, it has their addresses.
const HeaderUnchecked = "Localsnap-Unchecked"

// ServerGatewayPrefix begins the ID of the gateway with which a metadata server serves the API's data routes. That
// gateway does not count as a role of its node: it has no NBD port, and its clients turn to other servers by themselves.
const ServerGatewayPrefix = "api:"
