package resync

import (
	"errors"
	"flag"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

var (
	firstSeed = testseed.Flag("seed", "the first seed of TestAttempt")
	seeds     = flag.Uint64("seeds", 200, "how many it tries")
)

// A cell is what a part has, by number.
type cell struct {
	value   int
	changed chunk.LSN
}

// blocks returns the number of data blocks in the part. It is one, unless sized made the cell.
func (c cell) blocks() byte {
	if c.value < 0 {
		return byte(^c.value)
	}
	return 1
}

// sized returns a cell with a given number of data blocks. The part's other blocks are zeros.
func sized(blocks int, changed chunk.LSN) cell { return cell{^blocks, changed} }

// contents are the parts that have anything.
type contents map[chunk.Part]cell

// survey is what a store says of its next chunk behind after: one at a time, so that
// there are many turns.
func (c contents) survey(after chunk.Ref, trusted chunk.LSN) []chunk.Survey {
	var next chunk.Survey
	for part := range c {
		if part.Ref.Compare(after) > 0 && (next.Ref == (chunk.Ref{}) || part.Ref.Compare(next.Ref) < 0) {
			next.Ref = part.Ref
		}
	}
	var parts []chunk.Part
	for part := range c {
		if part.Ref == next.Ref {
			parts = append(parts, part)
		}
	}
	slices.SortFunc(parts, comparePart)
	for _, part := range parts {
		if n := len(next.Layers); n == 0 || next.Layers[n-1].Seq != part.Seq {
			next.Layers = append(next.Layers, chunk.LayerSurvey{Seq: part.Seq})
		}
		l := &next.Layers[len(next.Layers)-1]
		l.Parts |= 1 << part.Part
		if c[part].changed > trusted {
			l.Fresh |= 1 << part.Part
			l.Sizes = append(l.Sizes, c[part].blocks())
		}
	}
	if next.Ref == (chunk.Ref{}) {
		return nil
	}
	return []chunk.Survey{next}
}

// inspect is what a store says of one chunk, which it may lack.
func (c contents) inspect(ref chunk.Ref, trusted chunk.LSN) []chunk.Survey {
	if next := c.survey(ref.Previous(), trusted); len(next) > 0 && next[0].Ref == ref {
		return next
	}
	return []chunk.Survey{{Ref: ref}}
}

func comparePart(a, b chunk.Part) int {
	if order := a.Ref.Compare(b.Ref); order != 0 {
		return order
	}
	if a.Seq != b.Seq {
		return int(a.Seq) - int(b.Seq)
	}
	return int(a.Part) - int(b.Part)
}

// play answers an attempt's tasks, one after the other, until there are none left, and
// returns those that ask for a change.
func play(t *testing.T, trusted chunk.LSN, out bool, theirs, ours contents, answer func(*Attempt, Task) error) (asked []Task, err error) {
	t.Helper()
	side := map[bool]contents{false: theirs, true: ours}
	a, tasks := Start(Options{Trusted: trusted, Out: out})
	for len(tasks) > 0 {
		done := Answer{Task: tasks[0], Err: answer(a, tasks[0])}
		tasks = tasks[1:]
		switch task := done.Task.(type) {
		case Changes:
			if done.Err == nil {
				done.Err = ErrUntracked
			}
		case Survey:
			done.Chunks = side[task.Here].survey(task.After, task.Trusted)
		case Inspect:
			done.Chunks = side[task.Here].inspect(task.Refs[0], task.Trusted)
		default:
			asked = append(asked, task)
		}
		next, err := a.Step(done)
		if err != nil {
			return asked, err
		}
		tasks = append(tasks, next...)
	}
	return asked, nil
}

func part(index uint32, seq chunk.Seq, n uint8) chunk.Part {
	return chunk.Part{Ref: chunk.Ref{Volume: 1, Index: index}, Seq: seq, Part: n}
}

// pull returns the task that copies the first part of a chunk's layer 1.
func pull(index uint32, again bool) Pull {
	return Pull{Parts: []chunk.Part{part(index, 1, 0)}, Again: again}
}

// TestOutCopyMakesRoom: a copy that is out sheds stale blocks, claims room for what it
// lacks, and gets nothing.
func TestOutCopyMakesRoom(t *testing.T) {
	t.Parallel()
	theirs := contents{part(1, 1, 0): {9, 6}, part(3, 1, 0): {2, 7}, part(3, 1, 1): {3, 8}}
	ours := contents{part(1, 1, 0): {1, 1}, part(1, 2, 1): {4, 2}, part(2, 1, 2): {5, 3}}
	asked, err := play(t, 5, true, theirs, ours, func(*Attempt, Task) error { return nil })
	want := []Task{
		Shed{Parts: []chunk.Part{part(1, 2, 1), part(2, 1, 2)}},
		Claim{Need: chunk.Room{Bytes: 2 * chunk.BlockSize}},
	}
	if diff := cmp.Diff(want, asked); diff != "" || err != nil {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}

	many := make(contents)
	for i := range uint32(shedBatchSize / 2) {
		many[part(i, 1, 0)], many[part(i, 1, 1)], many[part(i, 1, 2)] = cell{1, 1}, cell{1, 1}, cell{1, 1}
	}
	asked, err = play(t, 5, true, nil, many, func(*Attempt, Task) error { return nil })
	if err != nil || len(asked) != 3 || len(asked[0].(Shed).Parts) > shedBatchSize+chunk.Parts || len(asked[0].(Shed).Parts)+len(asked[1].(Shed).Parts) != len(many) {
		t.Errorf("a large replica was shed in %d steps, %v", len(asked), err)
	}
}

// Whichever parts grow, shrink or disappear on the primary, an out replica that sheds and then
// receives what it claimed uses exactly as much space as the primary, and sheds no live block.
func TestOutReplicaShedsFreedBlocks(t *testing.T) {
	t.Parallel()
	for seed := *firstSeed; seed < *firstSeed+min(*seeds, 1000); seed++ {
		s := struct {
			*rand.Rand
			theirs, ours contents
		}{Rand: rand.New(rand.NewPCG(seed, 0)), ours: make(contents)}
		somePart := func() chunk.Part { return part(s.Uint32N(5), chunk.Seq(1+s.IntN(3)), uint8(s.IntN(3))) }
		for range s.IntN(30) {
			s.ours[somePart()] = sized(s.IntN(4), 1)
		}
		s.theirs = maps.Clone(s.ours)
		for range s.IntN(30) {
			if p := somePart(); s.IntN(4) == 0 {
				delete(s.theirs, p)
			} else {
				s.theirs[p] = sized(s.IntN(4), 2)
			}
		}
		tasks, err := play(t, 1, true, s.theirs, s.ours, func(*Attempt, Task) error { return nil })
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		used := func(c contents) (bytes uint64) {
			for _, cell := range c {
				bytes += uint64(cell.blocks()) * chunk.BlockSize
			}
			return bytes
		}
		var claimed uint64
		for _, task := range tasks {
			switch task := task.(type) {
			case Shed:
				for _, p := range task.Parts {
					if live, ok := s.theirs[p]; ok && live.blocks() > 0 {
						t.Fatalf("seed %d: shed %v, which has data on the primary", seed, p)
					}
					delete(s.ours, p)
				}
				for _, p := range task.Shrunk {
					s.ours[p] = s.theirs[p]
				}
			case Claim:
				claimed = task.Need.Bytes
			}
		}
		if kept, want := used(s.ours), used(s.theirs); kept+claimed != want {
			t.Fatalf("seed %d: replica keeps %d bytes and claims %d, but the primary has %d", seed, kept, claimed, want)
		}
	}
}

// TestOutCopyIsKept: a copy that is out, and may be needed, keeps what is gone, and counts it as
// room. When it is resynced, that makes room for what it lacks.
func TestOutCopyIsKept(t *testing.T) {
	t.Parallel()
	theirs, ours := contents{part(1, 1, 0): {1, 6}, part(3, 1, 0): {1, 6}}, contents{part(2, 1, 0): {2, 1}}
	claim := Claim{chunk.Room{Bytes: 2 * chunk.BlockSize}, chunk.BlockSize}
	asked, err := play(t, 5, true, theirs, ours, func(_ *Attempt, task Task) error {
		if _, ok := task.(Shed); ok {
			return chunk.ErrNotReady
		}
		return nil
	})
	if diff := cmp.Diff([]Task{Shed{Parts: []chunk.Part{part(2, 1, 0)}}, claim}, asked); diff != "" || err != nil {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
	for _, never := range []bool{false, true} {
		full := true
		asked, err = play(t, 5, false, theirs, ours, func(_ *Attempt, task Task) error {
			c, ok := task.(Pull)
			if ok && c.Parts[0].Ref.Index == 2 {
				full = never
			} else if ok && full {
				return chunk.ErrNoSpace
			}
			return nil
		})
		if never {
			if !errors.Is(err, chunk.ErrNoSpace) {
				t.Errorf("there is no room even then: %v", err)
			}
			continue
		}
		want := []Task{claim, pull(1, false), pull(2, false), pull(3, false), pull(1, true), Finish{}}
		if diff := cmp.Diff(want, asked); diff != "" || err != nil {
			t.Errorf("%v (-want +got):\n%s", err, diff)
		}
	}
}

// TestFailuresEndAnAttempt: what can't be done is not taken for done.
func TestFailuresEndAnAttempt(t *testing.T) {
	t.Parallel()
	theirs, ours := contents{part(1, 1, 0): {1, 6}}, contents{part(2, 1, 0): {2, 1}}
	broken := errors.New("broken")
	for i, out := range []bool{false, false, false, false, false, false, true, true, true} {
		n := i % 6 // which of the tasks fails
		seen := -1
		_, err := play(t, 5, out, theirs, ours, func(*Attempt, Task) error {
			seen++
			if seen == n {
				return broken
			}
			return nil
		})
		if !errors.Is(err, broken) {
			t.Errorf("task %d of an attempt fails, which ends with %v", n, err)
		}
	}
}

// TestPurgedWhileItIsCopied: a copy that relies on what has been purged here can't be
// stored. The chunk is compared again then; without a purge the attempt has failed.
func TestPurgedWhileItIsCopied(t *testing.T) {
	t.Parallel()
	for _, purged := range []bool{true, false} {
		theirs, ours := contents{part(1, 1, 0): {1, 6}, part(2, 1, 0): {1, 6}}, make(contents)
		copies := 0
		asked, err := play(t, 5, false, theirs, ours, func(a *Attempt, task Task) error {
			if c, ok := task.(Pull); ok && c.Parts[0].Ref.Index == 1 {
				copies++
				if copies < 3 {
					if purged {
						a.Purged(c.Parts[0].Ref)
					}
					return chunk.ErrNotReady
				}
			}
			return nil
		})
		if !purged {
			if !errors.Is(err, chunk.ErrNotReady) {
				t.Errorf("without a purge: %v", err)
			}
			continue
		}
		want := []Task{Claim{Need: chunk.Room{Bytes: 2 * chunk.BlockSize}}, pull(1, false), pull(2, false), pull(1, true), pull(1, true), Finish{}}
		if diff := cmp.Diff(want, asked); diff != "" || err != nil {
			t.Errorf("%v (-want +got):\n%s", err, diff)
		}
	}
}
