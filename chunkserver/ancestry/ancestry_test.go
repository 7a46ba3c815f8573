package ancestry

import (
	"maps"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// oldProcess stands for a primary that writes no marks.
const oldProcess = 0

// with returns h with the token of an operation.
func (h History) with(op chunk.Op) History {
	tokens := map[chunk.VolumeID]chunk.Token{op.Ref.Volume: op.Token}
	maps.Copy(tokens, h.Tokens)
	return History{h.End, tokens}
}

// term returns h with a further term, which ends at last.
func (h History) term(epoch chunk.Epoch, process chunk.Incarnation, last chunk.LSN) History {
	if process != oldProcess {
		h = h.with(Mark(h.End, epoch, 1, process))
	}
	h.End = chunk.Position{Epoch: epoch, LSN: last}
	return h
}

func TestTrustAfterReset(t *testing.T) {
	const commit = 20
	var (
		base = History{}.term(1, 1, 10)
		own  = base.term(2, 1, 22)
		lost = base.term(2, 1, 15)
		loss = chunk.Op{Ref: chunk.Ref{Volume: chunk.LossVolume}, Token: chunk.Token{Attachment: 5}}
		gap  = chunk.Op{Ref: chunk.Ref{Volume: chunk.GapVolume}, Token: chunk.GapAtEnd.Token(nil)}
	)
	for name, test := range map[string]struct {
		own, adopted History
		want         Trust
	}{
		"missed writes":                            {own, base.term(2, 1, 25).term(3, 1, 30).term(7, 2, 40), Trust{commit, 0}},
		"uncommitted entries":                      {own, base.term(2, 1, commit).term(3, 2, 40), Trust{commit, 0}},
		"one committed entry is lost":              {own, base.term(2, 1, commit-1).term(3, 2, 40), Trust{commit - 1, commit}},
		"a shorter history":                        {own, lost, Trust{15, 15}},
		"an epoch is used again":                   {own, base.term(2, 2, 40), Trust{10, commit}},
		"an epoch is continued by another process": {own, lost.term(2, 2, 40), Trust{15, commit}},
		"an old primary":                           {own, lost.term(3, oldProcess, 40), Trust{11, commit}},
		"an old primary in between":                {own, lost.term(3, oldProcess, 30).term(4, 2, 40), Trust{11, commit}},
		"an old primary after a restore":           {own, lost.term(2+chunk.Generation, oldProcess, 40), Trust{11, commit}},
		"only old primaries":                       {History{}.term(1, oldProcess, 22), History{}.term(1, oldProcess, 40), Trust{0, commit}},
		"an accepted loss":                         {own, own.term(3, 2, 40).with(loss), Trust{commit, commit}},
		"an earlier accepted loss":                 {own.with(loss), own.term(3, 2, 40).with(loss), Trust{commit, 0}},
		"a gap":                                    {own.with(gap), own.term(3, 2, 40), Trust{commit, commit}},
		"a dispute":                                {own, own.term(3, 2, 40).with(Dispute(2)), Trust{0, commit}},
		"a later dispute":                          {own, own.term(3, 2, 30).term(4, 2, 40).with(Dispute(3)), Trust{0, commit}},
		"an earlier dispute":                       {own, own.term(3, 2, 40).with(Dispute(1)), Trust{commit, 0}},
	} {
		got := Trust{Proven: commit}.After(test.own, test.adopted)
		if got != test.want {
			t.Errorf("%s: the trust is %+v, want %+v", name, got, test.want)
		}
		if again := got.After(test.adopted, test.adopted); again != got {
			t.Errorf("%s: another stream changes the trust from %+v to %+v", name, got, again)
		}
	}
}

func TestPruneKeepsRecentProofs(t *testing.T) {
	histories := []History{{}}
	for n := 1; n < 4*keptMarks; n++ {
		h := histories[n-1].term(chunk.Epoch(n), 1, chunk.LSN(10*n))
		Prune(h.Tokens)
		histories = append(histories, h)

		stale := histories[max(0, n-keptMarks+1)]
		if got := common(stale, h); got != stale.End.LSN || len(h.Tokens) >= 2*keptMarks {
			t.Fatalf("after %d terms, %d marks prove LSN %d, want %d", n, len(h.Tokens), got, stale.End.LSN)
		}
	}
}
