package role

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var (
	flipSeed  = testseed.Flag("flip-seed", "first seed of TestFlipsInCluster")
	flipSeeds = flag.Int("flip-seeds", 1, "seeds of TestFlipsInCluster")
)

// A flip returns the file in which a store has something of the block with a stamp, and the bytes to look for.
type flip func(stamp uint64) (file string, pattern []byte)

func flipData(stamp uint64) (string, []byte) { return "slots", block(stamp) }

func flipRecord(stamp uint64) (string, []byte) {
	return "index", binary.LittleEndian.AppendUint32(nil, chunk.Checksum(block(stamp)))
}

var flips = map[string]flip{"data": flipData, "index": flipRecord}

// scrubTime is long enough for a scrub to find corruption, and for the leader to learn of it.
const scrubTime = 8 * time.Second

// flipOn flips a bit of each version of a block that some chunkservers have, and restarts them. With scrub,
// they find that by themselves.
func (v *views) flipOn(how flip, stamp uint64, scrub bool, chunkservers ...int) {
	v.t.Helper()
	for _, i := range chunkservers {
		v.stop(&v.chunkservers[i])
		file, pattern := how(stamp)
		v.flipIn(i, file, pattern)
		if scrub { // the store corrects this bit when it opens, and then scrubs at once
			v.flipIn(i, "format", []byte("LSSTORE"))
		}
	}
	for _, i := range chunkservers {
		v.startChunkserver(i)
	}
	time.Sleep(scrubTime)
}

// flipIn flips a bit of each occurrence of a pattern in a file of a stopped chunkserver.
func (v *views) flipIn(i int, file string, pattern []byte) {
	v.t.Helper()
	name, flipped := filepath.Join(v.chunkserverDir(i), file), bytes.Clone(pattern)
	flipped[len(flipped)-1] ^= 1
	data, err := os.ReadFile(name)
	v.must(err, "read %s", name)
	v.must(os.WriteFile(name, bytes.ReplaceAll(data, pattern, flipped), 0o600), "flip a bit")
}

// flipCopy flips a bit of the block at a place in the copy of /v, which has one replica. The same drive's
// replica of /v itself is repaired from the others.
func (m *moving) flipCopy(how flip, stamp, at uint64, scrub bool) {
	m.t.Helper()
	var holder chunk.ChunkserverID
	m.must(m.servers[m.leader()].server.node.Read(m.ctx, func(s *fsm.State) error {
		v, _ := s.Volume("ann", "/v")
		target, err := s.VolumeByID(v.Move.Target)
		holder = s.AllCopysets()[s.RangeOf(target).Locate(target.Root, uint32(at/chunk.Size))].Primary
		return err
	}), "find the copy")
	m.flipOn(how, stamp, scrub, int(holder)-1)
}

// expectReadable checks that the cluster knows of no unreadable range.
func (v *views) expectReadable() {
	v.t.Helper()
	time.Sleep(scrubTime)
	reply, err := v.users.ListChunkservers(v.ctx, client.ListChunkserversRequest{})
	if err != nil || len(reply.Unreadable) > 0 {
		v.t.Fatalf("unreadable: %+v, %v", reply.Unreadable, err)
	}
}

func forEachFlip(t *testing.T, test func(*testing.T, *moving, flip)) {
	t.Parallel()
	for name, how := range flips {
		t.Run(name, func(t *testing.T) { movingTest(t, func(t *testing.T, m *moving) { test(t, m, how) }) })
	}
}

// The copy is corrupt in an older snapshot, and then again in a layer whose snapshot is deleted. The first
// repair is killed after it has cleared the range.
func TestMoveRepairsItsCopy(t *testing.T) {
	tier.Full(t)
	forEachFlip(t, func(t *testing.T, m *moving, how flip) {
		at := m.places[0]
		old := m.volumes["/v"].head[at]
		m.snapshot("/v", "s")
		m.store(at)
		m.runUntil("DryRun", 1)
		m.flipCopy(how, old, at, true)
		m.runUntil("write", 1)
		m.runUntil("PauseMove", 1)
		m.flipCopy(how, m.stamp, at, true)
		m.store(m.places[1])
		m.move("fast")
		m.verify()
		m.expectReadable()
	})
}

// The copy becomes corrupt after the last check before the pause.
func TestSwapRefusesACorruptCopy(t *testing.T) {
	tier.Full(t)
	movingTest(t, func(t *testing.T, m *moving) {
		at, flipped := m.places[0], false
		m.unreserve() // or the writer would return after the pause, and so prevent the swap
		s := &moveStory{moving: m}
		m.must(s.supervise("fast", func(point string) {
			if point == "SwapMove" && !flipped {
				flipped = true
				m.flipCopy(flipData, m.volumes["/v"].head[at], at, true)
			}
		}), "move")
		m.verify()
	})
}

// No scrub has found the corruption, so the comparison does.
func TestComparisonRepairsTheCopy(t *testing.T) {
	tier.Full(t)
	forEachFlip(t, func(t *testing.T, m *moving, how flip) {
		m.runUntil("AdvanceMove", 2)
		m.flipCopy(how, m.stamp, m.places[5], false)
		m.move("fast")
		m.verify()
		m.await("the purge of the source, which has the flipped bit too", m.idle)
	})
}

func TestMoveNamesTheDamageOfItsSource(t *testing.T) {
	tier.Full(t)
	forEachFlip(t, func(t *testing.T, m *moving, how flip) {
		at := m.places[3]
		m.flipOn(how, m.volumes["/v"].head[at], false, 0, 1, 2)
		err := m.run(m.ctx, "fast")
		if err == nil || !strings.Contains(err.Error(), "has unreadable data") || !strings.Contains(err.Error(), fmt.Sprint("at offset ", at)) {
			t.Errorf("the move returned %v", err)
		}
		m.must(m.users.CancelMove(m.ctx, client.CancelMoveRequest{File: "/v"}), "cancel")
		m.unreserve()
		m.await("the end of the move", m.idle)
		m.delete("/v") // the stores must end intact
		m.purgeTrash()
		m.await("the purge", m.idle)
	})
}

// TestFlipsInCluster is the counterpart of chunkserver's TestFlipsWithOutages for what needs metadata. It
// combines bit flips with moves of /v, and with accepted losses in /p, which has clones. All volumes have
// incremental backups, which must equal their snapshots.
func TestFlipsInCluster(t *testing.T) {
	tier.Full(t)
	parallelOnManyCores(t)
	first := *flipSeed
	for seed := first; seed < first+uint64(*flipSeeds); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				t.Logf("repeat with -flip-seed %d", seed)
				m := startMoving(t, 1, 0, chunk.BlockSize, chunk.PartSize, chunk.Size)
				s := &flipStory{moveStory: &moveStory{moving: m, rng: rand.New(rand.NewPCG(seed, 0))}, backups: make(map[string]*modeledBackup)}
				s.tell()
			})
		})
	}
}

type flipStory struct {
	*moveStory
	backups map[string]*modeledBackup // by path
}

// A modeledBackup is what a repository has of a volume.
type modeledBackup struct {
	base    string // name of the snapshot
	content content
}

func (s *flipStory) tell() {
	s.createPool("fast", "", 1)
	s.store(s.places...)
	s.create("/p", 1)
	s.write("/p", s.places...)
	steps := []func(){s.moveWithFlips, s.acceptOlder, s.repairRepeatedly, s.repairRepeatedly}
	for _, i := range s.rng.Perm(len(steps)) {
		s.cloneOne()
		steps[i]()
		s.join()
		s.updateBackups(append(s.family(), "/v"))
		s.verify()
	}
	s.expectReadable()
}

func pick[T any](rng *rand.Rand, from []T) T { return from[rng.IntN(len(from))] }

func (s *flipStory) someFlip() flip { return flips[pick(s.rng, slices.Sorted(maps.Keys(flips)))] }

// family returns /p and its clones.
func (s *flipStory) family() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.volumes)), func(path string) bool { return path == "/v" })
}

func (s *flipStory) cloneOne() {
	parent, name := pick(s.rng, s.family()), s.newName()
	s.snapshot(parent, name)
	s.clone(parent, name, "/"+name)
	s.write("/"+name, pick(s.rng, s.places))
}

// updateBackups adds to the backup of each volume the ranges that have changed since its base.
func (s *flipStory) updateBackups(paths []string) {
	for _, path := range paths {
		b, name := cmp.Or(s.backups[path], &modeledBackup{content: content{}}), s.newName()
		s.snapshot(path, name)
		page, err := s.users.GetChangedRanges(s.ctx, client.ChangedRangesRequest{User: "ann", File: path, Name: name, Base: b.base})
		s.must(err, "list the changes of %s", path)
		want := s.volumes[path].snapshots[name]
		for _, at := range s.places {
			if slices.ContainsFunc(page.Ranges, func(r client.Range) bool { return r.Offset <= at && at < r.Offset+r.Length }) {
				b.content[at] = want[at]
			}
			if b.content[at] != want[at] {
				s.t.Fatalf("the backup of %s has stamp %d at %d, want %d", path, b.content[at], at, want[at])
			}
		}
		b.base, s.backups[path] = name, b
	}
}

// repairRepeatedly corrupts one block on each replica in turn.
func (s *flipStory) repairRepeatedly() {
	stamp := s.volumes[pick(s.rng, s.family())].head[pick(s.rng, s.places)]
	for _, i := range s.rng.Perm(len(s.chunkservers)) {
		s.flipOn(s.someFlip(), stamp, true, i)
		s.awaitWhole()
	}
}

// acceptOlder loses a write of /p that clones and backups have read, and accepts the block before it.
func (s *flipStory) acceptOlder() {
	at := pick(s.rng, s.places)
	s.write("/p", at)
	older := s.stamp
	time.Sleep(time.Second) // the replicas learn the commit point
	s.stop(&s.chunkservers[2])
	s.awaitOut(3)
	s.write("/p", at)
	lost := s.stamp
	s.snapshot("/p", "lost")
	s.clone("/p", "lost", "/reader")
	s.cloneOne()
	s.updateBackups(s.family())
	s.flipOn(flipData, lost, true, 0, 1)
	s.startChunkserver(2)
	s.awaitWhole()
	time.Sleep(scrubTime)
	_, err := s.users.AcceptLoss(s.ctx, client.AcceptLossRequest{File: "/p", Confirm: true})
	s.must(err, "accept the older block")
	for _, v := range s.volumes {
		for _, view := range append(slices.Collect(maps.Values(v.snapshots)), v.head) {
			if view[at] == lost {
				view[at] = older
			}
		}
	}
}

// moveWithFlips corrupts blocks of any snapshot in the copy, while users work with the volume.
//
// The mover waits while the story acts. During the writer's pause, each action therefore fails an attempt to
// switch: a snapshot makes the copy stale, and a flip or a wait for a paused write outlasts the pause. The mover
// gives up after three attempts, so the story leaves the third one alone, and that one must succeed.
func (s *flipStory) moveWithFlips() {
	s.snapshot("/v", s.newName())
	left := 3
	s.must(s.supervise("fast", func(point string) {
		switch {
		case s.countNotes("cannot switch to the new pool yet") == 2:
		case left > 0 && (point == "DryRun" || s.rng.IntN(4) == 0 && point == "after AdvanceMove"):
			left--
			s.join()
			v, at := s.volumes["/v"], pick(s.rng, s.places)
			view := v.snapshots[pick(s.rng, slices.Sorted(maps.Keys(v.snapshots)))]
			s.flipCopy(s.someFlip(), view[at], at, true)
		case s.rng.IntN(16) == 0:
			s.startWriteOrSnapshot()
		}
	}), "move")
}

func (s *flipStory) startWriteOrSnapshot() {
	s.join()
	if s.rng.IntN(3) == 0 {
		s.snapshot("/v", s.newName())
	} else {
		s.startWrite(false)
	}
}
