package chunkserver

import (
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// votingStory returns a story with two chunks, of which the first has blocks in two parts.
func votingStory(t *testing.T, members int) *story {
	s := newStory(t, members, members)
	s.write(first, 1)
	s.write(second, 2)
	s.write(spot{1, 0}, 3)
	return s
}

// alter gives the first block of a chunk another version on one member, with a matching checksum and without an entry.
func (s *story) alter(id chunk.ChunkserverID, index, version uint32) {
	s.t.Helper()
	c := chunk.Copy{Part: chunk.Part{Ref: chunk.Ref{Volume: volume, Index: index}, Seq: 1}, Data: 1, Sent: 1, Content: content(version)}
	c.Sums = chunk.Checksums(nil, c.Content)
	stored := make(chan error, 1)
	if err := s.storeOf(id).Copy(s.t.Context(), 0, &c, func(err error) { stored <- err }); err != nil || <-stored != nil {
		s.t.Fatalf("cannot alter the block: %v", err)
	}
}

// findDifference makes one member compare its replica, and returns the primary's report.
func (s *story) findDifference(finder chunk.ChunkserverID) wire.Difference {
	s.t.Helper()
	if err := s.ask(finder, wire.KindCompare, 0, nil); err != nil {
		s.t.Fatal(err)
	}
	return s.awaitDifference()
}

// awaitDifference returns the primary's report of the present epoch.
func (s *story) awaitDifference() (d wire.Difference) {
	s.t.Helper()
	s.await("the report of the difference", func() bool {
		if all := s.signs[s.current.Primary].Differences; len(all) > 0 {
			d = all[0]
		}
		return d.Epoch == s.current.Epoch
	})
	return d
}

// A secondary finds the difference. The repair outlasts a new epoch before the member is out, and a restart after that.
func TestOutvotedMemberIsRepaired(t *testing.T) {
	for name, odd := range map[string]chunk.ChunkserverID{"primary": 1, "secondary": 3} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				s := votingStory(t, 3)
				s.alter(odd, 0, 9)
				s.findDifference(3)
				s.reconfigure()
				if d := s.awaitDifference(); d.Outvoted != odd || !slices.Equal(d.Chunks, []chunk.Ref{{Volume: volume}}) {
					t.Fatalf("the primary reports %+v", d)
				}

				s.set(odd, chunk.Out)
				polltest.Await(t, "the end of the difference", func() bool {
					return !slices.ContainsFunc(s.hosts, func(h *host) bool { return h.server.damage().Search.Differing > 0 })
				})
				reported := func() bool { return len(s.hosts[0].server.compared.Load().differences) > 0 }
				if !reported() {
					t.Error("the report has ended before doctor could see it")
				}
				polltest.Await(t, "the end of the report", func() bool { return !reported() })

				s.down(odd)
				s.resync(odd)
				s.expectIdentical()
				s.expect(head(), first, 1)
			})
		})
	}
}

func TestDifferenceWithoutMajority(t *testing.T) {
	for name, test := range map[string]struct {
		members int
		further func(*story)
	}{
		"two replicas":              {2, func(*story) {}},
		"three versions":            {3, func(s *story) { s.alter(3, 0, 8) }},
		"another member is odd too": {3, func(s *story) { s.alter(1, 1, 8) }},
		"the majority cannot read it": {3, func(s *story) {
			for _, id := range s.members(chunk.InSync) {
				s.mustCorrupt(id, flipData, second, 2)
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				s := votingStory(t, test.members)
				s.alter(2, 0, 9)
				test.further(s)
				if d := s.findDifference(1); d.Outvoted != 0 {
					t.Errorf("the primary reports %+v", d)
				}
			})
		})
	}
}

// A request for a comparison is not lost if a member is unreachable at first.
func TestDifferenceIsFoundAfterOutage(t *testing.T) {
	virtual(t, func(t *testing.T) {
		s := votingStory(t, 3)
		s.alter(3, 0, 9)
		s.hosts[2].stop()
		if err := s.ask(1, wire.KindCompare, 0, nil); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * urgentComparePause) // in virtual time
		s.start(3)
		s.reconfigure()
		if d := s.awaitDifference(); d.Outvoted != 3 {
			t.Errorf("the primary reports %+v", d)
		}
	})
}

// A comparison reads the whole index, so a new epoch alone starts none.
func TestNoComparisonWithoutDifference(t *testing.T) {
	virtual(t, func(t *testing.T) {
		s := votingStory(t, 2)
		s.reconfigure()
		time.Sleep(3 * urgentComparePause) // in virtual time
		if n := s.hosts[0].server.damage().Search.Compared; n > 0 {
			t.Errorf("%d chunks were compared", n)
		}
	})
}
