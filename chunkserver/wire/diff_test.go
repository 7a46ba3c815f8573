package wire

import (
	"context"
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func someDiff() Diff {
	parent := chunk.NewView(3, chunk.NewLineage().Freeze(2), nil)
	return Diff{
		Pool: 8, Root: 3, Token: chunk.Token{Attachment: 4, Seq: 5}, From: 6, Until: 7, Room: 8,
		Epochs: map[chunk.CopysetID]chunk.Epoch{1: 9, 2: 1},
		View:   chunk.NewView(7, chunk.NewLineage(), parent), Base: parent,
	}
}

func TestDiffRoundTrip(t *testing.T) {
	t.Parallel()
	views := cmp.Comparer(func(a, b *chunk.View) bool { return a == b || a != nil && b != nil && a.Key() == b.Key() })
	for _, want := range []Diff{someDiff(), {First: 96, Pool: 2, View: someDiff().View, Epochs: map[chunk.CopysetID]chunk.Epoch{97: 1}}, {Pool: 1, View: someDiff().View, Epochs: map[chunk.CopysetID]chunk.Epoch{}}} {
		sent := want.Append(nil)
		got, err := ParseDiff(sent)
		if diff := cmp.Diff(want, got, views); diff != "" || err != nil {
			t.Error(diff, err)
		}
		for n := range sent {
			if got, err := ParseDiff(sent[:n]); err == nil && (want.Base == nil || got.Base != nil) {
				t.Errorf("%d of %d bytes were parsed", n, len(sent))
			}
		}
		if _, err := ParseDiff(append(sent, 0)); !errors.Is(err, chunk.ErrInvalid) {
			t.Errorf("with a byte more: %v", err)
		}
	}
}

// An unreachable primary fails the request; and a chunkserver that isn't the primary of anything that is
// asked about is left alone.
func TestDiffAsksPrimaries(t *testing.T) {
	t.Parallel()
	copysets := make([]chunk.Copyset, 8)
	for i := range copysets {
		copysets[i] = chunk.Copyset{ID: chunk.CopysetID(i), Epoch: 1, Primary: chunk.ChunkserverID(i + 1)}
	}
	d := someDiff()
	away := errors.New("away")
	_, err := d.Ask(t.Context(), copysets, func(_ context.Context, id chunk.ChunkserverID) (*Conn, error) {
		if want := copysets[chunk.Locate(d.Root, d.From, len(copysets))].Primary; id != want {
			t.Errorf("chunkserver %d is asked, not %d", id, want)
		}
		return nil, away
	})
	if !errors.Is(err, away) {
		t.Errorf("error %v", err)
	}
	d.Until = d.From
	if got, err := d.Ask(t.Context(), copysets, nil); err != nil || got.Next != d.Until {
		t.Errorf("asked about nothing: %+v, %v", got, err)
	}
}
