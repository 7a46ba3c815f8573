package chunk

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

func TestCopiesRoundTrip(t *testing.T) {
	t.Parallel()
	block := make([]byte, BlockSize)
	part := Part{Ref: Ref{Volume: 9, Index: 4}, Part: 2}
	share := Share{From: LayerID{Ref: Ref{Volume: 8, Index: 4}, Seq: 3}, Blocks: 0b110, Sums: []uint32{5, 6}}
	copies := []Copy{
		{Part: part, Data: 0b111, Sent: 1, Sums: []uint32{Checksum(block)}, Content: block, Shared: []Share{share}},
		{Part: Part{Ref: part.Ref, Seq: 2}},
	}
	b := AppendCopies(nil, copies)
	got, err := ParseCopies(b)
	if diff := cmp.Diff(copies, got, cmpopts.EquateEmpty()); err != nil || diff != "" {
		t.Fatalf("ParseCopies: %v (-want +got):\n%s", err, diff)
	}
	for n := range len(b) {
		if got, err := ParseCopies(b[:n]); err == nil && len(got) == len(copies) {
			t.Fatalf("accepted the first %d of %d bytes", n, len(b))
		}
	}
	for name, spoil := range map[string]func(*Share){
		"a sent block":    func(s *Share) { s.Blocks = 0b011 },
		"an absent block": func(s *Share) { s.Blocks = 0b1100 },
		"its own volume":  func(s *Share) { s.From.Ref.Volume = 9 },
	} {
		copies[0].Shared[0] = share
		spoil(&copies[0].Shared[0])
		if _, err := ParseCopies(AppendCopies(nil, copies)); !errors.Is(err, ErrInvalid) {
			t.Errorf("share of %s: %v, want %v", name, err, ErrInvalid)
		}
	}
}
