package chunkserver

import (
	"errors"
	"math"
	"os"
	"reflect"
	"sync"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// remember copies the directories of some chunkservers. The result stops them, and gives them those copies.
func (s *story) remember(ids ...chunk.ChunkserverID) (forget func()) {
	copies := make(map[*host]string)
	for _, id := range ids {
		h := s.hosts[id-1]
		copies[h] = s.t.TempDir()
		s.reopen(id, func(*store.Options) { replaceDir(s.t, copies[h], h.dir) })
	}
	s.reconfigure()
	return func() {
		for h, dir := range copies {
			h.stop()
			replaceDir(s.t, h.dir, dir)
		}
	}
}

func replaceDir(t *testing.T, dir, with string) {
	if err := errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(with))); err != nil {
		t.Fatal(err)
	}
}

// expectIdentical compares the chunks of all chunkservers.
func (s *story) expectIdentical() {
	s.t.Helper()
	survey := func(h *host) []chunk.Survey {
		chunks, err := h.server.store.Survey(0, chunk.Ref{}, surveyed, math.MaxUint64)
		if err != nil {
			s.t.Fatal(err)
		}
		return chunks
	}
	for _, h := range s.hosts[1:] {
		if want, got := survey(s.hosts[0]), survey(h); !reflect.DeepEqual(got, want) {
			s.t.Errorf("the replicas differ:\n%v\n%v", want, got)
		}
	}
}

// forkedStory returns a story whose primary has lost committed writes, and has used their LSNs and their epoch again.
// Chunkserver 2 is down, and has the lost writes.
func forkedStory(t *testing.T) *story {
	s := newStory(t, 2, 2)
	s.write(first, 1)
	s.write(second, 2)
	forget := s.remember(1)
	s.write(first, 3)
	s.write(spot{1, 0}, 4)
	s.write(spot{1, 0}, 5)
	s.write(spot{1, 0}, 6)
	s.hosts[1].stop()

	forget()
	s.current.Epoch--
	s.start(1)
	s.set(2, chunk.Out)
	s.write(second, 7)
	s.write(spot{2, 0}, 8)
	for range 4 {
		s.write(third, 9) // the only change after the member's commit point
	}
	return s
}

func TestForkedReplicaBecomesIdentical(t *testing.T) {
	for name, resync := range map[string]func(*story){
		"idle":        func(s *story) { s.resync(2) },
		"busy":        resyncBesideWrites,
		"interrupted": resyncWithRestart,
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				s := forkedStory(t)
				resync(s)
				s.expectIdentical()
				s.lead(2)
				s.expect(head(), first, 1)
				s.expect(head(), second, 7)
			})
		})
	}
}

// pauseResync starts the resync of the second of two members, and pauses it after the reset.
func (s *story) pauseResync(id chunk.ChunkserverID) (resume func()) {
	s.start(id)
	member := s.hosts[id-1].server
	if err := member.pulling[critical].Acquire(s.t.Context(), maxPulling); err != nil {
		s.t.Fatal(err)
	}
	s.set(id, chunk.Syncing)
	if member.store.Whole(0) != 0 || member.copied.Load() > 0 {
		s.t.Fatal("the member is not between its reset and its first copy")
	}
	return func() { member.pulling[critical].Release(maxPulling) }
}

// resyncWithRestart resyncs chunkserver 2, which restarts when it has the primary's history but its own content.
func resyncWithRestart(s *story) {
	s.pauseResync(2)
	s.down(2)
	s.resync(2)
}

// resyncBesideWrites resyncs chunkserver 2 while a client writes to the forked chunk without a pause.
func resyncBesideWrites(s *story) {
	resume := s.pauseResync(2)
	var writer sync.WaitGroup
	writer.Go(func() {
		for version := uint32(10); version < 300; version++ {
			s.write(third, version)
		}
	})
	resume()
	s.synced(0, s.current.Epoch, 1, 2)
	writer.Wait()
	s.set(2, chunk.InSync)
}

// The digests of a layer with a lost record never become equal.
func TestForkBesideUnreadableBlock(t *testing.T) {
	t.Parallel()
	for name, how := range flips {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				s := forkedStory(t)
				s.mustCorrupt(1, how, second, 7)
				s.resync(2)
				s.lead(2)
				s.expect(head(), second, unreadable)
				s.expect(head(), spot{2, 0}, 8)
			})
		})
	}
}

// A member that has only missed writes needs no comparison of digests, even if all others have restarted meanwhile.
func TestOutageKeepsTrust(t *testing.T) {
	virtual(t, func(t *testing.T) {
		s := newStory(t, 3, 3)
		s.write(first, 1)
		s.down(3)
		for _, id := range s.members(chunk.InSync) {
			s.reopen(id, func(*store.Options) {})
			s.lead(id)
			s.write(second, 2)
		}

		s.start(3)
		commit := s.storeOf(3).Trusted(0)
		s.set(3, chunk.Syncing)
		s.synced(0, s.current.Epoch, s.current.Primary, 3)
		if baseline, distrusted := s.storeOf(3).Baseline(0); distrusted || baseline != commit {
			t.Errorf("the baseline is %d, want %d; distrusted: %v", baseline, commit, distrusted)
		}
	})
}

// After an accepted loss, the other replica supplies what is corrupt on the chosen one, and receives only the differences.
func TestAcceptedLossKeepsOtherReplica(t *testing.T) {
	forEachFlip(t, 2, func(s *story, how flip) {
		cold, hot := spot{0, 0}, spot{1, 0}
		for index := range uint32(4) {
			s.write(spot{index, 0}, 1+index)
		}
		forget := s.remember(1)
		s.write(hot, 9)
		s.down(2)

		forget()
		s.current.Loss.Attachment = 2
		s.mustCorrupt(1, how, cold, 1)
		s.resync(2)
		s.expect(head(), cold, 1)
		s.expect(head(), hot, 2)
		s.expectIdentical()
		if copied := s.hosts[1].server.copied.Load(); copied != chunk.BlockSize {
			s.t.Errorf("the resync has copied %d bytes, want one block", copied)
		}
	})
}

// A drive that has lost writes finds its corrupt blocks without a client's read, and is scrubbed only once.
func TestLostWritesStartScrub(t *testing.T) {
	virtual(t, func(t *testing.T) {
		s := newStory(t, 2, 2)
		s.write(first, 1)
		s.mustCorrupt(2, flipData, first, 1)
		s.reportLostWrites(true)
		polltest.Await(t, "the repair", func() bool { return s.hosts[1].server.repairs.Load() == 1 })
		polltest.Await(t, "the end of the scrub", func() bool { return len(s.storeOf(2).Unscrubbed()) == 0 })

		before := s.storeOf(2).Scrub().Blocks
		s.reconfigure()
		if after := s.storeOf(2).Scrub().Blocks; after != before {
			t.Errorf("the scrub has read %d more blocks", after-before)
		}
	})
}

// The primary asks for the lost records of a chunk only a few times, however many pulls the chunk takes.
func TestLostChunkIsNotRestoredForEachPull(t *testing.T) {
	virtual(t, func(t *testing.T) {
		const layers = 8
		s := newStory(t, 3, 1)
		for version := range uint32(layers) {
			s.write(first, 1+version)
			s.snapshot()
		}
		s.mustCorrupt(1, flipDirectory, first, 1)
		s.resync(2)

		primary := s.hosts[0]
		primary.mu.Lock()
		toSecondary := primary.links[s.session(2).Address]
		primary.mu.Unlock()
		before := toSecondary.sent.Load()
		s.resync(3)
		const attemptBytes = layers * chunk.Parts * 50 // the request names each lost part
		if attempts := (toSecondary.sent.Load() - before) / attemptBytes; attempts > 20 {
			t.Errorf("the primary has made about %d attempts", attempts)
		}
	})
}
