package wire

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func TestPullAllRoundTrip(t *testing.T) {
	t.Parallel()
	stream, ref := Stream{Copyset: 1, Epoch: 2, Round: 3}, chunk.Ref{Volume: 4, Index: 5}
	want := PullAll{Share: true, Parts: []Pull{
		{Stream: stream, Part: chunk.Part{Ref: ref, Seq: 1}, Has: chunk.Outline{Data: 0b101, Zero: 0b10, Hashes: []chunk.Hash{{1}, {2}}}},
		{Stream: stream, Part: chunk.Part{Ref: ref, Seq: 2, Part: 63}},
	}}
	b := want.Append(nil)
	got, err := ParsePullAll(b)
	if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); err != nil || diff != "" {
		t.Fatalf("ParsePullAll: %v (-want +got):\n%s", err, diff)
	}
	for n := range len(b) {
		if got, err := ParsePullAll(b[:n]); err == nil && len(got.Parts) != 1 {
			t.Errorf("the first %d of %d bytes have %d parts", n, len(b), len(got.Parts))
		}
	}
	want.Parts[1].Part.Ref.Index++
	if _, err := ParsePullAll(want.Append(nil)); !errors.Is(err, chunk.ErrInvalid) {
		t.Errorf("pull of two chunks: %v, want %v", err, chunk.ErrInvalid)
	}
}
