package chunkserver

import (
	"context"
	"encoding/binary"
	"hash/fnv"
	"maps"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Heartbeats report the blocks that the local replicas cannot read. From these reports the leader names
// lost data, and keeps the replicas that may have its last copy.

const (
	// maxUnreadableRanges bounds the ranges in a heartbeat.
	maxUnreadableRanges = 256
	// maxSummarizedChunks and maxNamedVolumes bound the summary of one copyset.
	maxSummarizedChunks = 256
	maxNamedVolumes     = 8
	// verifiedFor is how long a replica counts as verified after all of it was read or copied.
	verifiedFor = time.Minute
	// deliveryPause is the interval at which a caller checks whether the leader has a report.
	deliveryPause = 20 * time.Millisecond
)

// A damageReport is a numbered version of the report.
type damageReport struct {
	wire.Unreadable
	number   uint64
	verified map[chunk.CopysetID]time.Time // the verifications whose findings it includes
}

// damageReports holds the report that heartbeats carry.
type damageReports struct {
	updating  *semaphore.Weighted
	latest    atomic.Pointer[damageReport]
	delivered atomic.Uint64 // number of the last report that a leader has acknowledged
	requested chan struct{} // signaled when the leader asks for a verification

	mu       sync.Mutex
	wanted   []chunk.CopysetID // see wire.Heard.Verify
	verified map[chunk.CopysetID]time.Time
}

func newDamageReports() *damageReports {
	d := &damageReports{updating: semaphore.NewWeighted(1), requested: make(chan struct{}, 1), verified: make(map[chunk.CopysetID]time.Time)}
	d.latest.Store(&damageReport{Unreadable: wire.Unreadable{Unlocated: true}})
	return d
}

// next returns the report for a heartbeat, and its number.
func (d *damageReports) next() (*wire.Unreadable, uint64) {
	latest := d.latest.Load()
	report := latest.Unreadable
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, id := range d.wanted {
		if time.Since(latest.verified[id]) < verifiedFor {
			report.Verified = append(report.Verified, id)
		}
	}
	return &report, latest.number
}

// heard records the leader's reply to a report.
func (d *damageReports) heard(number uint64, verify []chunk.CopysetID) {
	d.delivered.Store(number)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.wanted = verify
	if len(verify) > 0 {
		select {
		case d.requested <- struct{}{}:
		default:
		}
	}
}

// markVerified records that all blocks of a replica were just read or copied.
func (d *damageReports) markVerified(id chunk.CopysetID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.verified[id] = time.Now()
}

// verifications returns the recent verifications, and the copysets that the leader wants verified.
func (d *damageReports) verifications() (map[chunk.CopysetID]time.Time, []chunk.CopysetID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.verified, func(_ chunk.CopysetID, at time.Time) bool { return time.Since(at) >= verifiedFor })
	return maps.Clone(d.verified), d.wanted
}

// watchDamage frees obsolete retained blocks and updates the report, until the server stops. It pauses
// between updates, so that it works for at most a tenth of the time.
func (s *Server) watchDamage() {
	for pause := time.Duration(0); sleep.For(s.ctx, pause) == nil; {
		began := time.Now()
		err := s.store.ReleaseRetained(s.ctx)
		if err == nil {
			_, err = s.updateDamage(s.ctx)
		}
		if err != nil && s.ctx.Err() == nil {
			s.log.Warn("cannot list the unreadable blocks, retrying", "err", err)
		}
		pause = max(indexPeriod, 9*time.Since(began))
	}
}

// updateDamage updates the report, and returns its number.
func (s *Server) updateDamage(ctx context.Context) (uint64, error) {
	d := s.unreadable
	if err := d.updating.Acquire(ctx, 1); err != nil {
		return 0, err
	}
	defer d.updating.Release(1)
	report := &damageReport{number: d.latest.Load().number + 1}
	report.verified, _ = d.verifications() // first, so that the report has their findings
	damaged, complete, err := s.store.Damaged()
	if err != nil {
		return 0, err
	}
	report.Unlocated = !complete
	for _, id := range slices.Sorted(maps.Keys(damaged)) {
		refs := damaged[id]
		var gaps []store.Gaps
		for _, ref := range refs[:min(len(refs), maxSummarizedChunks)] {
			some, err := s.store.ChunkGaps(ref)
			if err != nil {
				return 0, err
			}
			gaps = append(gaps, some...)
		}
		addGaps(&report.Unreadable, id, gaps, len(refs) > maxSummarizedChunks)
	}
	d.latest.Store(report)
	return report.number, nil
}

// publishDamage updates the report, and waits until the leader has it.
func (s *Server) publishDamage(ctx context.Context) error {
	number, err := s.updateDamage(ctx)
	if err != nil {
		return err
	}
	s.triggerHeartbeat()
	return sleep.Until(ctx, deliveryPause, func() (bool, error) { return s.unreadable.delivered.Load() >= number, nil })
}

// addGaps adds the gaps of one replica to a report. partial means that the replica has further gaps.
func addGaps(report *wire.Unreadable, id chunk.CopysetID, gaps []store.Gaps, partial bool) {
	if len(gaps) == 0 && !partial {
		return
	}
	summary := wire.DamagedCopyset{Copyset: id, Partial: partial, More: partial}
	for _, g := range gaps {
		switch {
		case slices.Contains(summary.Volumes, g.Ref.Volume):
		case len(summary.Volumes) < maxNamedVolumes:
			summary.Volumes = append(summary.Volumes, g.Ref.Volume)
		default:
			summary.More = true
		}
		summary.Blocks += hashBlocks(g.Part, g.Unreadable(), 0)
		if g.Retained != 0 {
			summary.Retained += hashBlocks(g.Part, g.Retained, g.Trusted)
		}
		for m := g.Unreadable(); m != 0; m &= m - 1 {
			block := wire.UnreadableRange{
				Copyset: id, Layer: chunk.LayerID{Ref: g.Ref, Seq: g.Seq}, Retained: g.Retained&m&-m != 0,
				Off: g.Off() + uint32(bits.TrailingZeros64(m))*chunk.BlockSize, Len: chunk.BlockSize,
			}
			summary.More = !addRange(report, block) || summary.More
		}
	}
	report.Copysets = append(report.Copysets, summary)
}

// addRange adds a range to a report, or joins it with the last one. It reports false if the report is full.
func addRange(report *wire.Unreadable, r wire.UnreadableRange) bool {
	if n := len(report.Ranges); n > 0 {
		if last := &report.Ranges[n-1]; last.Layer == r.Layer && last.Off+last.Len == r.Off && last.Retained == r.Retained {
			last.Len += r.Len
			return true
		}
	}
	if len(report.Ranges) == maxUnreadableRanges {
		return false
	}
	report.Ranges = append(report.Ranges, r)
	return true
}

// hashBlocks returns a hash of the positions of some blocks, and of the LSN of their version.
func hashBlocks(of chunk.Part, blocks uint64, version chunk.LSN) uint64 {
	h := fnv.New64a()
	for _, x := range []uint64{uint64(of.Ref.Volume), uint64(of.Ref.Index), uint64(of.Seq), uint64(of.Part), blocks, uint64(version)} {
		h.Write(binary.LittleEndian.AppendUint64(nil, x))
	}
	return h.Sum64()
}

// verifyReplicas verifies the replicas that the leader asks for, until the server stops. The leader asks
// before a replica becomes the only one, while another can still repair it.
func (s *Server) verifyReplicas() {
	for {
		select {
		case <-s.unreadable.requested:
		case <-s.ctx.Done():
			return
		}
		verified, wanted := s.unreadable.verifications()
		for _, id := range wanted {
			c := s.known(id)
			var err error
			if _, done := verified[id]; !done && c != nil {
				err = c.verify(s.ctx)
			}
			if _, reported := s.unreadable.latest.Load().verified[id]; err == nil && !reported {
				_, err = s.updateDamage(s.ctx)
			}
			if err != nil && s.ctx.Err() == nil {
				s.log.Info("verifying a replica failed, retrying", "copyset", id, "err", err)
			}
		}
	}
}

// verify prepares the local replica to become the only one.
func (c *copyset) verify(ctx context.Context) error {
	s := c.server
	if err := c.checkAll(ctx); err != nil {
		return err
	}
	if s.hasJournalDevice() {
		// If the last checkpoint predates the end of the resync, the loss of the device costs the whole replica.
		if s.store.Whole(c.id) == 0 {
			return errNotInSync
		}
		if err := s.store.Checkpoint(ctx); err != nil {
			return err
		}
	}
	s.unreadable.markVerified(c.id)
	return nil
}

// checkAll reads all blocks and records of the local replica, and repairs what it can.
func (c *copyset) checkAll(ctx context.Context) error {
	s := c.server
	pass := s.store.NewPass()
	for after := (chunk.Ref{}); ; {
		chunks, err := s.store.Survey(c.id, after, surveyed, 0)
		if err != nil || len(chunks) == 0 {
			return err
		}
		for _, survey := range chunks {
			bytes, err := pass.CheckChunk(ctx, survey.Ref)
			if err == nil {
				err = s.pace.wait(ctx, bytes)
			}
			if err != nil {
				return err
			}
			after = survey.Ref
		}
	}
}

// reportResync prepares the end of a resync, after which the leader may remove another replica. It
// waits until the leader knows of any blocks that this one could not get. whole means that the resync has
// compared every block.
func (c *copyset) reportResync(ctx context.Context, whole bool) error {
	s := c.server
	if whole && !s.hasJournalDevice() { // see verify
		s.unreadable.markVerified(c.id)
	}
	damaged, _, err := s.store.Damaged()
	switch {
	case err != nil:
		return err
	case len(damaged[c.id]) > 0:
		return s.publishDamage(ctx)
	}
	return nil
}
