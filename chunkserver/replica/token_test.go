package replica

import (
	"errors"
	"maps"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func fenceOp(volume chunk.VolumeID, attachment uint64) chunk.Op {
	return chunk.Op{Kind: chunk.OpFence, Ref: chunk.Ref{Volume: volume}, Token: chunk.Token{Attachment: attachment, Seq: 1}}
}

// withRangeFence returns a primary that rejects the attachments up to 6 for the volumes 2 to 7.
func withRangeFence(t *testing.T) *Core {
	tokens := map[chunk.VolumeID]chunk.Token{1: {Attachment: 1}, 2: {Attachment: 4}, 3: {Attachment: 6}}
	c := New(1, 1, chunk.CopysetState{Tokens: tokens})
	c.Step(Configure{configuration(chunk.InSync, chunk.Syncing)})

	ops, _, err := c.PlanRangeFences(c.config.Epoch, []chunk.VolumeRange{{First: 2, Last: 7}}, 9)
	if err != nil || len(ops) != 1 {
		t.Fatalf("the plan is %v, %v", ops, err)
	}
	if err := submitted(t, c, ops[0]); err != nil || len(c.tokens) != 2 {
		t.Fatalf("the fence leaves %v, %v", c.tokens, err)
	}

	shorter := ops[0]
	shorter.Token = chunk.Token{Attachment: 9, Seq: 3}
	if err := submitted(t, c, shorter); !errors.Is(err, chunk.ErrFenced) {
		t.Fatalf("a shorter range with a higher floor: %v", err)
	}
	return c
}

func TestRangeFence(t *testing.T) {
	t.Parallel()
	primary := withRangeFence(t)
	config := primary.Config()
	both := configuration(chunk.InSync, chunk.InSync)
	both.Epoch++

	restarted := New(2, 1, chunk.CopysetState{Tokens: maps.Clone(primary.tokens)})
	restarted.Step(Configure{both})
	resynced := New(2, 1, chunk.CopysetState{})
	resynced.Step(Receive{1, Message{Kind: Probe, Epoch: config.Epoch, Round: 1, Config: &config}})
	for _, e := range primary.Step(Receive{2, Message{Kind: Status, Epoch: config.Epoch, Round: 1}}).Send {
		resynced.Step(Receive{1, e.Message})
	}
	resynced.Step(Configure{both})

	for _, test := range []struct {
		op   chunk.Op
		want error
	}{{fenceOp(2, 3), chunk.ErrFenced}, {fenceOp(7, 6), chunk.ErrFenced}, {fenceOp(1, 1), nil}, {fenceOp(8, 1), nil}, {fenceOp(3, 7), nil}} {
		op := test.op
		local := LocalRead{Epoch: both.Epoch, Ref: op.Ref, Token: op.Token}
		for what, err := range map[string]error{
			"read":                       primary.Step(Read{Epoch: config.Epoch, Ref: op.Ref, Token: op.Token}).Reply[0].Err,
			"operation":                  submitted(t, primary, op),
			"local read after a restart": restarted.Step(local).Reply[0].Err,
			"local read after a resync":  resynced.Step(local).Reply[0].Err,
		} {
			if !errors.Is(err, test.want) {
				t.Errorf("%s of volume %d with token %v: %v, want %v", what, op.Ref.Volume, op.Token, err, test.want)
			}
		}
	}
}

func TestRangeFencesWaitForCurrentMembers(t *testing.T) {
	t.Parallel()
	config := configuration(chunk.InSync, chunk.Out, chunk.Out)
	config.Members[1].Current = true
	c := New(1, 1, chunk.CopysetState{})
	c.Step(Configure{config})
	for epoch, want := range map[chunk.Epoch]error{config.Epoch: chunk.ErrNotReady, config.Epoch - 1: chunk.ErrStaleEpoch} {
		if _, _, err := c.PlanRangeFences(epoch, nil, 1); !errors.Is(err, want) {
			t.Errorf("epoch %d: %v, want %v", epoch, err, want)
		}
	}
}
