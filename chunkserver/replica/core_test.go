package replica

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// configuration is one of chunkservers that all run as 1; chunkserver 1 is the primary.
func configuration(states ...chunk.MemberState) chunk.Copyset {
	c := chunk.Copyset{ID: 9, Epoch: 5, Primary: 1}
	for i, s := range states {
		c.Members = append(c.Members, chunk.Member{Chunkserver: chunk.ChunkserverID(i + 1), Incarnation: 1, State: s})
	}
	return c
}

func write(block int) chunk.Op {
	return chunk.Op{
		Kind:  chunk.OpWrite,
		Ref:   chunk.Ref{Volume: 5},
		Token: chunk.Token{Attachment: 1, Seq: 1},
		Off:   uint32(block * chunk.BlockSize),
		Len:   chunk.BlockSize,
	}
}

// history is the state of a store with entries of epochs, the first n of
// which are known to be committed.
func history(n int, epochs ...chunk.Epoch) chunk.CopysetState {
	s := chunk.CopysetState{Copyset: 9, Commit: chunk.LSN(n), Last: chunk.LSN(len(epochs))}
	for i, epoch := range epochs {
		s.LastEpoch = epoch
		if i >= n {
			s.Tail = append(s.Tail, chunk.Entry{Copyset: 9, Epoch: epoch, LSN: chunk.LSN(i + 1), Op: write(i)})
		}
	}
	return s
}

// TestSuspect: a primary does not go on with a member whose history can't be
// that of a member in sync.
func TestSuspect(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name    string
		status  Message
		suspect bool
	}{
		{"the same history", Message{Last: 4, LastEpoch: 4}, false},
		{"a part of the tail", Message{Last: 3, LastEpoch: 3}, false},
		{"all that is committed", Message{Last: 2, LastEpoch: 1}, false},
		{"less than is committed", Message{Last: 1, LastEpoch: 1}, true},
		{"nothing", Message{}, true},
		{"more, of an earlier epoch", Message{Last: 5, LastEpoch: 3}, true},
		{"more, by one turn of the ring", Message{Last: 3 + 16, LastEpoch: 3}, true},
		{"another last entry", Message{Last: 4, LastEpoch: 3}, true},
		{"another entry in the tail", Message{Last: 3, LastEpoch: 4}, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			c := New(1, 1, history(2, 1, 1, 3, 4))
			c.Step(Configure{configuration(chunk.InSync, chunk.InSync)})
			m := test.status
			m.Kind, m.Epoch, m.Round, m.LSN = Status, 5, 1, m.Last
			effects := c.Step(Receive{2, m})
			if got := len(effects.Suspects) > 0; got != test.suspect {
				t.Errorf("suspects %v", effects.Suspects)
			}
			if test.suspect && (len(effects.Send) > 0 || effects.Commit > 0) {
				t.Errorf("goes on: %+v", effects)
			}
			c.Step(Receive{2, Message{Kind: Ack, Epoch: 5, LSN: 4}})
			if serves := c.Serving() == 5; serves == test.suspect {
				t.Errorf("serves: %v", serves)
			}
		})
	}
}

// TestInherit: what only another member in sync has belongs to the history, and is
// asked for again if it was lost. A primary that lacks what is committed says so.
func TestInherit(t *testing.T) {
	t.Parallel()
	begin := func() *Core {
		c := New(1, 1, history(2, 1, 1, 3, 4))
		c.Step(Configure{configuration(chunk.InSync, chunk.InSync, chunk.InSync)})
		return c
	}
	status := Message{Kind: Status, Epoch: 5, Round: 1, LSN: 6, Last: 6, LastEpoch: 4, Committed: 4}
	entry := func(lsn chunk.LSN) Message {
		return Message{Kind: Append, Epoch: 5, Entry: chunk.Entry{Epoch: 4, LSN: lsn, Op: write(0)}}
	}

	c := begin()
	c.Step(Receive{3, Message{Kind: Status, Epoch: 5, Round: 1, LSN: 4, Last: 4, LastEpoch: 4}})
	if effects := c.Step(Receive{2, entry(5)}); len(effects.Send) != 1 || effects.Send[0].To != 3 {
		t.Fatalf("what another one lacks, too, is not passed on: %+v", effects)
	}
	if effects := c.Step(Receive{2, status}); len(effects.Send) != 1 || effects.Send[0].Message.Last != 5 || len(effects.Suspects) > 0 {
		t.Fatalf("when entry 6 was lost: %+v", effects)
	}
	status.Round = 2
	c.Step(Receive{2, entry(5)})
	c.Step(Receive{2, entry(6)})
	c.Step(Receive{2, status})
	c.Step(Receive{3, Message{Kind: Ack, Epoch: 5, LSN: 6}})
	if c.Serving() != 0 {
		t.Fatal("serves before what it has inherited is durable")
	}
	c.Step(Durable{6})
	if c.Serving() != 5 {
		t.Fatal("does not serve")
	}
	if effects := c.Step(Receive{2, entry(7)}); len(effects.Journal) > 0 {
		t.Errorf("inherits entries while it serves: %+v", effects)
	}

	c, status.Round, status.Committed = begin(), 1, 5
	if effects := c.Step(Receive{2, status}); !cmp.Equal(effects.Suspects, []chunk.ChunkserverID{1}) || len(effects.Send) > 0 {
		t.Errorf("when it lacks what is committed: %+v", effects)
	}
	if r := c.Report(); !cmp.Equal(r, Report{Suspects: []chunk.ChunkserverID{1}}) {
		t.Errorf("reports %+v", r)
	}
}

// A primary that lacks an entry reports itself, so it is not idle even if nothing else is pending.
func TestSuspectPrimaryIsNotIdle(t *testing.T) {
	t.Parallel()
	c := New(1, 1, history(2, 1, 1, 3, 4))
	c.Step(Configure{configuration(chunk.InSync, chunk.InSync)})
	c.Step(Receive{2, Message{Kind: Status, Epoch: 5, Round: 1, LSN: 6, Last: 6, LastEpoch: 4, Committed: 5}})
	// The same member then reports a history that matches, which leaves the primary nothing to wait for.
	c.Step(Receive{2, Message{Kind: Status, Epoch: 5, Round: 1, LSN: 4, Last: 4, LastEpoch: 4}})
	c.Step(Tick{})
	c.Step(Tick{})
	if r := c.Report(); c.Idle() || !cmp.Equal(r.Suspects, []chunk.ChunkserverID{1}) {
		t.Errorf("idle is %v with the report %+v", c.Idle(), r)
	}
	c.primary.missingEntry = false
	if !c.Idle() {
		t.Error("the primary has other work, so this test shows nothing")
	}
}

// TestOffer: a secondary sends what the primary lacks, unless their histories went
// different ways.
func TestOffer(t *testing.T) {
	t.Parallel()
	config := configuration(chunk.InSync, chunk.InSync)
	for _, test := range []struct {
		last   chunk.LSN
		epoch  chunk.Epoch
		offers int
	}{
		{1, 1, 2}, {2, 1, 2}, {3, 3, 1}, {4, 4, 0}, {5, 4, 0}, {3, 5, 0},
	} {
		c := New(2, 1, history(2, 1, 1, 3, 4))
		effects := c.Step(Receive{1, Message{Kind: Probe, Epoch: 5, Round: 1, Last: test.last, LastEpoch: test.epoch, Config: &config}})
		if n := len(effects.Send) - 1; n != test.offers || effects.Send[n].Message.Kind != Status {
			t.Errorf("to one that ends at %d.%d: %+v", test.epoch, test.last, effects.Send)
		}
	}
}

// TestSuspectForgetful: a member that acknowledged an entry must still have it
// when its connection has been replaced.
func TestSuspectForgetful(t *testing.T) {
	t.Parallel()
	for _, last := range []chunk.LSN{0, 1, 2} {
		c := New(1, 1, chunk.CopysetState{})
		c.Step(Configure{configuration(chunk.InSync, chunk.InSync)})
		c.Step(Receive{2, Message{Kind: Status, Epoch: 5, Round: 1}})
		c.Step(Submit{Ticket: 1, Epoch: 5, Op: write(0)})
		c.Step(Submit{Ticket: 2, Epoch: 5, Op: write(1)})
		c.Step(Receive{2, Message{Kind: Ack, Epoch: 5, LSN: 1}})
		c.Step(PeerUp{2})
		effects := c.Step(Receive{2, Message{Kind: Status, Epoch: 5, Round: 2, Last: last, LastEpoch: 5}})
		if got, want := len(effects.Suspects) > 0, last < 1; got != want {
			t.Errorf("ends at %d: suspects %v", last, effects.Suspects)
		}
	}
}

// TestLateStatusIsNoLie: an answer that an acknowledgement has overtaken tells
// less than is certain by now, which is no contradiction.
func TestLateStatusIsNoLie(t *testing.T) {
	t.Parallel()
	c := New(1, 1, chunk.CopysetState{})
	c.Step(Configure{configuration(chunk.InSync, chunk.InSync)})
	c.Step(Receive{2, Message{Kind: Status, Epoch: 5, Round: 1}})
	c.Step(Submit{Ticket: 1, Epoch: 5, Op: write(0)})
	c.Step(PeerUp{2})
	c.Step(Submit{Ticket: 2, Epoch: 5, Op: write(1)})
	c.Step(Durable{2})
	if effects := c.Step(Receive{2, Message{Kind: Ack, Epoch: 5, LSN: 1}}); effects.Commit != 1 {
		t.Fatalf("committed up to %d", effects.Commit)
	}
	effects := c.Step(Receive{2, Message{Kind: Status, Epoch: 5, Round: 2}})
	if len(effects.Suspects) > 0 {
		t.Errorf("suspects %v", effects.Suspects)
	}
	if len(effects.Send) != 1 || effects.Send[0].Message.Entry.LSN != 2 {
		t.Errorf("sends %v", effects.Send)
	}
}

// TestMinInSync: a primary takes writes only with a second copy in sync, or if
// there is none to be had; it serves reads, shuts writers out and frees space in any case.
func TestMinInSync(t *testing.T) {
	t.Parallel()
	const in, out = chunk.InSync, chunk.Out
	for _, test := range []struct {
		states []chunk.MemberState
		write  error
	}{
		{[]chunk.MemberState{in}, nil},
		{[]chunk.MemberState{in, in}, nil},
		{[]chunk.MemberState{in, out, in}, nil},
		{[]chunk.MemberState{in, out}, chunk.ErrNotReady},
		{[]chunk.MemberState{in, out, out}, chunk.ErrNotReady},
	} {
		c := New(1, 1, chunk.CopysetState{})
		c.Step(Configure{configuration(test.states...)})
		for _, m := range c.config.Members {
			c.Step(Receive{m.Chunkserver, Message{Kind: Status, Epoch: 5, Round: 1}})
		}
		if got := c.Step(Read{Ticket: 1, Epoch: 5, Len: chunk.BlockSize}).Reply; !cmp.Equal(got, []Reply{{Ticket: 1}}) {
			t.Errorf("%v: read: %v", test.states, got)
		}
		got := c.Step(Submit{Ticket: 2, Epoch: 5, Op: write(0)})
		if test.write == nil && (len(got.Journal) != 1 || len(got.Reply) != 0) {
			t.Errorf("%v: write: %+v", test.states, got)
		}
		if test.write != nil && (len(got.Journal) != 0 || len(got.Reply) != 1 || !errors.Is(got.Reply[0].Err, test.write)) {
			t.Errorf("%v: write: %+v", test.states, got)
		}
		for _, kind := range []chunk.OpKind{chunk.OpFence, chunk.OpPurge} {
			if got := c.Step(Submit{Ticket: 3, Epoch: 5, Op: chunk.Op{Kind: kind, Ref: write(0).Ref, Token: write(0).Token}}); len(got.Journal) != 1 {
				t.Errorf("%v: %v: %+v", test.states, kind, got)
			}
		}
		if short := test.write != nil; c.Short() != short && len(test.states) > 1 {
			t.Errorf("%v: waits for another copy: %v", test.states, !short)
		}
	}
}

// TestOthersIgnored: members that are out and strangers are not heard.
func TestOthersIgnored(t *testing.T) {
	t.Parallel()
	for _, from := range []chunk.ChunkserverID{3, 4} {
		c := New(1, 1, chunk.CopysetState{})
		c.Step(Configure{configuration(chunk.InSync, chunk.InSync, chunk.Out)})
		for _, m := range []Message{
			{Kind: Status, Epoch: 5, Round: 1, Last: 7},
			{Kind: Ack, Epoch: 5, LSN: 7},
			{Kind: Append, Epoch: 5, Entry: chunk.Entry{Epoch: 5, LSN: 1, Op: write(0)}},
		} {
			if diff := cmp.Diff(Effects{}, c.Step(Receive{from, m}), equateEmpty); diff != "" {
				t.Errorf("%v of chunkserver %d:\n%s", m.Kind, from, diff)
			}
		}
		if effects := c.Step(PeerUp{from}); len(effects.Send) > 0 {
			t.Errorf("chunkserver %d is sent %v", from, effects.Send)
		}
	}
}

// TestSecondaryHeedsPrimary: a secondary takes entries from the primary of its
// epoch only.
func TestSecondaryHeedsPrimary(t *testing.T) {
	t.Parallel()
	entry := chunk.Entry{Epoch: 5, LSN: 1, Op: write(0)}
	for _, test := range []struct {
		from  chunk.ChunkserverID
		epoch chunk.Epoch
		takes bool
	}{
		{1, 5, true}, {3, 5, false}, {1, 4, false}, {1, 6, false},
	} {
		c := New(2, 1, chunk.CopysetState{})
		c.Step(Configure{configuration(chunk.InSync, chunk.InSync, chunk.InSync)})
		effects := c.Step(Receive{test.from, Message{Kind: Append, Epoch: test.epoch, Entry: entry}})
		if takes := len(effects.Journal) > 0; takes != test.takes {
			t.Errorf("from chunkserver %d in epoch %d: journals %v", test.from, test.epoch, effects.Journal)
		}
	}
}

// TestProbeSpeaksForItself: no member can probe under another chunkserver's configuration,
// and an old configuration is ignored.
func TestProbeSpeaksForItself(t *testing.T) {
	t.Parallel()
	config := configuration(chunk.InSync, chunk.InSync, chunk.InSync)
	probe := Message{Kind: Probe, Epoch: 5, Round: 1, Config: &config}
	for _, test := range []struct {
		from     chunk.ChunkserverID
		promised chunk.Epoch
		answers  bool
	}{
		{1, 0, true}, {1, 5, true}, {1, 6, false}, {3, 0, false},
	} {
		c := New(2, 1, chunk.CopysetState{Promised: test.promised})
		effects := c.Step(Receive{test.from, probe})
		if answers := len(effects.Send) > 0; answers != test.answers {
			t.Errorf("from chunkserver %d, having promised %d: %+v", test.from, test.promised, effects)
		}
		if promises := effects.Promise != 0; promises != (test.answers && test.promised < 5) {
			t.Errorf("from chunkserver %d, having promised %d: promises %d", test.from, test.promised, effects.Promise)
		}
	}
	if effects := New(2, 1, chunk.CopysetState{}).Step(Receive{1, Message{Kind: Probe, Epoch: 5}}); len(effects.Send) > 0 {
		t.Errorf("without a configuration: %+v", effects)
	}
}

var equateEmpty = cmp.Transformer("nilIfEmpty", func(e Effects) map[string]int {
	return map[string]int{
		"promise": int(e.Promise), "journal": len(e.Journal), "send": len(e.Send),
		"reply": len(e.Reply), "commit": int(e.Commit), "suspects": len(e.Suspects),
	}
})

// TestNoAllocation: ordering, acknowledging and reading allocate nothing.
func TestNoAllocation(t *testing.T) {
	c := New(1, 1, chunk.CopysetState{})
	c.Step(Configure{configuration(chunk.InSync, chunk.InSync)})
	c.Step(Receive{2, Message{Kind: Status, Epoch: 5, Round: 1}})
	secondary := New(2, 1, chunk.CopysetState{})
	secondary.Step(Configure{c.config})
	lsn := chunk.LSN(0)
	op := write(0)
	round := func() {
		lsn++
		effects := c.Step(Submit{Ticket: Ticket(lsn), Epoch: 5, Op: op})
		m := effects.Send[0].Message
		c.Step(Read{Ticket: 0, Epoch: 5, Ref: op.Ref, Len: chunk.BlockSize})
		secondary.Step(Receive{1, m})
		secondary.Step(Durable{lsn})
		c.Step(Durable{lsn})
		if effects := c.Step(Receive{2, Message{Kind: Ack, Epoch: 5, LSN: lsn}}); len(effects.Reply) != 2 {
			t.Fatalf("LSN %d: %+v", lsn, effects)
		}
	}
	for range 100 {
		round()
	}
	if n := testing.AllocsPerRun(1000, round); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

// TestLeave: a chunkserver that is no member any more drops what it has, once, and claims
// no longer to have it.
func TestLeave(t *testing.T) {
	t.Parallel()
	c := New(3, 1, history(2, 1, 1, 4))
	config := configuration(chunk.InSync, chunk.InSync)
	if effects := c.Step(Configure{config}); !effects.Drop || effects.Promise != config.Epoch {
		t.Errorf("told that it is no member: %+v", effects)
	}
	config.Epoch++
	if effects := c.Step(Configure{config}); effects.Drop {
		t.Error("it drops what it does not have")
	}
	if effects := c.Step(Seal{Ticket: 1, Epoch: config.Epoch + 1}); effects.Reply[0] != (Reply{Ticket: 1}) {
		t.Errorf("sealed, it answers %+v", effects.Reply)
	}
	if last, durable := c.End(); last != 0 || !durable {
		t.Errorf("its history ends at %d, durably: %v", last, durable)
	}
}

// TestSettle: who asks is answered when all that was ordered before is durable, or as soon as
// that makes no difference any more.
func TestSettle(t *testing.T) {
	t.Parallel()
	asked := func(ticket Ticket, epoch chunk.Epoch, events ...Event) (replies []Reply) {
		c := New(1, 1, history(2, 1, 1, 4))
		config := configuration(chunk.InSync)
		c.Step(Configure{config})
		c.Step(Submit{Ticket: 8, Epoch: 5, Op: write(0)})
		c.Step(Submit{Ticket: 9, Epoch: 5, Op: write(1)})
		for _, e := range append([]Event{Settle{ticket, epoch}}, events...) {
			for _, r := range c.Step(e).Reply {
				if r.Ticket == ticket {
					replies = append(replies, r)
				}
			}
		}
		return replies
	}
	next := configuration(chunk.Out, chunk.InSync, chunk.InSync)
	next.Epoch, next.Primary = 6, 2
	for _, test := range []struct {
		name   string
		epoch  chunk.Epoch
		events []Event
		want   []Reply
	}{
		{"too little is durable", 5, []Event{Durable{4}, Tick{}}, nil},
		{"all is durable", 5, []Event{Durable{4}, Durable{5}, Durable{6}}, []Reply{{Ticket: 1}}},
		{"the epoch is over", 4, nil, []Reply{{Ticket: 1, Err: chunk.ErrStaleEpoch}}},
		{"the epoch ends", 5, []Event{Seal{2, 6}}, []Reply{{Ticket: 1, Err: chunk.ErrStaleEpoch}}},
		{"the next one begins", 5, []Event{Configure{next}, Durable{5}}, []Reply{{Ticket: 1, Err: chunk.ErrStaleEpoch}}},
	} {
		if diff := cmp.Diff(test.want, asked(1, test.epoch, test.events...), cmp.Comparer(func(a, b error) bool { return a == b })); diff != "" {
			t.Errorf("%s (-want +got):\n%s", test.name, diff)
		}
	}

	// A primary that was restarted may lack something: no member may rely on its content.
	restarted := New(1, 2, history(3, 1, 1, 4))
	restarted.Step(Configure{configuration(chunk.InSync, chunk.InSync, chunk.Out)})
	if replies := restarted.Step(Settle{1, 5}).Reply; len(replies) != 1 || replies[0].Err != chunk.ErrNotReady {
		t.Errorf("a primary that was restarted answers %+v", replies)
	}

	// A member that leaves its history has all of it durable then.
	c := New(3, 1, history(3, 1, 1, 4))
	config := configuration(chunk.InSync, chunk.InSync, chunk.Syncing)
	c.Step(Configure{config})
	c.Step(Receive{1, Message{Kind: Probe, Epoch: 5, Round: 1, Config: &config}})
	c.Step(Receive{1, Message{Kind: Reset, Epoch: 5, Round: 1, LSN: 7, LastEpoch: 4}})
	c.Step(Receive{1, Message{Kind: Append, Epoch: 5, Entry: chunk.Entry{Epoch: 5, LSN: 8, Op: write(0)}}})
	if replies := c.Step(Settle{1, 5}).Reply; len(replies) > 0 {
		t.Errorf("what has just come is settled: %+v", replies)
	}
	c.Step(Receive{1, Message{Kind: Probe, Epoch: 5, Round: 2, Config: &config}})
	if replies := c.Step(Receive{1, Message{Kind: Reset, Epoch: 5, Round: 2, LSN: 2, LastEpoch: 1}}).Reply; len(replies) != 1 || replies[0].Err != nil {
		t.Errorf("a member that goes on elsewhere answers %+v", replies)
	}
}

// What a step hands out is there until the next one, also if it is committed at once.
func TestEffectsLastUntilTheNextStep(t *testing.T) {
	t.Parallel()
	c := New(2, 1, chunk.CopysetState{Copyset: 9})
	config := configuration(chunk.InSync, chunk.InSync)
	c.Step(Receive{1, Message{Kind: Probe, Epoch: 5, Round: 1, Config: &config}})
	op := write(1)
	op.Data = []byte("data")
	lend(&op)
	effects := c.Step(Receive{1, Message{Kind: Append, Epoch: 5, Entry: chunk.Entry{Copyset: 9, Epoch: 5, LSN: 1, Commit: 1, Op: op}}})
	op.Unpin()
	if effects.Commit != 1 || len(effects.Journal) != 1 {
		t.Fatalf("commits %d, and journals %v", effects.Commit, effects.Journal)
	}
	if data := effects.Journal[0].Op.Data; string(data) != "data" {
		t.Errorf("journals %x", data)
	}
	c.Step(Tick{})
	if string(op.Data) == "data" {
		t.Error("the data is never unpinned")
	}
}
