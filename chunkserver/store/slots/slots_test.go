package slots

import (
	"slices"
	"testing"
)

func expect(t *testing.T, what string, got []ID, want ...ID) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("%s: %v, want %v", what, got, want)
	}
}

// An unreferenced slot is freed only when no tail entry needs it.
func TestSlotIsFreeWhenNothingNamesIt(t *testing.T) {
	s := NewSpace()
	expect(t, "first claim", s.Claim(4), 1, 2, 3, 4)
	s.Free([]ID{3, 2}) // no entry came of the claim
	s.Saved([]ID{1}, map[ID]struct{}{1: {}, 4: {}})
	expect(t, "while an entry may be sent from 1", s.Claim(3), 2, 3, 5)
	if !s.HasNeedless() {
		t.Error("nothing is left to be freed")
	}
	s.Saved(nil, map[ID]struct{}{4: {}})
	expect(t, "when that is committed", s.Claim(2), 1, 6)
}

// Slots that are allocated on disk are claimed first, in consecutive order.
func TestWrittenSlotsComeFirst(t *testing.T) {
	s := NewSpace()
	s.Claim(8)
	s.Free([]ID{7, 2, 3, 6, 8})
	surplus := s.Spare(3)
	expect(t, "surplus", surplus, 7, 8)
	s.Emptied(surplus)
	expect(t, "claims", s.Claim(6), 2, 3, 6, 7, 8, 9)
	s.Free([]ID{1, 2})
	expect(t, "surplus while slots are claimed", s.Spare(3))
	expect(t, "surplus when none was", s.Spare(3), 1, 2)
}

// After a restart, all unreferenced slots are free, including those that were claimed.
func TestRestoredSpace(t *testing.T) {
	s := NewSpace()
	s.Restore(7, func(id ID) bool { return id != 2 }, []ID{4})
	expect(t, "claims", s.Claim(5), 1, 3, 5, 6, 7)
	s.Saved([]ID{4}, nil)
	expect(t, "behind a checkpoint", s.Claim(2), 4, 8)
}

func TestSpaceHasAnEnd(t *testing.T) {
	s := NewSpace()
	s.Restore(last-1, func(ID) bool { return false }, nil)
	expect(t, "too many", s.Claim(3))
	expect(t, "the last", s.Claim(1), last-1)
}

// Slots that were freed separately are claimed in consecutive order.
func TestFreeSlotsComeTogether(t *testing.T) {
	s := NewSpace()
	s.Claim(12)
	for _, ids := range [][]ID{{3}, {1, 4}, {2}} {
		s.Free(ids)
	}
	for _, ids := range [][]ID{{12, 9}, {11}, {10}} {
		s.Emptied(ids)
	}
	claimed := s.Claim(8)
	expect(t, "claims", claimed, 1, 2, 3, 4, 9, 10, 11, 12)
	if n := Neighbours(claimed); n != 4 {
		t.Errorf("%d consecutive slots", n)
	}
}
