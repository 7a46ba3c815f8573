package cluster

import (
	"context"
	"errors"
	"slices"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/fsm"
)

// tend looks after new members as long as this one leads.
func (n *Node) tend(term context.Context) {
	if n.format() < fsm.Format { // a new cluster is not ready until its format is raised
		_ = n.settle(term, n.raft.CommitIndex()) // the loop retries
	}
	for before := n.raft.CommitIndex(); term.Err() == nil; {
		sleep.For(term, n.config.Timeout)
		now := n.raft.CommitIndex()
		if err := errors.Join(n.relocate(term), n.settle(term, before)); err != nil {
			n.config.Log.Debug("cluster: will be tried again", "err", err)
		}
		before = now
	}
}

// settle notes the directories of members that nobody has met yet. It raises the
// state's format. And it gives a vote to those who have caught up: with what was
// committed a short while before.
func (n *Node) settle(term context.Context, before uint64) error {
	known := n.roster().Directories
	replies := n.ask(term, slices.DeleteFunc(n.seats(), func(s seat) bool {
		return s.votes() && known[string(s.ID)] != uuid.Nil
	}), n.config.Timeout, 0)
	met := make(map[string]uuid.UUID)
	for id, r := range replies {
		if known[string(id)] == uuid.Nil {
			met[string(id)] = r.Directory
		}
	}
	if len(met) > 0 {
		if err := n.note(term, met); err != nil {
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

// promote gives a member a vote. The others must be able to go on without it, or its death
// would stop a cluster that did well without it. A single other member never can, so it is
// exempt.
func (n *Node) promote(ctx context.Context, id raft.ServerID) error {
	return n.reconfigure(ctx, func(seats []seat) (change, error) {
		i := slices.IndexFunc(seats, func(s seat) bool { return s.ID == id && !s.votes() })
		if i < 0 {
			return nil, nil
		}
		committed := n.raft.CommitIndex()
		replies := n.ask(ctx, seats, n.config.Timeout, committed)
		if err := abreast(seats, replies, committed); err != nil {
			return nil, err
		}
		voters, running := electorate(seats, replies)
		if need := majority(voters + 1); running < need && voters > 1 {
			return nil, refuse(fsm.BadStatus, "server %s gets no vote yet: of %d that vote %d answer, and with it %d must", id, voters, running, need)
		}
		n.config.Log.Info("cluster: server has caught up and gets a vote", "id", id)
		return func() raft.Future { return n.raft.AddVoter(id, seats[i].Address, 0, 0) }, nil
	})
}

// upgrade raises the state's format to the newest that all members know, if all tell.
func (n *Node) upgrade(ctx context.Context) error {
	agreed := func(seats []seat) uint64 {
		replies := n.ask(ctx, seats, n.config.Timeout, 0)
		format := fsm.Format
		for _, s := range seats {
			format = min(format, replies[s.ID].Health.Format)
		}
		return format
	}
	if n.format() == fsm.Format || agreed(n.seats()) <= n.format() {
		return nil
	}
	// No server joins meanwhile that has not been asked.
	return n.reconfigure(ctx, func(seats []seat) (change, error) {
		format := agreed(seats)
		if format <= n.format() {
			return nil, nil
		}
		n.config.Log.Info("cluster: all servers run a newer version, which older ones can't join any more", "format", format)
		return func() raft.Future { return n.raft.Apply(fsm.Encode(fsm.Upgrade{Format: format}), 0) }, nil
	})
}

// format is that of the state, as far as this member has it.
func (n *Node) format() (format uint64) {
	n.look(func(s *fsm.State) { format = s.Format() })
	return format
}
