package client

import "context"

// ListServers returns the state of the metadata servers. Only administrators may call it.
func (c *Client) ListServers(ctx context.Context, r ListServersRequest) (ServersReply, error) {
	return get[ServersReply](ctx, c, "ListServers", r)
}

// JoinServer adds a metadata server that is waiting to join, or records a member's new address. A
// new server becomes a voter after it has caught up. Only administrators may call it.
func (c *Client) JoinServer(ctx context.Context, r JoinServerRequest) error {
	return c.do(ctx, "JoinServer", r, &Reply{})
}

// RemoveServer removes a metadata server from the cluster. If it is the leader, it transfers the
// leadership first. Only administrators may call it.
func (c *Client) RemoveServer(ctx context.Context, r RemoveServerRequest) error {
	return c.do(ctx, "RemoveServer", r, &Reply{})
}

// TransferLeadership makes another metadata server the leader. Only administrators may call it.
func (c *Client) TransferLeadership(ctx context.Context, r TransferLeadershipRequest) error {
	return c.do(ctx, "TransferLeadership", r, &Reply{})
}

// ListServersRequest is the request of [Client.ListServers]. It has no parameters.
type ListServersRequest struct{}

// JoinServerRequest is the request of [Client.JoinServer]. The server must be running.
type JoinServerRequest struct {
	ID          string
	RaftAddress string // host:port at which the other servers reach it
}

// RemoveServerRequest is the request of [Client.RemoveServer].
type RemoveServerRequest struct {
	ID   string
	Dead bool // the server is permanently down; without Dead it must be running
}

// TransferLeadershipRequest is the request of [Client.TransferLeadership].
type TransferLeadershipRequest struct {
	ID string // the new leader; by default a follower that has caught up
}

// ServersReply is the reply of [Client.ListServers].
type ServersReply struct {
	Reply
	Cluster string   // UUID of the cluster
	MayFail int      // number of further servers that can fail without loss of quorum
	Servers []Server // the metadata servers

	// Restored is set if the cluster continues from a restore of its metadata, whether or not that is accepted.
	Restored bool `json:",omitempty"`

	// MetadataBytes is the size of the leader's metadata. From MetadataLimit on, the leader refuses new volumes,
	// snapshots and clones.
	MetadataBytes uint64 `json:",omitempty"`
	MetadataLimit uint64 `json:",omitempty"`

	// MetadataMemory is the memory that the metadata takes.
	MetadataMemory uint64 `json:",omitempty"`
}

// Server is the state of a metadata server, as the leader sees it.
type Server struct {
	ID          string     // identifies the server
	Address     string     // host:port of its API
	RaftAddress string     // host:port at which the other servers reach it
	Role        ServerRole // its part in the Raft group
	Connected   bool       // it replies to the leader
	Healthy     bool       // it is Connected, receives the leader's heartbeats and, if it votes, has caught up
	Silent      uint64     // microseconds since it received a heartbeat, if Connected
	Applied     uint64     // index of the last log entry that it has applied, if Connected
	Behind      uint64     // log entries by which it lags the most advanced server, if Connected
	Version     string     // software version, if Connected

	// Fault describes a failure that the server has reported, such as the reason why it stopped.
	Fault string `json:",omitempty"`
	// Damage is set if the server has stopped, and has reported that its directory is the cause.
	Damage *ServerDamage `json:",omitempty"`
	// Stranger is the ID of another cluster whose server responds at this server's address.
	Stranger string `json:",omitempty"`
	// ForeignJoin is an address that the server was told to join, and at which a server of another cluster responds.
	ForeignJoin string `json:",omitempty"`
	// MissingFile names a file that was deleted while the server runs, and that it needs for its next start.
	MissingFile string `json:",omitempty"`
	// Memory is the memory of its machine or its cgroup in bytes, if it is Connected and knows that.
	Memory uint64 `json:",omitempty"`
}

// ServerDamage is the reason why a metadata server cannot use its directory.
type ServerDamage struct {
	Server  string // its ID
	Address string // host:port of its API
	Dir     string // absolute path of its directory

	// File is the absolute path that is corrupt, lost, unreadable, unwritable or hanging. It is empty if the
	// files are intact, but their metadata differs from that of the other servers, or if Entry is set.
	File  string `json:",omitempty"`
	Fault string // the error

	// Stalled means that the disk only fails to respond. The server returns by itself when the disk does.
	Stalled bool `json:",omitempty"`

	// Entry is the index of a log entry that the server cannot apply, probably because of a bug of localsnap. The files
	// are intact then, and File is empty.
	Entry     uint64 `json:",omitempty"`
	Command   string `json:",omitempty"` // the kind of that entry's command
	Replayed  bool   `json:",omitempty"` // the server may have applied that entry before a restart, perhaps with another version
	AllVoters bool   `json:",omitempty"` // each voter has stopped at that entry, and none has ever applied it
}

// ServerRole is a metadata server's role in Raft.
type ServerRole int

const (
	ServerLeader  ServerRole = 1 // it leads the cluster
	ServerVoter   ServerRole = 2 // it follows the leader, and votes
	ServerJoining ServerRole = 3 // catching up; it becomes a voter afterward
)

// String returns "leader", "voter" or "joining".
func (r ServerRole) String() string {
	switch r {
	case ServerLeader:
		return "leader"
	case ServerVoter:
		return "voter"
	}
	return "joining"
}
