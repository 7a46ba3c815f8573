package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// Server holds the ID and addresses of a member. Addresses have the form host:port.
type Server struct {
	ID      string
	Raft    string // for the other members
	API     string // for users
	Control string // for chunkservers and gateways
}

// Config configures a Node.
type Config struct {
	ID      string   // this member's ID
	Dir     string   // data directory; created if missing
	Servers []Server // initial members, including this one and identical on all; later only address hints
	Version string   // program version, reported in Health
	Memory  uint64   // bytes that the process may use, reported in Health; 0 if unknown
	Log     *slog.Logger

	// Join, if set, is called when the directory is empty, and returns the ID of the cluster to
	// join. The member then waits to be admitted, and uses only its own entry in Servers.
	Join func() (cluster uuid.UUID, err error)
	// Near lists Raft addresses of unspecified members. They are tried for any member that has
	// moved.
	Near []string
	// Locate derives a member's addresses from its Raft address, the only one that the cluster
	// stores. If nil, the member's entry in Servers is used, if it has one.
	Locate func(id, raft string) Server

	// ElectionTimeout is how long a follower waits at least for the leader before it starts an election,
	// and how long a leader keeps its role without a quorum. Failover usually takes one to three times
	// this. The default is 1 s. The library's heartbeats follow it: their period is a tenth to a fifth of it.
	ElectionTimeout time.Duration
	// Timeout is how long a member waits for another's reply to a poll. Its other waits and periods are
	// multiples or fractions of this. The default is 400 ms, which suits one data center.
	Timeout time.Duration
	// DiskTimeout is how long one flush may take before the disk is considered failed. The default is
	// 10 s. A leader resigns after five times Timeout, if the others can continue without it.
	DiskTimeout time.Duration
	// SnapshotAfter is the number of log entries between Raft snapshots, and also the number
	// retained before a snapshot for lagging members. The default is 8192. Snapshots of a state
	// above 128 MiB are up to 16 times rarer.
	SnapshotAfter uint64

	// Listener accepts connections from the other members. Open takes ownership of it, even on
	// failure. If nil, Open listens on this member's Raft address.
	Listener net.Listener
	// Dial connects to another member. The default is plain TCP.
	Dial func(ctx context.Context, address string) (net.Conn, error)

	disk    func(disk) disk                         // wraps the log store, for fault injection in tests
	machine func(raft.BatchingFSM) raft.BatchingFSM // wraps the state machine, for tests that observe it
	format  uint64                                  // newest format that the member reports; default fsm.Format, lower in tests

	beforeEntry uint64 // see Restore.BeforeEntry
}

// Validate returns an error for the first invalid field of c.
func (c *Config) Validate() error {
	switch {
	case c.Dir == "":
		return errors.New("a cluster member needs a directory")
	case c.Log == nil:
		return errors.New("a cluster member needs a logger")
	case c.ElectionTimeout < 0 || c.Timeout < 0 || c.DiskTimeout < 0:
		return errors.New("a timeout of a cluster member is negative")
	}
	if _, ok := find(c.Servers, c.ID); !ok {
		return fmt.Errorf("server %q is not in the list of servers", c.ID)
	}
	ids, addresses := map[string]bool{}, map[string]bool{}
	for _, s := range c.Servers {
		if s.ID == "" || ids[s.ID] {
			return fmt.Errorf("server id %q is empty or used twice", s.ID)
		}
		if _, _, err := net.SplitHostPort(s.Raft); err != nil {
			return fmt.Errorf("server %q: Raft address: %w", s.ID, err)
		}
		if addresses[s.Raft] {
			return fmt.Errorf("two servers have the Raft address %s", s.Raft)
		}
		ids[s.ID], addresses[s.Raft] = true, true
	}
	return nil
}

// withDefaults returns c with defaults for its zero fields.
func (c Config) withDefaults() Config {
	if c.ElectionTimeout == 0 {
		c.ElectionTimeout = timebudget.ElectionTimeout
	}
	if c.Timeout == 0 {
		c.Timeout = timebudget.MemberTimeout
	}
	if c.DiskTimeout == 0 {
		c.DiskTimeout = 10 * time.Second
	}
	if c.SnapshotAfter == 0 {
		c.SnapshotAfter = 8192
	}
	if c.Dial == nil {
		c.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}
	}
	if c.Locate == nil {
		c.Locate = func(id, raft string) Server {
			if s, ok := find(c.Servers, id); ok {
				return s
			}
			return Server{ID: id, Raft: raft}
		}
	}
	if c.format == 0 {
		c.format = fsm.Format
	}
	if c.disk == nil {
		c.disk = func(d disk) disk { return d }
	}
	if c.machine == nil {
		c.machine = func(m raft.BatchingFSM) raft.BatchingFSM { return m }
	}
	return c
}

// raft returns the Raft library's configuration for c.
func (c Config) raft(notify chan<- bool) *raft.Config {
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(c.ID)
	conf.HeartbeatTimeout = c.ElectionTimeout
	conf.ElectionTimeout = c.ElectionTimeout
	conf.LeaderLeaseTimeout = c.ElectionTimeout
	conf.SnapshotInterval = 30 * time.Second // how often Raft checks the log's length
	conf.SnapshotThreshold = c.SnapshotAfter
	conf.TrailingLogs = c.SnapshotAfter
	conf.NoSnapshotRestoreOnStart = true // see reconcile
	conf.NoLegacyTelemetry = true
	conf.BatchApplyCh = true // see propose
	conf.NotifyCh = notify
	conf.Logger = raftLog(c.Log)
	return conf
}

// membership returns the initial Raft configuration of a new cluster.
func (c Config) membership() raft.Configuration {
	var m raft.Configuration
	for _, s := range c.Servers {
		m.Servers = append(m.Servers, raft.Server{ID: raft.ServerID(s.ID), Address: raft.ServerAddress(s.Raft)})
	}
	return m
}

func find(servers []Server, id string) (Server, bool) {
	for _, s := range servers {
		if s.ID == id {
			return s, true
		}
	}
	return Server{}, false
}
