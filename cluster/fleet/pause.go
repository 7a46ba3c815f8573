package fleet

import (
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A move fails if its target lags, and that target then gets a backoff. But many drives can lag for one reason, such
// as a slow journal device. The copyset would try them one after another, and each attempt changes its configuration
// three times. So a copyset also pauses its optional moves after such a failure.

// movePause is the length of that pause. It does not grow, so the backoff of a drive that keeps lagging soon outlasts
// it. The copyset then moves to another drive.
const movePause = 30 * time.Second

// recordFailedMoves starts the pause of each copyset whose next configuration gives up a move because its target has lagged.
func (f *Fleet) recordFailedMoves(now time.Time, next []chunk.Copyset) {
	for _, config := range next {
		before := f.copysets[config.ID]
		hasLagged := func(m chunk.Member) bool {
			after := config.Member(m.Chunkserver)
			isGivenUp := m.State == chunk.Syncing && (after == nil || after.State == chunk.Out)
			return isGivenUp && f.last.chunkservers[m.Chunkserver].trust >= inBackoff
		}

		isMove := countInSync(before) >= f.last.wanted(before)
		if isMove && slices.ContainsFunc(before.Members, hasLagged) {
			set(&f.pauses, config.ID, now.Add(movePause))
		}
	}
}

// paused returns the copysets whose pause has not ended, and forgets the others.
func (f *Fleet) paused(now time.Time) (paused map[chunk.CopysetID]bool) {
	maps.DeleteFunc(f.pauses, func(_ chunk.CopysetID, ends time.Time) bool { return !now.Before(ends) })

	for id := range f.pauses {
		set(&paused, id, true)
	}
	return paused
}
