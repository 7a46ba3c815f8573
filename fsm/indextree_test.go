package fsm

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"go.etcd.io/bbolt"
)

// Each view must get the records and the tree of one commit, however many commits follow its beginning.
func TestViewsGetTheTreeOfTheirCommit(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format})

	var done atomic.Bool
	var readers sync.WaitGroup
	for range 3 {
		readers.Go(func() {
			for !done.Load() && !t.Failed() {
				must(f.View(func(s *State) error {
					if records, entries := len(s.volumeIDs()), s.count(byName, text("/"))-1; records != entries { // 1 is the recycle bin
						t.Errorf("a view has %d volumes, and entries for %d", records, entries)
					}
					return nil
				}))
			}
		})
	}

	for i := range 300 {
		applyAll(f, CreateVolume{User: "ann", Path: fmt.Sprint("/", i), Size: gib})
	}
	done.Store(true)
	readers.Wait()
}

func TestIndexVersionsKeepTwoCommits(t *testing.T) {
	t.Parallel()
	v := newVictim(t, Format)
	tx, err := v.committed().Begin(false)
	v.check(err)
	defer tx.Rollback()
	tree := v.db.index.at(tx.ID()).tree

	do(t, v.FSM, CreateDir{User: "ann", Path: "/first"})
	if v.committed().index.at(tx.ID()).tree != tree {
		t.Error("an open transaction gets the tree of the next commit")
	}
	do(t, v.FSM, CreateDir{User: "ann", Path: "/second"})
	if v.committed().index.at(tx.ID()) != nil {
		t.Error("an open transaction gets a tree after two further commits")
	}
}

// A transaction fails after it has added an entry.
func TestAbortRestoresTheTree(t *testing.T) {
	t.Parallel()
	v := newVictim(t, Format)
	before := digestOf(v.FSM)
	failure := v.change(func(s *State) error {
		put(s, Directory{ID: 1000, Path: "/lost", User: "ann"})
		return io.ErrUnexpectedEOF
	})

	if failure == nil || digestOf(v.FSM) != before {
		t.Errorf("the transaction has ended with %v, or has changed the state", failure)
	}
	do(t, v.FSM, CreateDir{User: "ann", Path: "/next"})
	v.check(v.Check())
}

func TestDigestCoversTheTree(t *testing.T) {
	t.Parallel()
	v := newVictim(t, Format)
	before := digestOf(v.FSM)
	v.check(v.update(func(s *State) { s.tree.Delete(indexKey(byName, text("/"), "v07")) }))
	if digestOf(v.FSM) == before {
		t.Error("the digest ignores a lost index entry")
	}
}

// After one flipped bit in the tree, each read and each command gives the right result or reports damage. The server
// makes no copy of such a state, although the copy would not have the tree: its memory is faulty.
func TestFlipsInTheTree(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(testSeed(t), 0))
	for _, format := range []uint64{derivedIndexFormat - 1, Format} {
		v := newVictim(t, format)
		image, steps := v.image(), flipSteps(v)
		var want []string
		for _, step := range steps {
			result, err := step()
			v.check(err)
			want = append(want, result)
		}

		for range *flips / 4 {
			v.check(v.Restore(bytes.NewReader(image), nil))
			v.check(v.view(func(s *State) {
				key := s.tree.KeyAt(random.IntN(s.tree.Len()))
				key[random.IntN(len(key))] ^= 1 << random.IntN(8)
			}))

			expectDamage(t, "Backup", v.Backup(io.Discard))
			expectDamage(t, "Check", v.Check())
			for i, step := range steps {
				if got, err := step(); !isDamage(err) && (err != nil || got != want[i]) {
					t.Fatalf("format %d: step %d gives %.80q, %v", format, i, got, err)
				}
			}
		}
	}
}

// The upgrade only drops the stored index. The records stay JSON, and a server that loads them derives the same tree.
func TestUpgradeDropsTheStoredIndex(t *testing.T) {
	t.Parallel()
	v := newVictim(t, derivedIndexFormat-1)
	before, size := dump(v.FSM), v.Size()
	applyAll(v.FSM, CreateDir{User: "ann", Path: "/pending"}, Upgrade{Format: Format}, CreateDir{User: "ann", Path: "/later"})

	v.check(v.view(func(s *State) {
		if names := s.transaction().guard.Buckets(); slices.Contains(names, bucketIndex) || slices.Contains(names, bucketCounts) {
			t.Errorf("the state has the buckets %q", names)
		}
	}))
	if first := "volumes " + number(uint64(3)); dump(v.FSM)[first] != before[first] {
		t.Error("the upgrade has converted a record")
	}
	if digestOf(copyOfState(t, v.FSM)) != digestOf(v.FSM) {
		t.Error("a copy of the state has another digest")
	}

	checkSizeCount(t, v.FSM)
	if v.Size().Records >= size.Records {
		t.Errorf("the size that counts toward the limit has grown from %d to %d", size.Records, v.Size().Records)
	}
}

// bbolt follows the pages of a bucket to free them. With a damaged branch, it would free a page that is in use.
func TestUpgradeChecksTheDroppedPages(t *testing.T) {
	t.Parallel()
	const secondChild = 40 // the offset in a branch; see bolt.Check
	v := newVictim(t, derivedIndexFormat-1)
	var branch, foreign uint64
	v.edit(bucketIndex, func(b *bbolt.Bucket) error { branch = uint64(b.RootPage()); return nil })
	v.edit("volumes", func(b *bbolt.Bucket) error { foreign = uint64(b.RootPage()); return nil })
	v.poke(int(branch)*v.committed().Info().PageSize+secondChild, binary.LittleEndian.AppendUint64(nil, foreign)...)

	expectDamage(t, "Upgrade", applyAll(v.FSM, Upgrade{Format: Format})[0].Err)
}

func TestTwoRecordsCannotShareAnEntry(t *testing.T) {
	t.Parallel()
	v := newVictim(t, Format)
	before := digestOf(v.FSM)
	v.check(v.update(func(s *State) {
		err := s.atomically(func() error {
			put(s, Directory{ID: 1000, Path: "/v07", User: "bob"})
			return nil
		})
		if kind(t, err) != BadStatus {
			t.Errorf("a directory has taken the name of a volume: %v", err)
		}
	}))

	if digestOf(v.FSM) != before {
		t.Error("the refusal has changed the state")
	}
}
