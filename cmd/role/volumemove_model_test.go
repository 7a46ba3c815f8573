package role

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/mutants"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var (
	moveSeed  = testseed.Flag("move-seed", "first seed of TestMoveModel")
	moveSeeds = flag.Int("move-seeds", 1, "seeds of TestMoveModel; 16 consecutive ones apply every fault at every point")
)

// movePoints are the points at which a mover can be interrupted; see moving.at.
var movePoints = []string{
	"BeginMove", "after BeginMove", "SnapshotMove", "after SnapshotMove", "AdvanceMove", "after AdvanceMove", "GetMoveRanges", "after GetMoveRanges",
	"read", "write", "DryRun", "after DryRun", "PauseMove", "after PauseMove", "SwapMove", "after SwapMove",
}

// A volume with a tree of snapshots moves back and forth while it is written, snapshotted, rolled back,
// resized and backed up. Each move suffers one kind of fault, at a point that the seed selects. Afterward
// every view equals the model, and no space has leaked.
func TestMoveModel(t *testing.T) {
	tier.Full(t)
	parallelOnManyCores(t)
	first := *moveSeed
	for seed := first; seed < first+uint64(*moveSeeds); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				t.Logf("repeat with -move-seeds 1 -move-seed %d", seed)
				places := []uint64{0, 4096, 8192, 1 << 20, chunk.Size - 4096, chunk.Size, 500 << 20, 1<<30 - 4096, 1 << 30, 2 << 30}
				s := &moveStory{moving: startMoving(t, 1, places...), rng: rand.New(rand.NewPCG(seed, 0))}
				s.tell(seed)
			})
		})
	}
}

type moveStory struct {
	*moving
	rng     *rand.Rand
	names   int
	writing chan error // the result of the write in flight; nil if there is none
	kill    func()     // ends the current mover
	base    string     // the snapshot of the last backup

	// The metadata backup that the story will restore. A restore forgets rollbacks and resizes, also
	// without a move, so the story has none until then.
	saved          string
	savedSnapshots []string
	forgotten      map[chunk.VolumeID]bool // the data of these volumes has no record after a restore
}

func (s *moveStory) tell(seed uint64) {
	s.createPool("fast", "", 1+seed%3)
	s.forgotten = make(map[chunk.VolumeID]bool)
	id := s.info().ID
	for range 15 {
		s.act()
	}
	faults := []struct {
		name   string
		strike func()
	}{
		{"kill the mover", func() { s.kill() }},
		{"kill the mover's gateway", func() { s.moverGateway.restart(s.fleet) }},
		{"kill the disk's gateway", s.killDiskGateway},
		{"kill the leader", s.killLeader},
		{"cancel", s.cancel},
		{"save the metadata", s.save},
		{"restore the metadata", s.restoreSaved},
	}
	for i, fault := range faults {
		if fault.name == "restore the metadata" {
			s.save()
		}
		point := movePoints[(seed+5*uint64(i))%uint64(len(movePoints))]
		s.t.Logf("%s at %q", fault.name, point)
		s.moveWith(point, fault.strike)
		if s.saved != "" {
			if s.rng.IntN(2) == 0 {
				s.moveWith("BeginMove", func() {})
			}
			s.restoreSaved()
		}
		s.backUp()
		s.verify()
		s.compareDiff("/v", "", "", "")
		if now := s.info().ID; now != id {
			s.t.Fatalf("the ID has changed from %s to %s", id, now)
		}
	}
	s.checkSpace()
}

// moveWith moves the volume to the other pool, and calls strike at least once at a point.
func (s *moveStory) moveWith(point string, strike func()) {
	pool := "fast"
	if s.info().Poolset == pool {
		pool = "default"
	}
	s.join()
	s.store(s.places[0])
	strikes := 0
	for runs := 1; ; runs++ {
		before := strikes
		err := s.supervise(pool, func(at string) {
			if at == point && (strikes == 0 || strikes < 3 && s.rng.IntN(4) == 0) {
				strikes++
				strike()
			} else if s.rng.IntN(8) == 0 || at == "after PauseMove" {
				s.act()
			}
		})
		if err == nil {
			break
		}
		s.t.Logf("the mover has stopped: %v", err)
		interrupted := errors.Is(err, context.Canceled) || client.Refused(err, client.NotExist) || client.Refused(err, client.InvalidStatus)
		if expected := strikes > before && interrupted || strings.Contains(err.Error(), "3 attempts"); !expected || runs > 20 {
			s.t.Fatalf("run %d: %v", runs, err)
		}
	}
	s.join()
	if now := cmp.Or(s.info().Poolset, "default"); strikes == 0 || now != pool || len(s.pending()) > 0 {
		s.t.Fatalf("after %d faults the volume is in pool %s, with the moves %v", strikes, now, s.pending())
	}
	s.store(s.places[1])
}

// supervise runs a mover, and calls at on this goroutine while the mover waits at a point.
func (s *moveStory) supervise(pool string, at func(point string)) error {
	ctx, kill := context.WithCancel(s.ctx)
	defer kill()
	points, resume, result := make(chan string), make(chan struct{}), make(chan error, 1)
	s.kill = kill
	s.at = func(point string) {
		select {
		case points <- point:
			<-resume
		case <-ctx.Done():
		}
	}
	defer close(resume)
	go func() { result <- s.run(ctx, pool) }()
	for {
		select {
		case err := <-result:
			return err
		case point := <-points:
			at(point)
			resume <- struct{}{}
		}
	}
}

// join waits for the write in flight.
func (s *moveStory) join() {
	if s.writing != nil {
		s.must(<-s.writing, "write")
		s.writing = nil
	}
}

func (s *moveStory) newName() string {
	s.names++
	return fmt.Sprint("s", s.names)
}

// act does what a user may do during a move.
func (s *moveStory) act() {
	s.join()
	names := slices.Sorted(maps.Keys(s.volumes["/v"].snapshots))
	name := ""
	if len(names) > 0 {
		name = names[s.rng.IntN(len(names))]
	}
	switch n := s.rng.IntN(20); {
	case n < 4 && len(names) < 6:
		s.snapshot("/v", s.newName())
	case n < 6 && name != "" && name != s.base:
		s.deleteSnapshot("/v", name)
	case n < 8 && name != "" && s.saved == "":
		s.rollBack(name, len(names) < 6)
	case n == 8 && s.saved == "":
		s.closeDisk()
		s.must(s.users.Extend(s.ctx, client.ExtendRequest{User: "ann", File: "/v", Size: s.info().FileLength>>30 + 1}), "extend")
	case n == 9:
		s.backUp()
	default:
		s.startWrite(n == 10 || n == 11)
	}
}

// startWrite writes or discards a block in the background, so that the request can span a swap.
func (s *moveStory) startWrite(discard bool) {
	s.openDisk()
	inside, _ := slices.BinarySearch(s.places, uint64(s.disk.Info().Size))
	at, disk, result := s.places[s.rng.IntN(inside)], s.disk, make(chan error, 1)
	s.writing = result
	if discard {
		delete(s.volumes["/v"].head, at)
		go func() { result <- disk.Discard(s.ctx, int64(at), chunk.BlockSize) }()
		return
	}
	s.stamp++
	s.volumes["/v"].head[at] = s.stamp
	data := block(s.stamp)
	go func() { result <- disk.WriteAt(s.ctx, data, int64(at)) }()
}

func (s *moveStory) allSnapshots() []client.Snapshot {
	found, err := s.users.GetFileSnapshotInfo(s.ctx, client.SnapshotInfoRequest{User: "ann", File: "/v", Made: true, Page: client.Page{Limit: 1000}})
	s.must(err, "list the snapshots")
	return slices.DeleteFunc(found.Snapshots, func(n client.Snapshot) bool { return n.Status != client.SnapshotDone })
}

// rollBack rolls the volume back, and adds its undo snapshot to the model.
func (s *moveStory) rollBack(name string, undo bool) {
	s.unreserve()
	s.undo = nil
	if !undo {
		s.undo = new(uint64)
	}
	v := s.volumes["/v"]
	before := v.head
	s.rollback("/v", name, false)
	for _, n := range s.allSnapshots() {
		if n.MadeBy == client.ByRollback && v.snapshots[n.Name] == nil {
			v.snapshots[n.Name] = before
		}
	}
}

// backUp does to the cluster what an incremental backup does.
func (s *moveStory) backUp() {
	name := s.newName()
	s.snapshot("/v", name)
	now, then := s.volumes["/v"].snapshots[name], s.volumes["/v"].snapshots[s.base]
	s.must(s.compareView("/v", name, nil, now), "read the snapshot")
	if then != nil {
		all := s.places
		inside, _ := slices.BinarySearch(all, s.info().FileLength)
		s.places = all[:inside]
		s.compareDiff("/v", name, "/v", s.base)
		s.places = all
		s.deleteSnapshot("/v", s.base)
	}
	s.base = name
}

func (s *moveStory) killDiskGateway() {
	s.join()
	s.diskGateway.restart(s.fleet)
	s.closeDisk()
}

func (s *moveStory) killLeader() {
	i := s.leader()
	s.stop(&s.servers[i])
	s.startServer(i)
}

func (s *moveStory) cancel() {
	s.must(s.users.CancelMove(s.ctx, client.CancelMoveRequest{File: "/v"}), "cancel")
}

func (s *moveStory) save() {
	s.saved = s.backup()
	s.savedSnapshots = slices.Sorted(maps.Keys(s.volumes["/v"].snapshots))
}

func (s *moveStory) volumeIDs() (ids []chunk.VolumeID) {
	s.must(s.servers[s.leader()].server.node.Read(s.ctx, func(state *fsm.State) error {
		ids = slices.Collect(maps.Keys(state.Roots()))
		return nil
	}), "list the volumes")
	return ids
}

// restoreSaved restores the metadata backup, if there is one, and does what doctor then advises.
func (s *moveStory) restoreSaved() {
	if s.saved == "" {
		return
	}
	s.join()
	for _, id := range s.volumeIDs() {
		s.forgotten[id] = true
	}
	s.restore(s.saved)
	s.saved = ""
	s.awaitPool("default", "to resume", inPlace)
	s.awaitPool("fast", "to resume", inPlace)
	if moves := s.pending(); len(moves) > 0 && moves[0].Superseded {
		s.refused(s.users.CancelMove(s.ctx, client.CancelMoveRequest{File: "/v"}), client.InvalidStatus)
		s.must(s.users.AdoptMove(s.ctx, client.AdoptMoveRequest{File: "/v"}), "adopt")
	}
	for _, id := range s.volumeIDs() {
		delete(s.forgotten, id)
	}
	snapshots := s.volumes["/v"].snapshots
	maps.DeleteFunc(snapshots, func(name string, _ content) bool { return !slices.Contains(s.savedSnapshots, name) })
	for _, name := range s.savedSnapshots {
		if snapshots[name] == nil { // its blocks may have been purged
			s.deleteSnapshot("/v", name)
		}
	}
	s.verify()
}

// checkSpace deletes all snapshots, and checks that the stores then have only the head.
func (s *moveStory) checkSpace() {
	for name := range s.volumes["/v"].snapshots {
		s.deleteSnapshot("/v", name)
	}
	s.await("the purges", func() bool { return s.idle() && len(s.volumeIDs()) == 1 })
	time.Sleep(5 * time.Second) // the leader measures the volume
	if used, want := s.info().Space.Used, len(s.volumes["/v"].head)*chunk.BlockSize; used != uint64(want) || len(s.allSnapshots()) > 0 {
		s.t.Errorf("the volume uses %d bytes instead of %d, and has the snapshots %v", used, want, s.allSnapshots())
	}
	s.verify()
	live := s.volumeIDs()[0]
	for i := range s.chunkservers {
		s.stop(&s.chunkservers[i])
		chunks, err := store.Open(s.chunkserverDir(i), storeOf(s.t, s.chunkserverDir(i)))
		s.must(err, "open a store")
		ids, err := chunks.Volumes()
		s.must(errors.Join(err, chunks.Close()), "list its volumes")
		if slices.ContainsFunc(ids, func(id chunk.VolumeID) bool { return id != live && !s.forgotten[id] }) {
			s.t.Errorf("chunkserver %d has the volumes %v, but only %d exists", i, ids, live)
		}
	}
}

func TestMoveMutants(t *testing.T) {
	const model = "TestMoveModel"
	mutants.Hunt{Args: []string{"-move-seed", "1", "-move-seeds", "4"}}.Catch(t, []mutants.Mutant{
		{Name: "swap after a write", File: "../../fsm/moveswap.go", Old: "saved.UUID == uuid.Nil || saved.Seq != v.Move.Copied", New: "saved.Hidden", By: model,
			More: []mutants.Edit{{Old: "s.replace(v, target)", New: "for _, a := range s.Holders(v.ID) { remove(s, a) }; s.replace(v, target)"}}},
		{Name: "ignore the ranges of the twin", File: "../../api/internal/actions/move.go", Old: "slices.Concat(a.Ranges, b.Ranges)", New: "a.Ranges", By: "TestMoveOverDeletedTwin"},
		{Name: "swap a corrupt copy", File: "../../api/internal/measure/movedamage.go", Old: "return checkIntact(s, presences, target)", New: "return nil", By: "TestSwapRefusesACorruptCopy"},
		{Name: "clear without rewriting", File: "../../fsm/moverepair.go", Old: "if i < 0 ||", New: "if i >= 0 || i < 0 ||", By: "TestMoveRepairsItsCopy"},
		{Name: "claim by the cached ID", File: "../../chunkserver/gateway/tenure.go", Old: "Idle: idle,", New: "Idle: idle, Volume: d.found.ID,", By: "TestAdoptionAfterThePoolWasDeleted"},
		{Name: "ignore reported tombstones", File: "../../cluster/coordinator/tombstone.go", Old: "len(news.Tombstones) > 0", New: "false", By: model},
		{Name: "read despite a tombstone", File: "../../chunkserver/replica/primary.go", Old: "if c.moved(e.Ref.Volume)", New: "if false", By: "TestAdoptionOfAnUnknownPool"},
	})
}
