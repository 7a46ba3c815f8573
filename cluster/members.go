package cluster

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Member describes a server of the cluster, as seen by another member.
type Member struct {
	Server
	Voter  bool // false while it is catching up after joining
	Leader bool
	Health *Health // nil if it does not respond
	Fault  string  // why it has stopped or is faulty, if known

	// CatchingUp is set for a voter that responds, but cannot help to commit yet: it has not caught up with the
	// leader since the last failure of its replication. Only the leader knows that, so other members never set it.
	CatchingUp bool

	Damage *inventory.ServerDamage // set if it has stopped, and has reported that its directory is the cause

	Stranger string // the ID of another cluster whose server responds at its address
}

// Membership lists and changes the members of the cluster. Only the leader can change them. A
// rejected change returns an *fsm.Error; other errors are those of [Node.Apply]. All changes are
// idempotent.
type Membership interface {
	// Members returns all members and queries the health of each.
	Members(context.Context) []Member
	// Join admits a running server that is waiting to join. The server receives the log, and
	// becomes a voter when it has caught up.
	Join(context.Context, Server) error
	// Remove removes a member. The member must be running or, if dead is set, down, and a quorum of
	// the remaining members must be running. A leader that is asked to remove itself transfers
	// leadership and returns ErrNotLeader; the caller retries at the new leader.
	Remove(ctx context.Context, id string, dead bool) error
	// Transfer transfers leadership to the member id or, if id is empty, to any other voter. The
	// target must have caught up with the log.
	Transfer(ctx context.Context, id string) error
}

// raftMember is an entry of Raft's replicated configuration, which is the only authority on membership.
type raftMember raft.Server

func (s raftMember) votes() bool { return s.Suffrage == raft.Voter }

// raftMembers returns this member's current Raft configuration.
func (n *Node) raftMembers() []raftMember {
	var seats []raftMember
	for _, s := range n.raft.GetConfiguration().Configuration().Servers {
		seats = append(seats, raftMember(s))
	}
	return seats
}

func (n *Node) raftMember(id string) (raftMember, bool) {
	seats := n.raftMembers()
	i := slices.IndexFunc(seats, func(s raftMember) bool { return string(s.ID) == id })
	if i < 0 {
		return raftMember{}, false
	}
	return seats[i], true
}

// Servers returns the members in this member's current configuration.
func (n *Node) Servers() []Server {
	var servers []Server
	for _, s := range n.raftMembers() {
		servers = append(servers, n.locate(s))
	}
	return servers
}

// Cluster returns the cluster's ID, or uuid.Nil if it has none yet.
func (n *Node) Cluster() uuid.UUID { return n.roster().Cluster }

// roster holds the IDs that identify the cluster and its members' directories. It is part of the
// state. raft.db stores a copy for use after a crash, while the state is being rebuilt.
type roster struct {
	Applied     uint64               // log index at which the roster was read
	Cluster     uuid.UUID            // uuid.Nil if unknown
	Directories map[string]uuid.UUID // by member ID, for the members that a leader has contacted
}

// view calls fn with this member's current state, unless the member is closed.
func (n *Node) view(fn func(*fsm.State)) {
	_ = n.ReadLocal(func(s *fsm.State) error { fn(s); return nil })
}

func (n *Node) roster() roster {
	r := roster{Applied: n.state.Applied()}
	n.view(func(s *fsm.State) { r.Cluster, r.Directories = s.Settings().Cluster, s.Servers() })
	if r.Applied < n.kept.Applied {
		r = n.kept
	}
	r.Cluster = cmp.Or(r.Cluster, n.kept.Cluster)
	if r.Directories[n.self.ID] != n.directory {
		r.Directories = nil // they belong to the cluster whose state was restored here
	}
	return r
}

// directoryMismatch reports whether the member id is recorded with a different directory ID.
func (n *Node) directoryMismatch(id string, directory uuid.UUID) bool {
	noted, ok := n.roster().Directories[id]
	_, member := n.raftMember(id)
	return member && ok && noted != directory
}

// Members implements Membership.
func (n *Node) Members(ctx context.Context) []Member {
	seats := n.raftMembers()
	replies := n.poll(ctx, seats, 2*n.config.Timeout, 0)
	differences := n.differences(ctx, seats, replies)

	// A new leader has not yet heard from all followers, and a single failed request is repeated at once.
	catchingUp := func(s raftMember) bool {
		_, responds := replies[s.ID]
		return responds && n.isCatchingUp(s)
	}
	n.await(ctx, n.config.Timeout, func() bool { return !slices.ContainsFunc(seats, catchingUp) })

	leader := n.guards.Leader()
	var members []Member
	for _, s := range seats {
		m := Member{Server: n.locate(s), Voter: s.votes(), Leader: s.ID == leader, CatchingUp: catchingUp(s)}
		if r, ok := replies[s.ID]; !ok {
			ends, _ := n.lastEnds.Load(m.ID)
			last, _ := ends.(farewell)
			m.Fault, m.Damage = last.Ends, last.Damage
			stranger, _ := n.strangers.Load(m.Raft)
			m.Stranger, _ = stranger.(string)
		} else {
			m.Health, m.Fault = &r.Health, differences[s.ID]
		}
		members = append(members, m)
	}
	slices.SortFunc(members, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	return members
}

// isCatchingUp reports whether this member leads, and another voter has yet to catch up with it.
func (n *Node) isCatchingUp(s raftMember) bool {
	isOtherVoter := s.votes() && string(s.ID) != n.self.ID
	return isOtherVoter && n.guards.Leads() && !n.guards.CaughtUp(s.ID)
}

// poll queries members until each has applied entry or the timeout expires, and returns the last
// reply of each.
func (n *Node) poll(ctx context.Context, seats []raftMember, timeout time.Duration, entry uint64) map[raft.ServerID]reply {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	defer context.AfterFunc(n.stream.ctx, cancel)()
	var mu sync.Mutex
	var calls sync.WaitGroup
	replies := make(map[raft.ServerID]reply)
	for _, s := range seats {
		calls.Go(func() {
			lag := sleep.Backoff{Min: time.Millisecond, Max: n.config.Timeout / 10}
			for ctx.Err() == nil {
				r, err := n.probe(ctx, s)
				if err != nil {
					sleep.For(ctx, lag.Max)
					continue
				}

				mu.Lock()
				replies[s.ID] = r
				mu.Unlock()
				if r.Health.Applied >= entry {
					return
				}
				n.guards.ShareCommit(s.ID)
				sleep.For(ctx, lag.Next())
			}
		})
	}
	calls.Wait()
	return replies
}

// probe returns the handshake reply of a member, which may be this one.
func (n *Node) probe(ctx context.Context, s raftMember) (reply, error) {
	return n.probeAt(ctx, string(s.ID), n.candidates(s)...)
}

func (n *Node) probeAt(ctx context.Context, id string, addresses ...string) (reply, error) {
	if id == n.self.ID {
		return n.baseReply(), nil
	}
	conn, r, err := n.call(ctx, n.hello(id), addresses...)
	if err == nil {
		conn.Close()
	}
	return r, err
}

// Seated reports whether this server is in its own Raft configuration, and whether it is there with
// its current address.
func (n *Node) Seated() (member, here bool) {
	s, member := n.raftMember(n.self.ID)
	return member, member && n.config.Locate(n.self.ID, string(s.Address)).Raft == n.self.Raft
}
