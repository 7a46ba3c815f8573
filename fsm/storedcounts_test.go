package fsm

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// ranks is a state in which entries of one index are added and removed, next to other groups.
type ranks struct {
	f      *FSM
	groups map[string]map[string]bool // keys by group
}

func newRanks(t *testing.T) *ranks {
	return &ranks{open(t), map[string]map[string]bool{}}
}

// change gives or takes entries.
func (r *ranks) change(t *testing.T, entries map[indexEntry]bool) {
	t.Helper()
	err := r.f.committed().update(func(s *State) error {
		for e, there := range entries {
			if r.groups[e.group] == nil {
				r.groups[e.group] = map[string]bool{}
			}
			if there {
				s.replaceEntries(nil, []indexEntry{e})
				r.groups[e.group][e.key] = true
			} else {
				s.replaceEntries([]indexEntry{e}, nil)
				delete(r.groups[e.group], e.key)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// check looks for every key at its place.
func (r *ranks) check(t *testing.T, step int) {
	t.Helper()
	r.f.View(func(s *State) error {
		for group, keys := range r.groups {
			if got := s.count(byUser, group); got != len(keys) {
				t.Fatalf("%d entries in %q, want %d", got, group, len(keys))
			}
			for i, want := range slices.Sorted(maps.Keys(keys)) {
				if i%step != 0 && i != len(keys)-1 {
					continue
				}
				if got := s.seek(byUser, group, i); got != want {
					t.Fatalf("entry %d of %q is %q, want %q", i, group, got, want)
				}
				if got := s.rank(byUser, group, want); got != i {
					t.Fatalf("%q has the rank %d in %q, want %d", want, got, group, i)
				}
			}
		}
		return nil
	})
}

// counts returns the stored counts.
func (r *ranks) counts() map[string]string {
	return maps.Collect(func(yield func(string, string) bool) {
		r.f.View(func(s *State) error {
			return s.bucket(bucketCounts).forEach(func(k, v []byte) error {
				yield(string(k), string(v))
				return nil
			})
		})
	})
}

// After any insertions and deletions, every entry is found at its offset. The counts depend only on
// the current entries, and vanish with them.
func TestEveryOffsetIsFound(t *testing.T) {
	t.Parallel()
	seed := testSeed(t)
	rng := rand.New(rand.NewPCG(seed, 1))
	groups := []string{text("a"), text("ab"), text("\xff"), "\xff\xff"}
	r := newRanks(t)
	initial := r.counts()
	for range 12 {
		entries := map[indexEntry]bool{}
		for range 1 + rng.IntN(1500) {
			e := indexEntry{byUser, groups[rng.IntN(len(groups))], fmt.Sprintf("%x", rng.IntN(4000)), ""}
			entries[e] = !r.groups[e.group][e.key]
		}
		r.change(t, entries)
		r.check(t, 7)
	}
	r.check(t, 1)

	fresh, all := newRanks(t), map[indexEntry]bool{}
	for group, keys := range r.groups {
		for key := range keys {
			all[indexEntry{byUser, group, key, ""}] = true
		}
	}
	fresh.change(t, all)
	if diff := cmp.Diff(fresh.counts(), r.counts()); diff != "" {
		t.Errorf("counts depend on the past (-fresh +grown):\n%s", diff)
	}
	fences := 0
	for k := range fresh.counts() {
		if k[0] < wholeGroup {
			fences++
		}
	}
	if n := len(all); fences < n/100 || fences > n/10 {
		t.Errorf("%d spans for %d entries", fences, n)
	}
	for _, r := range []*ranks{r, fresh} {
		for e := range all {
			all[e] = false
		}
		r.change(t, all)
		if diff := cmp.Diff(initial, r.counts()); diff != "" {
			t.Errorf("counts of nothing:\n%s", diff)
		}
	}
}

// Paging through a directory returns every entry once, for any page size and any user.
func TestPagesJoin(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	for _, format := range []uint64{oldestFormat, Format} {
		testPagesJoin(t, format)
	}
}

func testPagesJoin(t *testing.T, format uint64) {
	f := open(t)
	const n = 1200
	var batch []LogEntry
	add := func(c Command) {
		batch = append(batch, LogEntry{Index: 1 + uint64(len(batch)), Data: Encode(c, Format)})
	}
	for i := range n {
		add(CreateVolume{User: "ann", Path: fmt.Sprintf("/v%d", i), Size: gib})
	}
	add(Upgrade{Format: format})
	if format >= 3 { // others' things are between hers, and hers are in others' directories
		for i := range 10 {
			dir := fmt.Sprintf("/v%d-", 70*i)
			add(CreateVolume{User: "bob", Path: dir + "v", Size: gib})
			add(CreateDir{User: "bob", Path: dir})
			if i > 0 {
				add(Rename{User: Root, Path: fmt.Sprint("/v", i), Destination: dir + "/v"})
			}
		}
	}
	f.Apply(batch)
	f.View(func(s *State) error {
		whole, total, err := s.List("ann", "/", Page{Limit: 2 * n})
		if err != nil || len(whole) != n+1 || total != n+1 {
			t.Fatalf("%d of %d, %v", len(whole), total, err)
		}
		for _, limit := range []int{1, 10, 333, n + 1} {
			var joined []File
			for {
				files, total, err := s.List("ann", "/", Page{Offset: len(joined), Limit: limit})
				if err != nil || total != n+1 {
					t.Fatalf("of %d, %v", total, err)
				}
				if len(files) == 0 {
					break
				}
				joined = append(joined, files...)
			}
			if diff := cmp.Diff(whole, joined); diff != "" {
				t.Fatalf("in pages of %d:\n%s", limit, diff)
			}
		}
		return nil
	})
}
