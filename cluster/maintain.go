package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/fsm"
)

// maintain updates member addresses, directories, votes and the format for the duration of a term.
func (n *Node) maintain(term context.Context) {
	if n.format() < fsm.Format { // a new cluster is not ready until its format is raised
		_ = n.updateMembers(term, n.raft.CommitIndex()) // the loop retries
	}
	for before := n.raft.CommitIndex(); term.Err() == nil; {
		select {
		case <-term.Done():
		case <-time.After(n.config.Timeout):
		case <-n.admitted: // with a small state, the new server catches up at once
			before = n.raft.CommitIndex()
			n.poll(term, slices.DeleteFunc(n.raftMembers(), raftMember.votes), n.config.Timeout, before)
		}

		now := n.raft.CommitIndex()
		if err := errors.Join(n.relocate(term), n.updateMembers(term, before)); err != nil {
			n.config.Log.Debug("cluster: membership maintenance failed, retrying", "err", err)
		}
		before = now
	}
}

// updateMembers records the directory IDs of new members and raises the state's format. It then
// promotes the nonvoters that have applied the entry before, which was committed recently.
func (n *Node) updateMembers(term context.Context, before uint64) error {
	known := n.roster().Directories
	replies := n.poll(term, slices.DeleteFunc(n.raftMembers(), func(s raftMember) bool {
		return s.votes() && known[string(s.ID)] != uuid.Nil
	}), n.config.Timeout, 0)
	met := make(map[string]uuid.UUID)
	for id, r := range replies {
		if known[string(id)] == uuid.Nil {
			met[string(id)] = r.Directory
		}
	}
	if len(met) > 0 {
		if err := n.recordDirectories(term, met); err != nil {
			return err
		}
	}
	if err := n.upgrade(term); err != nil {
		return err
	}
	for id, r := range replies {
		if r.Health.Applied < before {
			continue
		}
		if err := n.promote(term, id); err != nil {
			return err
		}
	}
	return nil
}

// promote makes a member a voter. The other voters must form a quorum without it, or its failure
// would stop a cluster that was healthy before. A cluster with a single voter is exempt, because it
// can never meet that condition.
func (n *Node) promote(ctx context.Context, id raft.ServerID) error {
	return n.reconfigure(ctx, func(seats []raftMember) (change, error) {
		i := slices.IndexFunc(seats, func(s raftMember) bool { return s.ID == id && !s.votes() })
		if i < 0 {
			return nil, nil
		}
		committed := n.raft.CommitIndex()
		replies := n.poll(ctx, seats, n.config.Timeout, committed)
		if err := checkCaughtUp(seats, replies, committed); err != nil {
			return nil, err
		}
		voters, running := countVoters(seats, replies)
		if need := majority(voters + 1); running < need && voters > 1 {
			return nil, refuse(fsm.BadStatus, "cannot promote server %s yet: only %d of %s %s, and the new quorum is %d",
				id, running, english.Plural(voters, "voter", ""), english.PluralWord(running, "responds", "respond"), need)
		}
		n.config.Log.Info("cluster: promoting a server that has caught up", "id", id)
		return func() raft.Future { return n.raft.AddVoter(id, seats[i].Address, 0, 0) }, nil
	})
}

// upgrade raises the state's format to the newest that all members support. It does nothing unless
// all of them reply.
func (n *Node) upgrade(ctx context.Context) error {
	agreed := func(seats []raftMember) uint64 {
		replies := n.poll(ctx, seats, n.config.Timeout, 0)
		format := fsm.Format
		for _, s := range seats {
			format = min(format, replies[s.ID].Health.Format)
		}
		return format
	}
	if n.format() == fsm.Format || agreed(n.raftMembers()) <= n.format() {
		return nil
	}
	// Ask again under the membership lock, so that no server joins unchecked.
	return n.reconfigure(ctx, func(seats []raftMember) (change, error) {
		format, current := agreed(seats), n.format()
		if format <= current {
			return nil, nil
		}
		n.config.Log.Info("cluster: raising the metadata format; older versions can no longer join", "format", format)
		return func() raft.Future { return n.raft.Apply(fsm.Encode(fsm.Upgrade{Format: format}, current), 0) }, nil
	})
}

// format returns the format of this member's state.
func (n *Node) format() (format uint64) {
	n.view(func(s *fsm.State) { format = s.Format() })
	return format
}
