package client

import "context"

// ListNodes returns the cluster's machines with their drives, and the progress of their jobs. Only
// administrators may call it. A node may too, and sees only itself.
func (c *Client) ListNodes(ctx context.Context, r ListNodesRequest) (NodesReply, error) {
	return get[NodesReply](ctx, c, "ListNodes", r)
}

// RemoveDrive starts to move a drive's replicas elsewhere. The leader then stops its chunkserver and
// forgets the drive, which disappears from [Client.ListNodes]. Nothing is erased. Only administrators
// and the drive's node may call it.
func (c *Client) RemoveDrive(ctx context.Context, r RemoveDriveRequest) error {
	return c.do(ctx, "RemoveDrive", r, &Reply{})
}

// CheckErase returns nil if the cluster does not need a store, because all its copysets have in-sync
// replicas elsewhere. It changes nothing. Only administrators and nodes may call it.
func (c *Client) CheckErase(ctx context.Context, r CheckEraseRequest) error {
	return c.do(ctx, "CheckErase", r, &Reply{})
}

// CheckAdopt fails with [InvalidStatus] if a store of this cluster belongs to a drive that was removed.
// Only administrators and nodes may call it.
func (c *Client) CheckAdopt(ctx context.Context, r CheckAdoptRequest) error {
	return c.do(ctx, "CheckAdopt", r, &Reply{})
}

// CheckJournal returns nil if a store's journal may move to a journal device. It fails with [InvalidStatus] if the
// failure of that device could lose acknowledged writes, and with [NotSupported] during an upgrade. It changes
// nothing. Only administrators and nodes may call it.
func (c *Client) CheckJournal(ctx context.Context, r CheckJournalRequest) error {
	return c.do(ctx, "CheckJournal", r, &Reply{})
}

// RetireNode starts to remove a node's drives and its metadata server. The leader then revokes its
// certificate. Only administrators may call it.
func (c *Client) RetireNode(ctx context.Context, r RetireNodeRequest) error {
	return c.do(ctx, "RetireNode", r, &Reply{})
}

// MaintainNode moves the leadership and the primaries away from a node, and postpones the rebuild of
// its replicas for some time. Only administrators may call it.
func (c *Client) MaintainNode(ctx context.Context, r MaintainNodeRequest) error {
	return c.do(ctx, "MaintainNode", r, &Reply{})
}

// RestartCluster starts to restart the nodes one at a time, unless that is in progress. Only
// administrators may call it.
func (c *Client) RestartCluster(ctx context.Context, r RestartClusterRequest) error {
	return c.do(ctx, "RestartCluster", r, &Reply{})
}

// ListNodesRequest is the request of [Client.ListNodes]. It has no parameters.
type ListNodesRequest struct{}

// RemoveDriveRequest is the request of [Client.RemoveDrive].
type RemoveDriveRequest struct {
	Name          string // Drive.Name or Drive.Store
	AllowDegraded bool   // accept fewer replicas, or replicas on fewer machines
	Cancel        bool   // return the drive to service
}

// CheckEraseRequest is the request of [Client.CheckErase].
type CheckEraseRequest struct {
	Store string // UUID
}

// CheckAdoptRequest is the request of [Client.CheckAdopt].
type CheckAdoptRequest struct {
	Store string // UUID
}

// CheckJournalRequest is the request of [Client.CheckJournal].
type CheckJournalRequest struct {
	Store   string // UUID
	Confirm bool   // accept the risk for a pool that has one replica, or is on one machine
}

// RetireNodeRequest is the request of [Client.RetireNode].
type RetireNodeRequest struct {
	Name          string
	Dead          bool // the machine is permanently down; without Dead it must be running
	AllowDegraded bool // accept fewer replicas, replicas on fewer machines, or fewer than three servers
	Cancel        bool // return the node and its remaining drives to service
}

// MaintainNodeRequest is the request of [Client.MaintainNode].
type MaintainNodeRequest struct {
	Name       string
	Seconds    uint64 `query:"omitzero"` // duration from now, at most a week; 0 means four hours
	End        bool   // end the maintenance now
	AllowPause bool   // accept that I/O or the API pauses while the node is down
}

// RestartClusterRequest is the request of [Client.RestartCluster].
type RestartClusterRequest struct {
	AllowPause bool // accept that I/O or the API pauses while a node is down
	DryRun     bool // only check that the restart can begin
	Cancel     bool // restart no further node
}

// NodesReply is the reply of [Client.ListNodes].
type NodesReply struct {
	Reply
	Cluster string   // UUID of the cluster
	Nodes   []Node   // the nodes, sorted by name
	Restart *Restart `json:",omitempty"` // the latest rolling restart, if there was one

	Address *ClusterAddress `json:",omitempty"` // the cluster's address; nil if it has none

	// RemovedAddress is the address that a restore of the metadata has removed, until an address is set or removed.
	RemovedAddress *RemovedAddress `json:",omitempty"`
}

// Node is a machine that runs some of the cluster's roles.
type Node struct {
	Name    string    // the node's name
	Address string    // HOST:PORT, or only HOST unless Reports is set
	Version string    `json:",omitempty"` // software version, if known
	State   NodeState // its state, as the leader sees it
	Up      bool      // it responds; State can hide that

	// Reports is set for a node process that describes itself to the leader. Separate roles
	// do not, and are grouped by their host.
	Reports bool

	Manager     string         `json:",omitempty"` // what restarts its process, such as "systemd"
	Server      string         `json:",omitempty"` // ID of its metadata server
	Gateway     string         `json:",omitempty"` // ID of its gateway
	Metrics     string         `json:",omitempty"` // HOST:PORT that serves the metrics of all its roles
	Maintenance uint64         `json:",omitempty"` // microseconds until its maintenance ends
	Waiting     string         `json:",omitempty"` // what its retirement, or the start of its maintenance, waits for
	Retirable   bool           `json:",omitempty"` // it is down, and the leader would retire it as dead
	Drives      []Drive        // the drives of its chunkservers
	Unused      []UnusedDevice `json:",omitempty"` // the devices that could become drives; at most 64, and none while it is down

	// Outdated has its machine's other systemd units that have run since before the program was installed.
	Outdated []string `json:",omitempty"`

	// SystemDisks has the file system of its own directory and, if that is another one, that of its metadata
	// server. It is empty without a recent report.
	SystemDisks []SystemDisk `json:",omitempty"`
	// DroppedServer is the ID of its metadata server, if a restore of the metadata has dropped that, and it has not joined again.
	DroppedServer string `json:",omitempty"`
	// ServerDamage is set while its metadata server cannot use its directory, even if that server is not a member.
	ServerDamage *ServerDamage `json:",omitempty"`
	// ClockOffset is the number of microseconds by which its clock is ahead of the leader's; nil if unknown.
	ClockOffset *int64 `json:",omitempty"`
	// LostAddress is set if no interface of its machine has its Address, or the one to which that name resolves.
	LostAddress bool `json:",omitempty"`

	// Unreported is set if the node runs, but the leader gets no reports from it. It is the number of
	// microseconds since the last one, or since the leader was elected.
	Unreported          uint64 `json:",omitempty"`
	Fault               string `json:",omitempty"` // the reason for that, if the node has sent one
	RejectsCertificates bool   `json:",omitempty"` // the reason is that, by its clock, the servers' certificates are not valid

	// Empty unless it is up and has storage addresses.
	StorageAddresses []string `json:",omitempty"` // its addresses on storage networks
	Isolated         bool     `json:",omitempty"` // it is unreachable at its main address, or was so recently
	Paths            []Path   `json:",omitempty"` // to the other nodes with storage addresses that answer on any path
	SharedInterface  string   `json:",omitempty"` // the interface that carries both its networks, if one does
}

// SystemDisk is a file system on which a node stores its own files, or the metadata.
type SystemDisk struct {
	Dir                string // a directory of the node on it
	Server             bool   `json:",omitempty"` // it has the directory of the metadata server
	Size, Free         uint64 // bytes; Free excludes those that are reserved for root
	Inodes, FreeInodes uint64 `json:",omitempty"` // 0 if the file system has no limit
	ReadOnly           bool   `json:",omitempty"` // it is mounted read-only
}

// Path is the way from a node to one address of another. A storage address that the node has never reached has none.
type Path struct {
	Node    string    // the name of the other node
	Address string    // its host on this path
	State   PathState // whether the path works
	Storage bool      `json:",omitempty"` // that is a storage address, and not its main one
	Data    bool      `json:",omitempty"` // the connections to its drives use this path
	Control bool      `json:",omitempty"` // the connections to its metadata server use this path
}

// PathState is the state of a path.
type PathState string

// The states of a path.
const (
	PathUp         PathState = "up"
	PathFailed     PathState = "failed"
	PathRecovering PathState = "recovering" // it works again, but has not been stable for long enough
)

// UnusedDevice is a block device that could become a drive. Its node has not read it, so it may hold data.
type UnusedDevice struct {
	Device string // such as /dev/sdc
	Model  string `json:",omitempty"` // the device's model
	Serial string `json:",omitempty"` // the device's serial number
	Medium string `json:",omitempty"` // "hdd" or "ssd", if the kernel can tell
	Size   uint64 // bytes
}

// NodeState is the state of a node. That of a job takes precedence over NodeUp and NodeDown.
type NodeState string

// The states of a node.
const (
	NodeUp          NodeState = "up"
	NodeDown        NodeState = "down"
	NodeMaintenance NodeState = "maintenance"
	NodeRestarting  NodeState = "restarting"
	NodeRetiring    NodeState = "retiring"
	NodeRetired     NodeState = "retired" // listed only while its process still runs
)

// Drive is the device or directory in which a chunkserver stores its replicas.
type Drive struct {
	// Name is NODE:NUMBER, such as m3:2. A chunkserver that no node reports as its drive has the name
	// NODE:cID, such as m3:c6. Requests accept that form for every drive that has a chunkserver.
	Name string

	Chunkserver uint64 `json:",omitempty"` // ID; 0 if it has not registered
	Store       string `json:",omitempty"` // UUID of its store, if it has one
	Address     string // HOST:PORT of its chunkserver

	// As its node last saw them.
	Dir    string `json:",omitempty"` // the directory of its store
	Device string `json:",omitempty"` // its block device, such as /dev/sdc
	Model  string `json:",omitempty"` // the device's model
	Serial string `json:",omitempty"` // the device's serial number

	Class      string     `json:",omitempty"` // empty for the default class
	Medium     string     `json:",omitempty"` // "hdd" or "ssd", if its chunkserver is connected and its kernel can tell
	System     bool       `json:",omitempty"` // it is on the system's own file system
	BlockSize  int        `json:",omitempty"` // of its file system, in bytes; 0 if unknown
	Used, Free uint64     // bytes, if its chunkserver is connected
	Replicas   int        // number of copysets that it is a member of
	State      DriveState // its state, as the leader sees it
	LastError  string     `json:",omitempty"` // remains after the drive has recovered
	Waiting    string     `json:",omitempty"` // what its removal waits for
	Removable  bool       `json:",omitempty"` // it is missing or has failed, and the leader would remove it
	Replayed   int        `json:",omitempty"` // percentage of its journal, during a replay

	Health  *DriveHealth  `json:",omitempty"` // its SMART data; nil if it is unknown
	Journal *DriveJournal `json:",omitempty"` // its journal device; nil if it has none, or its node does not report
}

// DriveJournal is the journal device of a drive.
type DriveJournal struct {
	// As its node last saw them.
	Dir    string `json:",omitempty"` // the device's mount point, the same for all drives that share it; empty if the node has never seen the device
	Device string `json:",omitempty"` // the block device, such as /dev/nvme0n1
	Model  string `json:",omitempty"` // the device's model
	Serial string `json:",omitempty"` // the device's serial number

	BlockSize int `json:",omitempty"` // of its file system, in bytes; 0 if unknown

	State  JournalState // whether the drive can use the journal
	Error  string       `json:",omitempty"` // the reason for a State other than JournalOK
	Health *DriveHealth `json:",omitempty"` // its SMART data; nil if it is unknown
}

// JournalState is the state of a drive's journal device.
type JournalState string

// The states of a journal device.
const (
	JournalOK      JournalState = "ok"
	JournalUnused  JournalState = "unused"  // it is unavailable, and the drive holds its own journal until it returns
	JournalMissing JournalState = "missing" // the drive cannot start without the journal, which is absent
	JournalRefused JournalState = "refused" // the journal is corrupt, outdated, or that of another store
	JournalFailed  JournalState = "failed"  // it returns errors
	JournalStalled JournalState = "stalled" // it does not respond
)

// DriveHealth is what a drive reports about itself through SMART.
type DriveHealth struct {
	Failed          bool   `json:",omitempty"` // it has failed its self-assessment
	CriticalWarning uint8  `json:",omitempty"` // the bits of an NVMe drive's field of that name
	BadSectors      uint64 `json:",omitempty"` // reallocated and pending sectors, grown defects, or media errors
	NewBadSectors   uint64 `json:",omitempty"` // those that have appeared recently
	Wear            *int   `json:",omitempty"` // percentage of its rated endurance that it has used; nil if unknown
}

// DriveState is the state of a drive.
type DriveState string

// The states of a drive.
const (
	DriveOK       DriveState = "ok"
	DriveFull     DriveState = "full" // it works, but is in its margin or accepts no new data
	DriveStarting DriveState = "starting"
	DriveMissing  DriveState = "missing"  // its store is absent, for example because it is not mounted
	DriveFailed   DriveState = "failed"   // its chunkserver has stopped with an error
	DriveDown     DriveState = "down"     // its chunkserver does not respond, and no node reports why
	DriveRemoving DriveState = "removing" // takes precedence over the others
)

// Works reports whether a drive in this state serves its replicas, and is not being removed.
func (s DriveState) Works() bool { return s == DriveOK || s == DriveFull }

// Restart is the progress of a rolling restart. It is complete when Pending is empty.
type Restart struct {
	Done    []string `json:",omitempty"` // nodes that have restarted and resynced
	Pending []string `json:",omitempty"` // nodes that have yet to do so
	Waiting string   `json:",omitempty"` // what the next step waits for
	Failure string   `json:",omitempty"` // why it has stopped, if it has
}
