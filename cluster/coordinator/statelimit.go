package coordinator

import (
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"

	"github.com/localsnap/localsnap/fsm"
)

// MaxStateLimit is the default and the highest value of [Config.StateLimit], in bytes.
const MaxStateLimit = 8 << 30

// StateSize returns the size of this server's state, the limit of that size, and the memory that the state takes, in bytes.
func (c *Coordinator) StateSize() (used, limit, memory uint64) {
	size := c.node.StateSize()
	return limitedSize(size), c.cfg.StateLimit, size.Memory()
}

// limitedSize returns the size to which the limit applies. That is the size of the records, so each deletion lowers
// it. But scattered deletions leave pages partly empty, and the limit must bound the memory too. So the size is at
// least half of the memory. Receipts count in neither figure.
func limitedSize(size fsm.StateSize) uint64 {
	halfOfMemory := size.Memory() / 2
	return max(size.Records, halfOfMemory-min(halfOfMemory, size.Receipts))
}

// isFull reports whether the state has reached its limit. Only the leader decides that, because the size of the state
// differs a little between servers.
func (t *term) isFull() bool { return limitedSize(t.node.StateSize()) >= t.stateLimit }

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
// command is then a repeat, or fails anyway. A backup needs a few snapshots, so those are exempt.
func addsRecords(s *fsm.State, command fsm.Command) bool {
	isVacant := func(user, path string) bool {
		_, err := s.File(user, path)
		return refused(err, fsm.NotExist)
	}
	addsSnapshot := func(user, path, name string, by fsm.Maker) bool {
		_, err := s.Snapshot(user, path, name)
		return refused(err, fsm.NotExist) && (by != fsm.ByBackup || s.HasEnoughForBackups(path))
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
	case fsm.ResetClone: // the recycle bin keeps the record of the old clone
		return !isVacant(c.User, c.Path)
	case fsm.CreateSnapshot:
		return addsSnapshot(c.User, c.Path, c.Name, c.MadeBy)
	case fsm.CreateSnapshots:
		return slices.ContainsFunc(c.Members, func(m fsm.Member) bool { return addsSnapshot(c.User, m.Path, m.Name, c.MadeBy) })
	case fsm.BeginDraft:
		_, reservations, err := s.Reservations(fsm.ReservationFilter{User: c.User, Path: c.Path}, fsm.Page{})
		return err != nil || reservations == 0
	}
	return false
}
