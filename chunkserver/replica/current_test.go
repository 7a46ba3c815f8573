package replica

import (
	"errors"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// This file has the simulated leader's rules for current members, and the checks that go with them.

// impatient is the patience of a leader that often leaves only one member in sync.
const impatient = 3

// recordFence is the leader's record of a fence, which precedes its submission under config. It
// returns false if that configuration is outdated.
func (w *world) recordFence(config chunk.Copyset, op *chunk.Op) bool {
	if !config.HasCurrent() {
		return true
	}
	if config.Epoch != w.config.Epoch {
		return false
	}
	w.fences = append(w.fences, chunk.Fence{Volume: op.Ref.Volume, Token: op.Token})
	return true
}

// continueFromCurrent may replace the only in-sync member with a current one, even if the former runs.
// Without faults, it does so only if that member has disqualified itself.
func (s *sim) continueFromCurrent(next *chunk.Copyset, r *report) {
	disqualified := r.epoch == s.config.Epoch && slices.Contains(r.Corrupt, s.config.Primary)
	if s.quiet && !disqualified || inSync(next) > 1 || next.WriteMinimum() == 1 || s.rng.IntN(4) > 0 {
		return
	}
	i := s.rng.IntN(len(next.Members))
	m, cs := &next.Members[i], s.chunkserver(next.Members[i].Chunkserver)
	if !m.Current || m.State == chunk.InSync || cs.core == nil {
		return
	}
	next.Member(s.successor(next)).State = chunk.Out
	m.State, m.Incarnation = chunk.InSync, cs.run
	next.Fences = slices.Concat(next.Fences, s.fences)
	s.tally.continued++
}

// markCurrent sets and clears the marks of current members in the next configuration.
func (s *sim) markCurrent(next *chunk.Copyset, r *report) {
	fresh := r.epoch == s.config.Epoch
	resynced := false
	for _, m := range next.Members {
		before := s.config.Member(m.Chunkserver)
		if m.State == chunk.InSync && before.State == chunk.Syncing && fresh && slices.Contains(r.Synced, m.Chunkserver) {
			resynced = resynced || !before.Current
			next.Fences = nil
		}
	}
	for i := range next.Members {
		m := &next.Members[i]
		before := s.config.Member(m.Chunkserver)
		diverged := fresh && slices.Contains(r.Diverged, m.Chunkserver)
		switch {
		case m.State == chunk.InSync, before == nil, inSync(next) >= next.WriteMinimum(), m.Chunkserver == s.forgetful:
			m.Current = false
		case before.State == chunk.InSync:
			m.Current = true
		case diverged:
			s.tally.diverged++
			m.Current = !resynced && s.rng.IntN(4) > 0
		default:
			m.Current = m.Current && !resynced
		}
	}
}

// tallyEntry counts the entries that a primary journals for a current member's sake.
func (w *world) tallyEntry(cs *chunkserver, e *chunk.Entry) {
	switch config := &cs.core.config; {
	case cs.core.primary == nil, ancestry.IsMark(e.Op.Ref.Volume):
	case e.Epoch < config.Epoch && config.HasCurrent():
		w.tally.inherited++
	case e.Epoch == config.Epoch && len(e.Op.Data) == 0 && e.Op.Ref != milestone.Ref:
		w.tally.reissued++
	}
}

// entryOf returns an uncommitted entry of a member's history, even if the member has only its effect.
func (w *world) entryOf(id chunk.ChunkserverID, lsn chunk.LSN) *chunk.Entry {
	disk := &w.chunkserver(id).disk
	if lsn > disk.joined {
		return &disk.entries[lsn-1]
	}
	if !w.config.HasCurrent() || w.config.Member(id).State == chunk.InSync {
		w.fail("chunkserver %d is in sync, and was put on the stream at %d, but only %d is committed", id, disk.joined, len(w.committed))
	}
	return w.chunkserver(w.config.Primary).entry(lsn)
}

// commitJoined commits the entries whose effects a member has pulled, when that member becomes in
// sync. It regards them as committed, although the primary could not while others were current.
func (w *world) commitJoined() {
	before := w.configs[w.config.Epoch-1]
	for _, m := range w.config.Members {
		joined := w.chunkserver(m.Chunkserver).disk.joined
		if m.State == chunk.InSync && before.HasCurrent() && int(joined) > len(w.committed) {
			w.commit(w.chunkserver(before.Primary), chunk.LSN(len(w.committed)), joined)
		}
	}
}

// checkAgreed checks that a member that is reported as synced has the primary's fences.
func (w *world) checkAgreed(primary *chunkserver, id chunk.ChunkserverID) {
	for volume, token := range w.promised {
		if id != w.forgetful && w.chunkserver(id).disk.tokens[volume].Compare(token) < 0 {
			w.fail("chunkserver %d reports %d as synced, which lacks the fence %v of volume %d", primary.id, id, token, volume)
		}
	}
}

// checkFences checks that the primary of the latest configuration enforces every acknowledged fence.
func (w *world) checkFences(cs *chunkserver) {
	if cs.core.config.Epoch != w.config.Epoch || cs.id == w.forgetful {
		return
	}
	for volume, token := range w.promised {
		if cs.core.tokens[volume].Compare(token) < 0 {
			w.fail("chunkserver %d serves without the acknowledged fence %v of volume %d", cs.id, token, volume)
		}
	}
}

// A shownRead is the entry that a writer has read in a block.
type shownRead struct {
	attachment uint64
	lsn        chunk.LSN
}

// checkFinal checks that no earlier writer changes a block after its successor has read it.
func (w *world) checkFinal(b block, read shownRead) {
	if slices.Contains(w.unfenced, b.ref.Volume) {
		return
	}
	before := w.final[b]
	if read.lsn > before.lsn && w.committed[read.lsn-1].Op.Token.Attachment < before.attachment {
		w.fail("%v shows entry %d of an earlier writer, after writer %d has read entry %d", b, read.lsn, before.attachment, before.lsn)
	}
	w.final[b] = shownRead{max(read.attachment, before.attachment), max(read.lsn, before.lsn)}
}

// A lonePrimary is chunkserver 1, the only in-sync member. Member 2 is out and current.
type lonePrimary struct {
	*Core
	t *testing.T
}

// newLonePrimary returns a serving primary whose tail has a write to the first block of volume 1.
func newLonePrimary(t *testing.T) lonePrimary {
	write := chunk.Op{Kind: chunk.OpWrite, Ref: chunk.Ref{Volume: 1}, Len: chunk.BlockSize}
	c := New(1, 1, chunk.CopysetState{Promised: 1, Last: 1, LastEpoch: 1, Tail: []chunk.Entry{{Epoch: 1, LSN: 1, Op: write}}})
	c.Step(Configure{chunk.Copyset{Epoch: 2, Primary: 1, Members: []chunk.Member{
		{Chunkserver: 1, Incarnation: 1, State: chunk.InSync}, {Chunkserver: 2, State: chunk.Out, Current: true},
	}}})
	return lonePrimary{c, t}
}

// answer returns the error with which the primary answers a request, once its journal is durable.
func (p lonePrimary) answer(e Event) error {
	p.t.Helper()
	replies := p.Step(e).Reply
	if len(replies) == 0 {
		replies = p.Step(Durable{p.tail.last()}).Reply
	}
	if len(replies) != 1 {
		p.t.Fatalf("%+v has the replies %v", e, replies)
	}
	return replies[0].Err
}

func TestReadsBesideCurrentMember(t *testing.T) {
	p := newLonePrimary(t)
	fence := chunk.Op{Kind: chunk.OpFence, Ref: chunk.Ref{Volume: 2}, Token: chunk.Token{Attachment: 1}}
	if err := p.answer(Submit{Epoch: 2, Op: fence}); err != nil {
		t.Fatalf("fence: %v", err)
	}
	view := func(volume chunk.VolumeID, parent *chunk.View) *chunk.View { return chunk.NewView(volume, nil, parent) }
	for _, c := range []struct {
		name string
		view *chunk.View
		off  uint32
		want error
	}{
		{"a block with an uncommitted write", view(1, nil), 0, chunk.ErrNotReady},
		{"another block", view(1, nil), chunk.BlockSize, nil},
		{"a fenced volume", view(2, nil), 0, chunk.ErrNotReady},
		{"a clone of its clone", view(4, view(3, view(2, nil))), 0, chunk.ErrNotReady},
		{"a clone of another volume", view(5, view(1, nil)), 0, nil},
	} {
		err := p.answer(Read{Epoch: 2, Ref: chunk.Ref{Volume: c.view.Volume()}, Off: c.off, Len: chunk.BlockSize, View: c.view})
		if !errors.Is(err, c.want) {
			t.Errorf("read of %s: %v, want %v", c.name, err, c.want)
		}
	}
}

func TestBacklogIsBounded(t *testing.T) {
	p := newLonePrimary(t)
	for _, c := range []struct {
		kind chunk.OpKind
		want chunk.LSN
	}{{chunk.OpPurge, maxBacklog / 2}, {chunk.OpFence, maxBacklog}} {
		var err error
		for err == nil && p.tail.last() <= maxBacklog {
			err = p.answer(Submit{Epoch: 2, Op: chunk.Op{Kind: c.kind, Ref: chunk.Ref{Volume: 1}}})
		}
		if !errors.Is(err, chunk.ErrNotReady) || p.tail.last() != c.want {
			t.Errorf("%v: %v at LSN %d, want a rejection at %d", c.kind, err, p.tail.last(), c.want)
		}
	}
	if r := p.Report(); p.Idle() || !r.Backlogged {
		t.Errorf("the primary does not report its backlog: %+v", r)
	}
}

// A resync of the current member would destroy the only copy of the entries that the primary has lost.
func TestCurrentMemberExposesPrimaryThatLostEntries(t *testing.T) {
	for _, fenced := range []bool{false, true} {
		p := newLonePrimary(t)
		if fenced { // the fence takes the LSN of a lost entry
			p.answer(Submit{Epoch: 2, Op: chunk.Op{Kind: chunk.OpFence, Ref: chunk.Ref{Volume: 1}}})
		}
		config := p.Config()
		config.Epoch, config.Members = 3, slices.Clone(config.Members)
		config.Member(2).State = chunk.Syncing
		p.Step(Configure{config})
		p.Step(Receive{2, Message{Kind: Status, Epoch: 3, Round: 1, Last: 2, LastEpoch: 1, Committed: 2}})
		if r := p.Report(); !slices.Equal(r.Suspects, []chunk.ChunkserverID{1}) || len(r.Diverged) > 0 {
			t.Errorf("fenced %v: the report is %+v, want the primary as a suspect", fenced, r)
		}
	}
}
