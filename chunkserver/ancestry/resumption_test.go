package ancestry

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// take appends an operation of an epoch.
func (h *History) take(epoch chunk.Epoch, ops ...chunk.Op) {
	for _, op := range ops {
		h.End = chunk.Position{Epoch: epoch, LSN: h.End.LSN + 1}
		if op.Token.Compare(h.Tokens[op.Ref.Volume]) > 0 {
			h.Tokens[op.Ref.Volume] = op.Token
		}
	}
}

func TestResumption(t *testing.T) {
	const first, second, third = 2 * chunk.Generation, 4 * chunk.Generation, 6 * chunk.Generation
	h := History{End: chunk.Position{Epoch: 7, LSN: 90}, Tokens: make(map[chunk.VolumeID]chunk.Token)}
	begin := func(epoch chunk.Epoch) {
		h.take(epoch, append([]chunk.Op{Mark(h.End, epoch, 1, 1)}, h.Resume(epoch)...)...)
	}
	change := func() bool {
		op, needed := h.Change(h.End.Epoch)
		if needed {
			h.take(h.End.Epoch, op)
		}
		return needed
	}
	expect := func(when string, want Resumption) {
		t.Helper()
		if got := h.Resumption(); got != want {
			t.Errorf("%s: %+v, want %+v", when, got, want)
		}
	}

	begin(8)
	if change() || len(h.Tokens) != 1 {
		t.Errorf("a cluster without restores has the records %v", h.Tokens)
	}
	expect("before all restores", Resumption{})

	from := h.End
	for _, epoch := range []chunk.Epoch{first, first + 1, second} {
		begin(epoch)
		expect("without a change", Resumption{From: from, Unchanged: true})
	}

	if !change() || change() {
		t.Error("only the first change needs a record")
	}
	begin(second + 1)
	expect("after a change", Resumption{From: from, Changed: second})

	from = h.End
	begin(third)
	expect("after another restore", Resumption{From: from, Unchanged: true, Changed: second})

	h.take(third+1, Mark(h.End, third+1, 1, 1))
	begin(third + 2)
	expect("after the term of a primary that keeps no records", Resumption{From: from, Changed: second})
}
