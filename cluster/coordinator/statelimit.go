package coordinator

import (
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"

	"github.com/localsnap/localsnap/fsm"
)

// MaxStateLimit is the default and the highest value of [Config.StateLimit], in bytes.
const MaxStateLimit = 8 << 30

// StateSize returns the memory that this server's state uses, and its limit, in bytes.
func (c *Coordinator) StateSize() (used, limit uint64) { return c.node.StateBytes(), c.cfg.StateLimit }

// isFull reports whether the state has reached its limit. Only the leader decides that, because the size of the state
// differs a little between servers.
func (t *term) isFull() bool { return t.node.StateBytes() >= t.stateLimit }

// checkRoom refuses a new volume, directory, snapshot, clone, draft or guest if the state has reached its limit.
func (t *term) checkRoom(command fsm.Command) error {
	if !t.isFull() {
		return nil
	}

	return t.node.ReadLocal(func(s *fsm.State) error {
		if !addsRecords(s, command) {
			return nil
		}
		return &fsm.Error{Kind: fsm.OverQuota, Detail: fmt.Sprintf(
			"the cluster's metadata has reached its limit of %s: delete snapshots and directories, or delete volumes permanently with localsnap volume delete --now, because the recycle bin keeps their records",
			humanize.IBytes(t.stateLimit))}
	})
}

// addsRecords reports whether the limit applies to a command. It does not if the command's name or volume is in use, because the
// command is then a repeat, or fails anyway. A backup needs its snapshots, so those are exempt.
func addsRecords(s *fsm.State, command fsm.Command) bool {
	isVacant := func(user, path string) bool {
		_, err := s.File(user, path)
		return refused(err, fsm.NotExist)
	}
	lacksSnapshot := func(user, path, name string) bool {
		_, err := s.Snapshot(user, path, name)
		return refused(err, fsm.NotExist)
	}

	switch c := command.(type) {
	case fsm.CreateVolume:
		return isVacant(c.User, c.Path)
	case fsm.CreateDir:
		return isVacant(c.User, c.Path)
	case fsm.ShareSnapshot:
		return len(c.With) > 0
	case fsm.Clone:
		return isVacant(c.User, c.Destination)
	case fsm.CreateSnapshot:
		return c.MadeBy == fsm.ByUser && lacksSnapshot(c.User, c.Path, c.Name)
	case fsm.CreateSnapshots:
		isNew := func(m fsm.Member) bool { return lacksSnapshot(c.User, m.Path, m.Name) }
		return c.MadeBy == fsm.ByUser && slices.ContainsFunc(c.Members, isNew)
	case fsm.BeginDraft:
		_, reservations, err := s.Reservations(fsm.ReservationFilter{User: c.User, Path: c.Path}, fsm.Page{})
		return err != nil || reservations == 0
	}
	return false
}
