package replica

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

var omission = Omit{Ticket: 1, Epoch: 5, Volume: 5, Token: chunk.Token{Attachment: 1, Seq: 1}}

// An omitted trim is acknowledged once every in-sync member has accepted an entry of this epoch.
func TestOmitWaitsLikeAWrite(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		last Event
		want error
	}{
		"the secondary follows":   {Receive{2, Message{Kind: Ack, Epoch: 5, LSN: 1}}, nil},
		"the primary was deposed": {Seal{Ticket: 2, Epoch: 6}, chunk.ErrStaleEpoch},
	} {
		c := syncingPeer(chunk.CopysetState{})
		if e := c.Step(omission); len(e.Reply) > 0 || len(e.Journal) != 1 || e.Journal[0].Op.Ref != milestone.Ref {
			t.Fatalf("%s: the effects are %+v, want only a no-op", name, e)
		}
		if e := c.Step(Durable{1}); len(e.Reply) > 0 {
			t.Errorf("%s: the primary alone replies %+v", name, e.Reply)
		}
		if e := c.Step(test.last); len(e.Reply) == 0 || e.Reply[0] != (Reply{Ticket: 1, Err: test.want}) {
			t.Errorf("%s: the replies are %+v, want %v", name, e.Reply, test.want)
		}
	}
}

// The no-op alone would be accepted in each of these cases, but a trim would not.
func TestOmitIsRejectedLikeAWrite(t *testing.T) {
	t.Parallel()
	withToken := func(volume chunk.VolumeID, token chunk.Token) *Core {
		return syncingPeer(chunk.CopysetState{Tokens: map[chunk.VolumeID]chunk.Token{volume: token}})
	}
	alone := New(1, 1, chunk.CopysetState{})
	alone.Step(Configure{configuration(chunk.InSync, chunk.Out, chunk.Out)})
	for name, test := range map[string]struct {
		core *Core
		want error
	}{
		"a later writer":          {withToken(5, chunk.Token{Attachment: 2, Seq: 1}), chunk.ErrFenced},
		"a later snapshot":        {withToken(5, chunk.Token{Attachment: 1, Seq: 2}), chunk.ErrFenced},
		"an accepted loss":        {withToken(lossVolume, lossToken(chunk.Loss{Attachment: 1, Volume: 5})), chunk.ErrDamaged},
		"too few members in sync": {alone, chunk.ErrNotReady},
	} {
		if e := test.core.Step(omission); len(e.Journal) > 0 || len(e.Reply) != 1 || e.Reply[0].Err != test.want {
			t.Errorf("%s: the effects are %+v, want %v", name, e, test.want)
		}
	}
}
