package scrub

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

const week = 7 * 24 * time.Hour

var layer = chunk.LayerID{Ref: chunk.Ref{Volume: 1}, Seq: 2}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func expectState(t *testing.T, s *Tracker, suspect bool, left uint64) {
	t.Helper()
	if at := s.State(); at.Suspect != suspect || at.Left != left {
		t.Errorf("suspect %t, %d blocks left; want %t, %d", at.Suspect, at.Left, suspect, left)
	}
}

func TestScrubIsRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(Options{Rate: 1 << 20})
		began := time.Now()
		for range 16 {
			must(t, s.Pace(t.Context(), chunk.PartBlocks))
		}
		if took := time.Since(began); took != 4*time.Second {
			t.Errorf("4 MiB at 1 MiB/s took %v", took)
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := s.Pace(ctx, chunk.PartBlocks); err == nil {
			t.Error("pace ignores a canceled context")
		}
	})
}

// An automatic scrub of 20 TB pauses for no more than half of its period.
func TestScrubRateFollowsTheData(t *testing.T) {
	const stored = 20e12
	s := New(Options{Period: week})
	s.Adjust(stored)
	if stored/float64(s.rate) > week.Seconds()/2+1 {
		t.Errorf("%d bytes per second", s.rate)
	}
}

func TestOnlyCleanPassEndsSuspicion(t *testing.T) {
	s := New(Options{})
	s.MarkMissing(layer, 1)
	expectState(t, s, false, 1)

	s.BeginPass()
	s.MarkDamaged(layer, 2)
	expectState(t, s, true, 2)
	s.MarkRepaired(layer, 2)
	s.EndPass() // has not found block 1 again
	expectState(t, s, true, 0)

	s.BeginPass()
	s.EndPass()
	expectState(t, s, false, 0)
}

func TestCorruptBlocksByPart(t *testing.T) {
	s, part := New(Options{}), chunk.Part{Ref: layer.Ref, Seq: layer.Seq, Part: 1}
	s.MarkMissing(layer, -1)
	for _, j := range []int{0, 3, 63} {
		s.MarkDamaged(layer, chunk.PartBlocks+j)
	}
	s.MarkReplaced(part, 1<<0|1<<1|1<<63)

	const want = 1 << 3
	if parts, complete := s.Corrupt(); !complete || !maps.Equal(parts, map[chunk.Part]uint64{part: want}) || s.CorruptIn(part) != want {
		t.Errorf("corrupt blocks %v, complete: %t; in the part: %b", parts, complete, s.CorruptIn(part))
	}

	for block := range maxDamaged + 1 {
		s.MarkMissing(layer, block)
	}
	expectState(t, s, true, maxDamaged)
	if _, complete := s.Corrupt(); complete {
		t.Error("a list that has overflowed counts as complete")
	}
}

// After a restart with damage, an urgent pass starts from the beginning, and only its end completes the list.
func TestRestart(t *testing.T) {
	at := Position{Began: time.Unix(1e9, 0), Next: chunk.Ref{Volume: 5}}
	for saved, urgent := range map[Summary]bool{{}: false, {Suspect: true}: true, {Left: 3}: true} {
		hurried := false
		s := New(Options{Hurry: func(context.Context, int) error { hurried = true; return nil }})
		s.Restore(at, saved)
		s.RestartIfDamaged()
		must(t, s.Pace(t.Context(), 0))

		expectState(t, s, saved.Suspect, saved.Left)
		if restarted := s.State().Position() != at; restarted != urgent || hurried != urgent {
			t.Errorf("%+v: restarted: %t, hurried: %t", saved, restarted, hurried)
		}
		if _, complete := s.Corrupt(); complete != (saved.Left == 0) {
			t.Errorf("%+v: the list is complete: %t", saved, complete)
		}
		s.EndPass()
		expectState(t, s, false, 0)
	}
}

func TestOnlyChangesAreSaved(t *testing.T) {
	var attempts []Summary
	s := New(Options{Save: func(summary Summary) error {
		if attempts = append(attempts, summary); len(attempts) == 1 {
			return chunk.ErrNoSpace
		}
		return nil
	}})
	must(t, s.Save())
	s.MarkSuspect()
	if s.SaveSuspicion() == nil {
		t.Error("a failed save returns no error")
	}
	must(t, s.SaveSuspicion())
	for block := range 2 {
		s.MarkDamaged(layer, block)
		must(t, s.SaveSuspicion())
	}
	must(t, errors.Join(s.Save(), s.Save()))

	if want := []Summary{{true, 0}, {true, 0}, {true, 2}}; !slices.Equal(attempts, want) {
		t.Errorf("saved %v, want %v", attempts, want)
	}
}

func TestPauseBetweenPasses(t *testing.T) {
	for want, damage := range map[time.Duration]func(*Tracker){
		week:                    func(*Tracker) {},
		suspectPause:            (*Tracker).MarkSuspect,
		week / unrepairedPasses: func(s *Tracker) { s.MarkDamaged(layer, 1) },
	} {
		synctest.Test(t, func(t *testing.T) {
			s := New(Options{Period: week})
			s.BeginPass()
			s.EndPass()
			damage(s)

			ended, repairs := time.Now(), 0
			must(t, s.AwaitPass(t.Context(), ended, func(context.Context) error {
				repairs += len(s.Due())
				return nil
			}))
			if paused := time.Since(ended); paused != want {
				t.Errorf("paused for %v, want %v", paused, want)
			}
			if left := int(s.State().Left); repairs < 5*left || repairs > 15*left {
				t.Errorf("%d attempts to repair %d blocks in %v", repairs, left, want)
			}
		})
	}
}
