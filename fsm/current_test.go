package fsm

import (
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// marked is config with the given members marked as current.
func marked(set chunk.Copyset, current ...chunk.ChunkserverID) chunk.Copyset {
	for _, id := range current {
		set.Member(id).Current = true
	}
	return set
}

// lastTwo returns a state of the given format whose only copyset has members 1 and 2 in sync.
func lastTwo(t *testing.T, format uint64) *FSM {
	f := open(t)
	do(t, f, Upgrade{Format: format})
	for i := range uint64(3) {
		do(t, f, RegisterChunkserver{Store: id(i + 1), Address: string(rune('a' + i))})
	}
	do(t, f, CreatePool{Name: DefaultPool, Copysets: []chunk.Copyset{config(1, "1:i", "2:i", "3:o")}})
	return f
}

func reconfigure(set chunk.Copyset) Reconfigure { return Reconfigure{Copysets: []chunk.Copyset{set}} }

func TestMarksOfCurrentMembers(t *testing.T) {
	t.Parallel()
	alone := marked(config(2, "1:i", "2:o", "3:s"), 2)
	for _, c := range []struct {
		name string
		sets []chunk.Copyset // all but the last are accepted
		want Kind
	}{
		{"the member that is taken out", []chunk.Copyset{alone}, 0},
		{"a member that was out before", []chunk.Copyset{marked(config(2, "1:i", "2:o", "3:s"), 3)}, InvalidArgument},
		{"an in-sync member", []chunk.Copyset{marked(config(2, "1:i", "2:o", "3:s"), 1)}, InvalidArgument},
		{"while writes are permitted", []chunk.Copyset{alone, marked(config(3, "1:i", "2:o", "3:i"), 2)}, InvalidArgument},
		{"after another has been resynced", []chunk.Copyset{alone, marked(config(3, "1:o", "2:o", "3:i"), 2)}, InvalidArgument},
		{"continue from it", []chunk.Copyset{alone, marked(config(3, "1:o", "2:i*", "3:s"), 1)}, 0},
		{"continue from a member without the mark", []chunk.Copyset{config(2, "1:i", "2:o", "3:s"), config(3, "1:o", "2:i", "3:s")}, InvalidArgument},
		{"in sync again without catching up", []chunk.Copyset{alone, config(3, "1:i", "2:i", "3:s")}, InvalidArgument},
		{"in sync after catching up", []chunk.Copyset{alone, marked(config(3, "1:i", "2:s*", "3:s"), 2), config(4, "1:i", "2:i*", "3:s")}, 0},
		{"another process has caught up", []chunk.Copyset{alone, marked(config(3, "1:i", "2:s", "3:s"), 2), config(4, "1:i", "2:i*", "3:s")}, InvalidArgument},
	} {
		f, last := lastTwo(t, Format), len(c.sets)-1
		for _, set := range c.sets[:last] {
			do(t, f, reconfigure(set))
		}
		if _, err := apply(t, f, reconfigure(c.sets[last])); kind(t, err) != c.want {
			t.Errorf("%s: %v, want kind %d", c.name, err, c.want)
		}
	}
	if _, err := lastTwo(t, 7).Admit(reconfigure(alone)); kind(t, err) != Unsupported {
		t.Errorf("a mark enters the log of format 7: %v", err)
	}
}

func TestContinuingReissuesFencesAndPurges(t *testing.T) {
	t.Parallel()
	f := lastTwo(t, Format)
	create := func(path string) Volume { return do(t, f, CreateVolume{User: "ann", Path: path, Size: gib}).(Volume) }
	job := func(v Volume) Purge { return ask(t, f, func(s *State) (Purge, error) { return s.Purge(v.ID) }) }
	fenced, deleted, thinned, running := create("/fenced"), create("/deleted"), create("/thinned"), create("/running")
	do(t, f, reconfigure(marked(config(2, "1:i", "2:o", "3:s"), 2)))

	fence := chunk.Fence{Volume: fenced.ID, Token: chunk.Token{Attachment: 7, Seq: chunk.MaxSeq}}
	do(t, f, RecordFence{Epoch: 2, Fence: fence}, Delete{User: "ann", Time: 1, Path: deleted.Path}, ExpireTrash{Before: 1 << 62})
	for i, v := range []Volume{thinned, running} {
		do(t, f, CreateSnapshot{User: "ann", Path: v.Path, Name: "s", UUID: id(uint64(10 + i))}, DeleteSnapshot{User: "ann", Path: v.Path, Name: "s"})
	}
	inProgress := job(running)
	do(t, f, job(deleted).Done(), job(thinned).Done())

	do(t, f, reconfigure(marked(config(3, "1:o", "2:i", "3:s"), 1)), inProgress.Done())
	if _, err := apply(t, f, RecordFence{Epoch: 2, Fence: fence}); kind(t, err) != Stale {
		t.Errorf("a fence for the former primary: %v", err)
	}
	purges := ask(t, f, func(s *State) ([]chunk.VolumeID, error) { return s.Purges(0, 10), nil })
	if want := []chunk.VolumeID{deleted.ID, thinned.ID, running.ID}; !slices.Equal(purges, want) {
		t.Errorf("volumes %v are purged again, want %v", purges, want)
	}
	fences := func() []chunk.Fence {
		return ask(t, f, func(s *State) ([]chunk.Fence, error) { return s.AllCopysets()[0].Fences, nil })
	}
	do(t, f, reconfigure(marked(config(4, "1:o", "2:i*", "3:s"), 1)))
	if got := fences(); !slices.Equal(got, []chunk.Fence{fence}) {
		t.Errorf("the configuration has the fences %v, want %v", got, fence)
	}
	do(t, f, reconfigure(config(5, "1:o", "2:i*", "3:i")))
	if left := ask(t, f, func(s *State) ([]reissue, error) { return all[reissue](s), nil }); len(left)+len(fences()) > 0 {
		t.Errorf("writes are permitted, but the state still has %v and %v", left, fences())
	}
}

func TestRecordedFencesAreBounded(t *testing.T) {
	t.Parallel()
	f := lastTwo(t, Format)
	do(t, f, reconfigure(marked(config(2, "1:i", "2:o", "3:s"), 2)))
	var log []LogEntry
	for i := range uint64(maxReissues + 1) {
		fence := chunk.Fence{Volume: chunk.VolumeID(i + 1), Token: chunk.Token{Attachment: 1}}
		log = append(log, LogEntry{Index: f.Applied() + 1 + i, Data: Encode(RecordFence{Epoch: 2, Fence: fence}, Format)})
	}
	results := f.Apply(log)
	if last, beyond := results[maxReissues-1].Err, results[maxReissues].Err; last != nil || kind(t, beyond) != Occupied {
		t.Errorf("at the limit: %v; beyond it: %v", last, beyond)
	}
}
