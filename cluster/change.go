package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/dustin/go-humanize/english"
	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/cluster/internal/raftguard"
	"github.com/localsnap/localsnap/fsm"
)

// Join implements Membership.
func (n *Node) Join(ctx context.Context, s Server) error {
	isNew := false
	err := n.reconfigure(ctx, func(seats []raftMember) (change, error) {
		to := raftMember{ID: raft.ServerID(s.ID), Address: raft.ServerAddress(s.Raft)}
		if s.ID == n.self.ID && s.Raft != n.self.Raft { // probeAt would not contact that address
			return nil, refuse(fsm.Exists, "server %s is the leader, at %s: give the server at %s another ID", s.ID, n.self.Raft, s.Raft)
		}
		r, err := n.probeAt(ctx, s.ID, s.Raft)
		if err != nil {
			return nil, refuse(fsm.BadStatus, "cannot admit %v", err)
		}
		if r.Cluster != n.Cluster() {
			return nil, refuse(fsm.BadStatus, "server %s is not waiting to join cluster %s: start it with --join and an empty directory", s.ID, n.Cluster())
		}
		if r.Health.Format < n.format() {
			return nil, refuse(fsm.BadStatus, "server %s runs %s, which does not support this cluster's metadata format: start it with the current version", s.ID, r.Health.Version)
		}
		moves := false
		for _, known := range seats {
			switch {
			case known.ID == to.ID && known.Address == to.Address:
				return nil, nil // already a member
			case known.Address == to.Address:
				return nil, refuse(fsm.Exists, "server %s has the address %s: remove it first", known.ID, s.Raft)
			case known.ID == to.ID:
				moves = true
			}
		}
		if moves && r.Address != "" && s.ID != n.self.ID {
			return nil, nil // it will record its new address itself; see relocate
		}
		if r.Begun && !moves {
			return nil, refuse(fsm.BadStatus, "server %s was removed from the cluster: it needs an empty directory to join again", s.ID)
		}
		if err := n.recordDirectories(ctx, map[string]uuid.UUID{s.ID: r.Directory}); err != nil {
			return nil, err
		}
		isNew = !moves
		return func() raft.Future { return n.raft.AddNonvoter(to.ID, to.Address, 0, 0) }, nil
	})
	if err != nil || !isNew {
		return err
	}

	select {
	case n.admitted <- struct{}{}:
	default:
	}
	return nil
}

// Remove implements Membership.
func (n *Node) Remove(ctx context.Context, id string, dead bool) error {
	handOver := false
	err := n.reconfigure(ctx, func(seats []raftMember) (change, error) {
		i := slices.IndexFunc(seats, func(s raftMember) bool { return string(s.ID) == id })
		if i < 0 {
			return nil, nil // already removed
		}
		if err := n.checkRemovable(ctx, seats, i, dead); err != nil {
			return nil, err
		}
		handOver = id == n.self.ID
		if handOver {
			return nil, nil
		}
		n.config.Log.Info("cluster: removing server", "id", id, "dead", dead)
		return func() raft.Future { return n.raft.RemoveServer(seats[i].ID, 0, 0) }, nil
	})
	if err != nil || !handOver {
		return err
	}
	if err := n.Transfer(ctx, ""); err != nil {
		return err
	}
	return fmt.Errorf("%w any more: leadership was handed over", ErrNotLeader)
}

// checkRemovable returns an error unless member i can be removed: it must be down or up as the
// caller claims, and the others must have a quorum without it.
func (n *Node) checkRemovable(ctx context.Context, seats []raftMember, i int, dead bool) error {
	id := seats[i].ID
	committed := n.raft.CommitIndex()
	replies := n.poll(ctx, seats, 10*n.config.Timeout, committed)
	switch _, runs := replies[id]; {
	case runs && dead:
		return refuse(fsm.BadStatus, "server %s is not dead: it responds", id)
	case !runs && !dead:
		return refuse(fsm.BadStatus, "server %s does not respond: if it is dead, use localsnap cluster remove-dead", id)
	}
	rest := slices.Delete(slices.Clone(seats), i, i+1)
	if err := checkCaughtUp(rest, replies, committed); err != nil {
		return err
	}
	voters, running := countVoters(rest, replies)
	if voters == 0 {
		return refuse(fsm.BadStatus, "server %s is the last voter", id)
	}
	if need := majority(voters); running < need {
		return refuse(fsm.BadStatus, "without server %s only %d of %s would respond: the cluster would lose its quorum of %d", id, running, english.Plural(voters, "voter", ""), need)
	}
	return nil
}

// countVoters returns the number of voters, and how many of them have replied.
func countVoters(seats []raftMember, replies map[raft.ServerID]reply) (voters, running int) {
	for _, s := range seats {
		if _, runs := replies[s.ID]; s.votes() {
			voters++
			if runs {
				running++
			}
		}
	}
	return voters, running
}

func majority(voters int) int { return voters/2 + 1 }

// checkCaughtUp returns an error if a running voter has not applied entry. Members do not vote for
// unknown candidates, so if the leader failed while a voter was several membership changes behind,
// an election might be impossible.
func checkCaughtUp(seats []raftMember, replies map[raft.ServerID]reply, entry uint64) error {
	for _, s := range seats {
		if r, runs := replies[s.ID]; runs && s.votes() && r.Health.Applied < entry {
			return refuse(fsm.BadStatus, "server %s must catch up first: it has %d of %d log entries", s.ID, r.Health.Applied, entry)
		}
	}
	return nil
}

// Transfer implements Membership.
func (n *Node) Transfer(ctx context.Context, id string) error {
	if err := n.barrier(ctx); err != nil {
		return err
	}
	if id == n.self.ID {
		return nil
	}
	targets := n.successors(id)
	err := raftguard.ErrSilent
	if len(targets) > 0 {
		_, err = n.submit(ctx, untracked, func() raft.Future { return completed{n.guards.Transfer(ctx, targets)} })
	}
	silent, behind := errors.Is(err, raftguard.ErrSilent), errors.Is(err, raftguard.ErrBehind)
	switch {
	case silent && id != "":
		return refuse(fsm.BadStatus, "cannot transfer leadership: server %s is not a responding voter", id)
	case silent:
		return refuse(fsm.BadStatus, "cannot transfer leadership: no voter other than %s responds", n.self.ID)
	case behind && id != "":
		return refuse(fsm.BadStatus, "cannot transfer leadership: server %s must catch up first; try again in a few seconds", id)
	case behind:
		return refuse(fsm.BadStatus, "cannot transfer leadership: the other voters must catch up first; try again in a few seconds")
	}
	return err
}

// successors returns the voters other than this member, or only the one with id if that is not empty.
func (n *Node) successors(id string) (voters []raft.Server) {
	for _, s := range n.raftMembers() {
		wanted := id == "" || string(s.ID) == id
		if wanted && s.votes() && string(s.ID) != n.self.ID {
			voters = append(voters, raft.Server(s))
		}
	}
	return voters
}

// change starts a change of Raft's configuration.
type change func() raft.Future

// reconfigure applies the change that decide returns, if any, or returns decide's error. No other
// membership change happens between the call of decide and the end of that change.
func (n *Node) reconfigure(ctx context.Context, decide func([]raftMember) (change, error)) error {
	if err := n.barrier(ctx); err != nil { // a follower's configuration may be stale
		return err
	}
	future, err := n.submit(ctx, n.trackChange, func() raft.Future {
		n.changing <- struct{}{}
		defer func() { <-n.changing }()
		begin, err := decide(n.raftMembers())
		if begin == nil {
			return unchanged{err}
		}
		future := begin()
		_ = n.guards.Wait(future) // submit reports the error
		return future
	})
	if u, ok := future.(unchanged); ok {
		return u.why
	}
	return err
}

// completed is a future whose outcome is known.
type completed struct{ err error }

func (c completed) Error() error { return c.err }

// unchanged is the future of a request that was rejected before it reached Raft.
type unchanged struct{ why error }

func (unchanged) Error() error { return nil }

// recordDirectories adds the directory IDs in met to the replicated record.
func (n *Node) recordDirectories(ctx context.Context, met map[string]uuid.UUID) error {
	known := n.roster().Directories
	directories := maps.Clone(met)
	for _, s := range n.raftMembers() {
		if d, ok := known[string(s.ID)]; ok && met[string(s.ID)] == uuid.Nil {
			directories[string(s.ID)] = d
		}
	}
	directories[n.self.ID] = n.directory
	_, err := n.Apply(ctx, fsm.NoteServers{Directories: directories})
	return err
}

func refuse(kind fsm.Kind, format string, args ...any) error {
	return &fsm.Error{Kind: kind, Detail: fmt.Sprintf(format, args...)}
}
