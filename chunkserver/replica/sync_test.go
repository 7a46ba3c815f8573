package replica

import (
	"errors"
	"maps"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// syncingPeer returns a primary whose member 2 is in sync, and 3 is syncing on
// the stream of round 1.
func syncingPeer(s chunk.CopysetState) *Core {
	c := New(1, 1, s)
	c.Step(Configure{configuration(chunk.InSync, chunk.InSync, chunk.Syncing)})
	c.Step(Receive{2, Message{Kind: Status, Epoch: 5, Round: 1, LSN: s.Last, Last: s.Last, LastEpoch: s.LastEpoch}})
	c.Step(Receive{3, Message{Kind: Status, Epoch: 5, Round: 1}})
	return c
}

// TestBackPressure: a member that is syncing holds operations back when it is
// too far behind, until it catches up, loses its stream, or is given up.
func TestBackPressure(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*Core) Effects{
		"caught up":      func(c *Core) Effects { return c.Step(Receive{3, Message{Kind: Ack, Epoch: 5, LSN: 1}}) },
		"new connection": func(c *Core) Effects { return c.Step(PeerUp{3}) },
		"given up": func(c *Core) Effects {
			for range maxIdle - 1 {
				if effects := c.Step(Tick{}); len(effects.Journal) > 0 {
					t.Errorf("goes on after too short a while")
				}
			}
			return c.Step(Tick{})
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := syncingPeer(chunk.CopysetState{})
			c.Step(Receive{3, Message{Kind: Ack, Epoch: 5}})
			for i := range maxBehind {
				if effects := c.Step(Submit{Ticket: Ticket(i + 1), Epoch: 5, Op: write(i)}); len(effects.Journal) != 1 {
					t.Fatalf("operation %d waits", i+1)
				}
			}
			c.Step(Receive{2, Message{Kind: Ack, Epoch: 5, LSN: maxBehind}})
			if effects := c.Step(Submit{Ticket: 100, Epoch: 5, Op: write(100)}); len(effects.Journal)+len(effects.Reply) != 0 {
				t.Fatalf("does not wait: %+v", effects)
			}
			effects := end(c)
			if len(effects.Journal) != 1 || effects.Journal[0].LSN != maxBehind+1 {
				t.Errorf("does not go on: %+v", effects)
			}
			again := c.Step(Receive{3, Message{Kind: Status, Epoch: 5, Round: 1}})
			if len(again.Send) > 0 {
				t.Errorf("goes on with the same stream: %+v", again.Send)
			}
			if r := c.Report(); len(r.Synced) > 0 || slices.Contains(r.Lagging, 3) != (name == "given up") {
				t.Errorf("reports %+v", r)
			}
		})
	}
}

// TestForgottenPull: a member whose disk goes back to before it had pulled everything contradicts
// itself, even without later writes.
func TestForgottenPull(t *testing.T) {
	t.Parallel()
	c := syncingPeer(chunk.CopysetState{Last: 7, Commit: 7, LastEpoch: 4})
	c.Step(Need{Ticket: 1, Epoch: 5, Chunkserver: 3, Round: 1})
	last, _ := c.End()
	c.Step(Durable{last})
	c.Step(Receive{2, Message{Kind: Ack, Epoch: 5, LSN: last}})
	c.Step(Receive{3, Message{Kind: Ack, Epoch: 5, LSN: last}})
	if r := c.Report(); !slices.Contains(r.Synced, 3) {
		t.Fatalf("reports %+v", r)
	}
	next := configuration(chunk.InSync, chunk.InSync, chunk.InSync)
	next.Epoch++
	c.Step(Configure{next})
	c.Step(Receive{3, Message{Kind: Status, Epoch: 6, Round: 1, LSN: 7, Last: 7, LastEpoch: 4}})
	if r := c.Report(); !slices.Contains(r.Suspects, 3) {
		t.Errorf("reports %+v", r)
	}
}

// TestDoubt: a store that is not whole is trusted when the others go on with it, and not for being
// named as in sync.
func TestDoubt(t *testing.T) {
	t.Parallel()
	status := Message{Kind: Status, Epoch: 5, Round: 1, LSN: 7, Last: 7, LastEpoch: 4}
	for self, events := range map[chunk.ChunkserverID][]Event{
		1: {Tick{}, Receive{2, status}, Receive{3, status}, Tick{}},
		2: {Tick{}, Receive{1, Message{Kind: Commit, Epoch: 5, LSN: 7}}},
		3: {Receive{1, Message{Kind: Append, Epoch: 5, Entry: chunk.Entry{Epoch: 5, LSN: 8, Op: write(0)}}}},
	} {
		c := New(self, 1, chunk.CopysetState{Last: 7, Commit: 7, LastEpoch: 4})
		c.Doubt()
		for i, e := range append([]Event{Configure{configuration(chunk.InSync, chunk.InSync, chunk.InSync)}}, events...) {
			if trusted := c.Step(e).Trust; trusted != (i == len(events)) {
				t.Errorf("chunkserver %d, event %d: trusted: %v", self, i, trusted)
			}
		}
	}
}

// TestWhatWaitsIsAnswered: what waits for a hold or to be ordered is sent away
// with the epoch, and the end of a hold is no use behind it.
func TestWhatWaitsIsAnswered(t *testing.T) {
	t.Parallel()
	c := syncingPeer(chunk.CopysetState{})
	op := write(0)
	c.Step(Hold{Ticket: 1, Epoch: 5, Chunkserver: 3, Round: 1, Ref: op.Ref, Off: op.Off, Len: op.Len})
	c.Step(Submit{Ticket: 2, Epoch: 5, Op: write(1)})
	c.Step(Hold{Ticket: 3, Epoch: 5, Chunkserver: 3, Round: 1, Ref: op.Ref, Off: op.Off, Len: op.Len})
	c.Step(Submit{Ticket: 4, Epoch: 5, Op: op})
	var tickets []Ticket
	for _, r := range c.Step(Seal{Ticket: 5, Epoch: 6}).Reply {
		if stale := errors.Is(r.Err, chunk.ErrStaleEpoch); stale != (r.Ticket != 5) {
			t.Errorf("answer to %d: %v", r.Ticket, r.Err)
		}
		tickets = append(tickets, r.Ticket)
	}
	slices.Sort(tickets)
	if !slices.Equal(tickets, []Ticket{2, 3, 4, 5}) {
		t.Errorf("answers %v", tickets)
	}
	if effects := c.Step(Release{Ticket: 1, Copies: make([]chunk.Copy, 1)}); len(effects.Send)+len(effects.Reply) != 0 {
		t.Errorf("releases after the end: %+v", effects)
	}
}

// A barrier fails for a deferred write as for an uncommitted one, and only on the blocks of that write.
func TestBarrier(t *testing.T) {
	t.Parallel()
	c := syncingPeer(chunk.CopysetState{})
	op := write(0)
	expect := func(when string, want error) {
		t.Helper()
		if err := c.Barrier(5, op.Ref, op.Off, op.Len); err != want {
			t.Errorf("%s: %v, want %v", when, err, want)
		}
		if err := c.Barrier(5, op.Ref, op.Len, op.Len); err != nil {
			t.Errorf("%s, on the next block: %v", when, err)
		}
	}
	c.Step(Hold{Ticket: 1, Epoch: 5, Chunkserver: 3, Round: 1, Ref: op.Ref, Off: op.Off, Len: op.Len})
	expect("before the write", nil)
	c.Step(Submit{Ticket: 2, Epoch: 5, Op: op})
	expect("while it is deferred", chunk.ErrNotReady)
	c.Step(Release{Ticket: 1})
	c.Step(Durable{1})
	expect("while it is uncommitted", chunk.ErrNotReady)
	c.Step(Receive{2, Message{Kind: Ack, Epoch: 5, LSN: 1}})
	expect("after its commit", nil)
	if err := c.Barrier(4, op.Ref, op.Off, op.Len); err != chunk.ErrStaleEpoch {
		t.Errorf("in an earlier epoch: %v", err)
	}

	config := configuration(chunk.InSync, chunk.Out, chunk.Out)
	config.Members[1].Current = true
	alone := New(1, 1, chunk.CopysetState{})
	alone.Step(Configure{config})
	if err := alone.Barrier(5, op.Ref, op.Off, op.Len); alone.Serving() != 5 || err != chunk.ErrNotReady {
		t.Errorf("with a current member, serving epoch %d: %v", alone.Serving(), err)
	}
}

// Copies may refer to the blocks of a chunk's relatives, so those must not change until the copies
// are sent.
func TestHoldCoversRelatives(t *testing.T) {
	t.Parallel()
	c := syncingPeer(chunk.CopysetState{})
	op := write(0)
	clone := chunk.Ref{Volume: op.Ref.Volume + 1, Index: op.Ref.Index}
	c.Step(Hold{Ticket: 1, Epoch: 5, Chunkserver: 3, Round: 1, Ref: clone, Off: op.Off, Len: op.Len, Relatives: true})
	if effects := c.Step(Submit{Ticket: 2, Epoch: 5, Op: op}); len(effects.Journal) != 0 {
		t.Fatal("a write to a relative was ordered during the hold")
	}
	effects := c.Step(Release{Ticket: 1, Copies: make([]chunk.Copy, 2)})
	if first := effects.Send[0].Message; len(first.Copies) != 2 || first.LSN != 0 || len(effects.Journal) != 1 {
		t.Errorf("release = %+v, want both copies and then the write", effects)
	}
}

// A purge has no range, and may change any part of its chunk.
func TestHoldDelaysPurge(t *testing.T) {
	t.Parallel()
	c := syncingPeer(chunk.CopysetState{})
	op := write(0)
	c.Step(Hold{Ticket: 1, Epoch: 5, Chunkserver: 3, Round: 1, Ref: op.Ref, Off: op.Off, Len: op.Len})
	if effects := c.Step(Submit{Ticket: 2, Epoch: 5, Op: chunk.Op{Kind: chunk.OpPurge, Ref: op.Ref}}); len(effects.Journal)+len(effects.Reply) != 0 {
		t.Fatalf("during the hold: %+v", effects)
	}
	if effects := c.Step(Release{Ticket: 1}); len(effects.Journal) != 1 {
		t.Errorf("after the hold: %+v", effects)
	}
}

// TestFencedWhileWaiting: a writer that is replaced while its operation waits
// for a hold is shut out, too.
func TestFencedWhileWaiting(t *testing.T) {
	t.Parallel()
	c := syncingPeer(chunk.CopysetState{})
	op := write(0)
	c.Step(Hold{Ticket: 1, Epoch: 5, Chunkserver: 3, Round: 1, Ref: op.Ref, Off: op.Off, Len: op.Len})
	c.Step(Submit{Ticket: 2, Epoch: 5, Op: op})
	c.Step(Submit{Ticket: 3, Epoch: 5, Op: chunk.Op{Kind: chunk.OpFence, Ref: op.Ref, Token: chunk.Token{Attachment: 2, Seq: 1}}})
	effects := c.Step(Release{Ticket: 1})
	if len(effects.Journal) != 0 || len(effects.Reply) != 1 || !errors.Is(effects.Reply[0].Err, chunk.ErrFenced) {
		t.Errorf("after the hold: %+v", effects)
	}
}

// TestTokensArriveWhole: however many volumes there are, a member that is put
// on a stream knows the tokens of all of them, and of no others.
func TestTokensArriveWhole(t *testing.T) {
	t.Parallel()
	tokens := make(map[chunk.VolumeID]chunk.Token)
	for v := range chunk.VolumeID(2*maxTokens + 1) {
		tokens[v+1] = chunk.Token{Attachment: uint64(v) + 1, Seq: 1}
	}
	c := New(1, 1, chunk.CopysetState{Tokens: tokens})
	c.Step(Configure{configuration(chunk.InSync, chunk.InSync, chunk.Syncing)})
	member := New(3, 1, chunk.CopysetState{Tokens: map[chunk.VolumeID]chunk.Token{1 << 40: {Attachment: 9, Seq: 9}}})
	config := c.Config()
	member.Step(Receive{1, Message{Kind: Probe, Epoch: 5, Round: 1, Config: &config}})
	var reset *History
	for _, e := range c.Step(Receive{3, Message{Kind: Status, Epoch: 5, Round: 1}}).Send {
		if len(e.Message.Tokens) > maxTokens {
			t.Errorf("a message with %d tokens", len(e.Message.Tokens))
		}
		if effects := member.Step(Receive{1, e.Message}); effects.Reset != nil {
			reset = effects.Reset
		}
	}
	if reset == nil || !maps.Equal(reset.Tokens, tokens) || !maps.Equal(member.tokens, tokens) {
		t.Errorf("not all tokens have come")
	}
	if primary, epoch, round, ok := member.Pulling(); primary != 1 || epoch != 5 || round != 1 || !ok {
		t.Errorf("pulls from %d in epoch %d, round %d: %v", primary, epoch, round, ok)
	}
}

// TestStanding: a run has a part in the copyset only if a configuration names
// it, and until it promises a larger epoch.
func TestStanding(t *testing.T) {
	t.Parallel()
	for _, state := range []chunk.MemberState{chunk.InSync, chunk.Syncing, chunk.Out} {
		config := configuration(chunk.InSync, state)
		for _, test := range []struct {
			id   chunk.ChunkserverID
			run  chunk.Incarnation
			want chunk.MemberState
		}{{2, 1, state}, {2, 2, 0}, {3, 1, 0}} {
			c := New(test.id, test.run, chunk.CopysetState{})
			effects := c.Step(Configure{config})
			if got := c.Standing(); got != test.want {
				t.Errorf("run %d of chunkserver %d is %v, want %v", test.run, test.id, got, test.want)
			}
			if effects.Trust != (test.want == chunk.InSync) {
				t.Errorf("a member that is %v is trusted: %v", test.want, effects.Trust)
			}
			if _, _, _, ok := c.Pulling(); ok {
				t.Errorf("a member that is %v pulls before it is on a stream", test.want)
			}
			c.Step(Seal{Ticket: 1, Epoch: 6})
			if c.Standing() != 0 {
				t.Errorf("is %v behind the end of its epoch", c.Standing())
			}
		}
	}
}

// TestShed: only a copy that is out sheds parts, while two others are in sync and
// it is not sealed. It is not what its history says then.
func TestShed(t *testing.T) {
	t.Parallel()
	parts := []chunk.Part{{Ref: write(0).Ref, Seq: 1, Part: 2}, {Ref: write(0).Ref, Seq: 2, Part: 3}}
	for _, test := range []struct {
		name   string
		states []chunk.MemberState // the last is its own
		epoch  chunk.Epoch
		want   error
	}{
		{"out", []chunk.MemberState{chunk.InSync, chunk.InSync, chunk.Out}, 5, nil},
		{"out, and one is in sync", []chunk.MemberState{chunk.InSync, chunk.Syncing, chunk.Out}, 5, chunk.ErrNotReady},
		{"syncing", []chunk.MemberState{chunk.InSync, chunk.InSync, chunk.Syncing}, 5, chunk.ErrStaleEpoch},
		{"in sync", []chunk.MemberState{chunk.InSync, chunk.InSync, chunk.InSync}, 5, chunk.ErrStaleEpoch},
		{"no member", []chunk.MemberState{chunk.InSync, chunk.InSync}, 5, chunk.ErrStaleEpoch},
		{"another epoch", []chunk.MemberState{chunk.InSync, chunk.InSync, chunk.Out}, 4, chunk.ErrStaleEpoch},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			c := New(3, 7, history(2, 1, 1, 2)) // a later run than the one that was out
			c.Step(Configure{configuration(test.states...)})
			e := c.Step(Shed{Ticket: 1, Epoch: test.epoch, Parts: parts})
			if len(e.Reply) != 1 || !errors.Is(e.Reply[0].Err, test.want) {
				t.Fatalf("answers %+v, want %v", e.Reply, test.want)
			}
			if done := e.Reset != nil && e.Reset.LSN == 3 && e.Reset.LastEpoch == 2 && len(e.Copies) == 2 && e.Copies[1].Part == parts[1]; done != (test.want == nil) {
				t.Errorf("does %+v", e)
			}
			c.Step(Seal{Ticket: 2, Epoch: 6})
			if e := c.Step(Shed{Ticket: 3, Epoch: 5, Parts: parts}); !errors.Is(e.Reply[0].Err, chunk.ErrStaleEpoch) || len(e.Copies) > 0 {
				t.Errorf("when it is sealed: %+v", e)
			}
		})
	}
}

// Shed retains the blocks in Keep. With nothing to free, it leaves the replica whole.
func TestShedKeepsLiveBlocks(t *testing.T) {
	t.Parallel()
	c := New(3, 7, history(2, 1, 1, 2))
	c.Step(Configure{configuration(chunk.InSync, chunk.InSync, chunk.Out)})
	if e := c.Step(Shed{Ticket: 1, Epoch: 5}); len(e.Reply) != 1 || e.Reply[0].Err != nil || e.Reset != nil {
		t.Errorf("Shed of no parts = %+v, want only a successful reply", e)
	}
	part := chunk.Part{Ref: write(0).Ref, Seq: 1, Part: 2}
	e := c.Step(Shed{Ticket: 2, Epoch: 5, Parts: []chunk.Part{part}, Keep: map[chunk.Part]uint64{part: 0b101}})
	if len(e.Copies) != 1 || e.Copies[0].Data != 0b101 || e.Reset == nil {
		t.Errorf("Shed = %+v, want a reset and a copy that keeps blocks 0 and 2", e)
	}
}

// TestStrangersTakeNoPart: a member that is out, or that a configuration does
// not name, heeds nothing that its primary says.
func TestStrangersTakeNoPart(t *testing.T) {
	t.Parallel()
	for _, id := range []chunk.ChunkserverID{3, 4} {
		config := configuration(chunk.InSync, chunk.InSync, chunk.Out)
		c := New(id, 1, chunk.CopysetState{})
		c.Step(Configure{config})
		for _, m := range []Message{
			{Kind: Probe, Epoch: 5, Round: 1, Config: &config},
			{Kind: Tokens, Epoch: 5, Round: 1},
			{Kind: Reset, Epoch: 5, Round: 1, LSN: 3, LastEpoch: 4},
			{Kind: Copies, Epoch: 5, Round: 1, Copies: make([]chunk.Copy, 1)},
			{Kind: Append, Epoch: 5, Entry: chunk.Entry{Epoch: 5, LSN: 1, Op: write(0)}},
			{Kind: Commit, Epoch: 5, LSN: 1},
		} {
			e := c.Step(Receive{1, m})
			if e.Reset != nil || len(e.Journal)+len(e.Copies)+len(e.Send) > 0 || e.Trust || e.Commit != 0 {
				t.Errorf("chunkserver %d heeds a %v: %+v", id, m.Kind, e)
			}
		}
	}
}
