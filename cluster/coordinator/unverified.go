package coordinator

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/liveness"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// verifyRestored compares the volumes of restored metadata with the drives' liveness records. A copyset that fails
// delays only the volumes of its own range.
func (m *chunkJobs) verifyRestored(ctx context.Context) (failure error) {
	records, failed := make(map[chunk.CopysetRange]liveness.Records), make(map[chunk.CopysetRange]bool)
	for {
		var r chunk.CopysetRange
		var volumes []chunk.VolumeID
		err := m.node.ReadLocal(func(state *fsm.State) error {
			r, volumes = m.awaitedVolumes.nextToVerify(state, failed)
			return nil
		})
		if err != nil || len(volumes) == 0 {
			return cmp.Or(err, failure)
		}

		if _, wereRead := records[r]; !wereRead {
			records[r], err = m.chunkservers.readLiveness(ctx, r)
		}
		if err == nil {
			err = m.verifyVolumes(ctx, volumes, records[r])
		}
		failed[r], failure = err != nil, cmp.Or(failure, err)
	}
}

func (m *chunkJobs) verifyVolumes(ctx context.Context, volumes []chunk.VolumeID, records liveness.Records) error {
	var command fsm.VerifyVolumes
	for _, id := range volumes {
		command.Records = append(command.Records, records.Of(id))
	}

	if _, err := m.node.Apply(ctx, command); err != nil {
		return err
	}
	m.wakeSoon()
	return nil
}

// awaitedVolumes is a queue of the unverified volumes that requests have asked for. Each further attempt of a request
// adds its volume again, so one that does not fit only waits a little longer.
type awaitedVolumes struct {
	mu  sync.Mutex
	ids []chunk.VolumeID
}

// note adds the volume that has caused a request's error, if that volume is unverified.
func (a *awaitedVolumes) note(err error) (id chunk.VolumeID, isUnverified bool) {
	if id, isUnverified = fsm.UnverifiedVolume(err); !isUnverified {
		return 0, false
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.ids) < maxQueued && !slices.Contains(a.ids, id) {
		a.ids = append(a.ids, id)
	}
	return id, true
}

// pop removes and returns the first volume.
func (a *awaitedVolumes) pop() (id chunk.VolumeID, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.ids) == 0 {
		return 0, false
	}

	id, a.ids = a.ids[0], a.ids[1:]
	return id, true
}

// nextToVerify returns the volumes for one command, and their range, which is not among the failed ones. The volumes
// that requests wait for come first, because verifying all volumes of a large state takes minutes.
func (a *awaitedVolumes) nextToVerify(state *fsm.State, failed map[chunk.CopysetRange]bool) (chunk.CopysetRange, []chunk.VolumeID) {
	for range maxQueued { // the loop needs a bound, because requests may keep queuing the volumes of a failed range
		id, ok := a.pop()
		if !ok {
			break
		}
		if r, volumes := state.UnverifiedChain(id); len(volumes) > 0 && !failed[r] {
			return r, volumes
		}
	}

	for _, r := range state.UnverifiedRanges() {
		if !failed[r] {
			return r, state.Unverified(r)
		}
	}
	return chunk.CopysetRange{}, nil
}

// onceVerified calls attempt, and repeats it for as long as the request may wait, while it meets an unverified volume.
func (t *term) onceVerified(ctx context.Context, attempt func() (any, error)) (any, error) {
	value, err := attempt()
	volume, isUnverified := t.awaitedVolumes.note(err)
	if !isUnverified {
		return value, err
	}

	waiting, leave := t.waits.enter(ctx, obstacleQueue, &timebudget.WaitError{Detail: err.Error(), Err: err})
	defer leave()

	var delays sleep.Backoff
	for previous := chunk.VolumeID(0); isUnverified; volume, isUnverified = t.awaitedVolumes.note(err) {
		if volume != previous { // a request for a group meets its volumes one by one
			previous, delays = volume, sleep.Backoff{Min: 10 * time.Millisecond, Max: 500 * time.Millisecond}
		}
		if sleep.For(waiting, delays.Next()) != nil {
			return nil, context.Cause(waiting)
		}
		value, err = attempt()
	}
	return value, err
}
