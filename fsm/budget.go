package fsm

import (
	"math"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

const (
	budgetFormat = 13
	// tickRecords is the budget of one kind of automatic deletion in a Tick.
	tickRecords = 2000

	trashBudgetFormat = 15
	// trashRecords is the budget of one command for the volumes in /RecycleBin, and that of a Sweep.
	trashRecords = 500
)

// A recordBudget bounds the volumes and snapshots that a command examines, because all other changes wait for it.
// It counts records and not time, so that all servers stop at the same volume. The last volume may overdraw the
// budget, so that a volume with more snapshots than the whole budget also gets its turn.
type recordBudget struct{ left int }

// newBudget returns a budget for this Tick. Before format 13, it has no limit.
func (s *State) newBudget() *recordBudget {
	if s.Format() < budgetFormat {
		return &recordBudget{math.MaxInt}
	}
	return &recordBudget{tickRecords}
}

// trashBudget returns the budget that all steps of this command share for /RecycleBin. Before format 15, it has no limit.
func (s *State) trashBudget() *recordBudget {
	if s.trash == nil {
		s.trash = &recordBudget{s.batchLimit()}
	}
	return s.trash
}

// batchLimit returns the number of volumes after which a command leaves the others to a later command.
func (s *State) batchLimit() int {
	if s.Format() < trashBudgetFormat {
		return math.MaxInt
	}
	return trashRecords
}

func (b *recordBudget) exhausted() bool   { return b.left <= 0 }
func (b *recordBudget) spend(records int) { b.left -= records }

// snapshotRecords returns the number of a volume's snapshots of all kinds. It decodes no record.
func (s *State) snapshotRecords(id chunk.VolumeID) int {
	return s.count(bySeq, visible(id)) + s.count(bySeq, made(id)) + s.count(bySeq, hidden(id))
}
