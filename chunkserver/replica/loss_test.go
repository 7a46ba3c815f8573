package replica

import (
	"errors"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// submitted returns the error with which a core rejects an operation, or nil if it orders it.
func submitted(t *testing.T, c *Core, op chunk.Op) error {
	t.Helper()
	e := c.Step(Submit{Ticket: 1, Epoch: c.config.Epoch, Op: op})
	if len(e.Journal) == 1 {
		return nil
	}
	if len(e.Reply) != 1 || e.Reply[0].Err == nil {
		t.Fatalf("%v was neither ordered nor rejected: %+v", op.Kind, e)
	}
	return e.Reply[0].Err
}

func TestWriteMinimum(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		replicas              int
		other                 chunk.MemberState
		write, flatten, short bool
	}{
		{replicas: 3, other: chunk.Out, short: true},
		{replicas: 3, other: chunk.Syncing, short: true},
		{replicas: 2, other: chunk.Out, write: true, short: true},
		{replicas: 2, other: chunk.Syncing, write: true, short: true},
		{replicas: 1, other: chunk.Syncing, write: true, flatten: true},
	} {
		config := configuration(chunk.InSync, test.other)
		config.SetReplicaCount(test.replicas)
		c := New(1, 1, chunk.CopysetState{})
		c.Step(Configure{config})
		wrote, flattened := submitted(t, c, write(0)) == nil, submitted(t, c, chunk.Op{Kind: chunk.OpFlatten}) == nil
		if wrote != test.write || flattened != test.flatten || c.Short() != test.short {
			t.Errorf("%+v: got write %v, flatten %v, short %v", test, wrote, flattened, c.Short())
		}
	}
}

func TestLoss(t *testing.T) {
	t.Parallel()
	config := configuration(chunk.InSync, chunk.Syncing)
	config.SetReplicaCount(2)
	config.Loss = chunk.Loss{Attachment: 10, Volume: 4}
	primary := New(1, 1, chunk.CopysetState{LastEpoch: 2, Last: 7, Commit: 7})
	primary.Step(Configure{config})
	if primary.Serving() != 0 {
		t.Error("the primary serves before the loss is durable")
	}
	primary.Step(Durable{8})

	check := func(when string) {
		t.Helper()
		for _, test := range []struct {
			volume     chunk.VolumeID
			attachment uint64
			want       error
		}{{5, 9, chunk.ErrFenced}, {4, 10, chunk.ErrDamaged}, {4, 0, chunk.ErrDamaged}, {5, 0, nil}, {6, 10, nil}} {
			op := write(0)
			op.Ref.Volume, op.Token = test.volume, chunk.Token{Attachment: test.attachment}
			reply := primary.Step(Read{Epoch: primary.Serving(), Ref: op.Ref, Token: op.Token}).Reply
			if len(reply) != 1 || !errors.Is(reply[0].Err, test.want) {
				t.Errorf("%s: read %+v: got %+v", when, test, reply)
			}
			if test.attachment == 0 {
				continue // a reader
			}
			if err := submitted(t, primary, op); !errors.Is(err, test.want) {
				t.Errorf("%s: write %+v: got %v", when, test, err)
			}
		}
		primary.Step(Durable{primary.tail.last()})
	}
	check("after the loss")

	config.Epoch, config.Loss = config.Epoch+1, chunk.Loss{}
	primary.Step(Configure{config})
	check("after restoring older metadata")

	// The member that was declared lost returns. It discards its replica once, and not again when
	// its stream restarts.
	returned := New(2, config.Members[1].Incarnation, chunk.CopysetState{LastEpoch: 3, Last: 20, Commit: 20})
	for round, want := range []bool{true, false} {
		dropped := false
		for messages := primary.Step(PeerUp{2}).Send; len(messages) > 0; {
			var replies []Envelope
			for _, m := range messages {
				e := returned.Step(Receive{1, m.Message})
				dropped, replies = dropped || e.Drop, append(replies, e.Send...)
			}
			messages = nil
			for _, m := range replies {
				messages = append(messages, primary.Step(Receive{2, m.Message}).Send...)
			}
		}
		if _, _, _, pulling := returned.Pulling(); !pulling || dropped != want {
			t.Errorf("stream %d: pulling: %v, dropped: %v, want %v", round, pulling, dropped, want)
		}
	}
}

// A secondary of a recreated copyset has no blocks of the damaged volumes, and would serve zeros.
func TestLocalReadAfterLoss(t *testing.T) {
	t.Parallel()
	config := configuration(chunk.InSync, chunk.InSync)
	tokens := map[chunk.VolumeID]chunk.Token{lossVolume: lossToken(chunk.Loss{Attachment: 10, Volume: 4})}
	c := New(2, config.Members[1].Incarnation, chunk.CopysetState{LastEpoch: 1, Last: 1, Commit: 1, Tokens: tokens})
	c.Step(Configure{config})
	for _, test := range []struct {
		volume     chunk.VolumeID
		attachment uint64
		want       error
	}{{5, 9, chunk.ErrFenced}, {4, 10, chunk.ErrDamaged}, {4, 0, chunk.ErrDamaged}, {5, 0, nil}, {5, 10, nil}} {
		reply := c.Step(LocalRead{Epoch: config.Epoch, Ref: chunk.Ref{Volume: test.volume}, Token: chunk.Token{Attachment: test.attachment}}).Reply
		if len(reply) != 1 || !errors.Is(reply[0].Err, test.want) {
			t.Errorf("read %+v: got %+v", test, reply)
		}
	}
}

// After a loss, an LSN of an earlier epoch may denote another operation.
func TestCommitPointOfAnotherEpoch(t *testing.T) {
	c := New(2, 1, chunk.CopysetState{Last: 1, LastEpoch: 2, Tail: []chunk.Entry{{Epoch: 2, LSN: 1}}})
	members := []chunk.Member{{Chunkserver: 1, Incarnation: 1, State: chunk.InSync}, {Chunkserver: 2, Incarnation: 1, State: chunk.InSync}}
	c.Step(Configure{Config: chunk.Copyset{Epoch: 2, Primary: 1, Members: members}})
	if got := c.Step(Committed{Epoch: 1, LSN: 1}).Commit; got != 0 {
		t.Errorf("the commit point of epoch 1 has committed entry %d of epoch 2", got)
	}
	if got := c.Step(Committed{Epoch: 2, LSN: 1}).Commit; got != 1 {
		t.Errorf("the commit point is %d, want 1", got)
	}
}

func TestAcceptedLossKeepsReplica(t *testing.T) {
	t.Parallel()
	config := configuration(chunk.InSync, chunk.Syncing)
	c := New(2, config.Members[1].Incarnation, chunk.CopysetState{LastEpoch: 3, Last: 20, Commit: 20})
	accepted := map[chunk.VolumeID]chunk.Token{lossVolume: lossToken(chunk.Loss{Attachment: 10})}
	c.Step(Receive{1, Message{Kind: Probe, Epoch: config.Epoch, Round: 1, Config: &config}})
	c.Step(Receive{1, Message{Kind: Tokens, Epoch: config.Epoch, Round: 1, Tokens: accepted}})
	if e := c.Step(Receive{1, Message{Kind: Reset, Epoch: config.Epoch, Round: 1, LSN: 8}}); e.Drop || e.Reset == nil {
		t.Errorf("the member joins the stream with %+v", e)
	}
}
