package chunkserver

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/integration/mutants"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var (
	firstSeed = testseed.Flag("seed", "first seed of TestFlipsWithOutages")
	seeds     = flag.Uint64("seeds", 2, "number of seeds of TestFlipsWithOutages")
)

// spots are the blocks that a trial uses. Some share a part, and some only a chunk.
var spots = []spot{{0, 0}, {0, 1}, {0, 100}, {1, 0}, {1, 4000}}

// A trial is a random story, with a model of the content.
type trial struct {
	*story
	seed      uint64
	rng       *rand.Rand
	versions  uint32
	written   map[spot][]uint32
	content   map[*chunk.View]map[spot]uint32
	head      *chunk.View
	snapshots []*chunk.View
	clones    []*chunk.View // flattened
}

// A place is a block of a view.
type place struct {
	view *chunk.View
	spot
}

// TestFlipsWithOutages combines bit flips in real stores with outages, writes, snapshots, clones, purges,
// repeated repairs and moves of replicas. Package role has its counterpart for backups and moves of volumes.
// No read may return stale data. Current content that a replica had intact before its resync or deletion
// must be readable afterward, or retained.
func TestFlipsWithOutages(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				r := &trial{story: newStory(t, 4, 3), seed: seed, rng: rand.New(rand.NewPCG(seed, 0)), written: make(map[spot][]uint32), head: head()}
				r.content = map[*chunk.View]map[spot]uint32{r.head: {}}
				for range 8 {
					r.writeOne()
				}
				for range 40 {
					r.step()
				}
				for range 4 {
					r.cloneOrRepair()
					r.step()
				}
				r.finish()
			})
		})
	}
}

func (r *trial) fatalf(format string, args ...any) {
	r.t.Helper()
	r.t.Fatalf("seed %d: %s", r.seed, fmt.Sprintf(format, args...))
}

func pick[T any](rng *rand.Rand, from []T) T { return from[rng.IntN(len(from))] }

func (r *trial) step() {
	inSync, out := r.members(chunk.InSync), r.members(chunk.Out)
	switch n := r.rng.IntN(20); {
	case n < 4:
		r.writeOne()
	case n < 6 && len(r.snapshots) < 3:
		view := r.snapshot()
		r.t.Log("snapshot", view.Lineage())
		r.snapshots, r.content[view] = append(r.snapshots, view), maps.Clone(r.content[r.head])
	case n < 7 && len(r.snapshots) > 0:
		i := r.rng.IntN(len(r.snapshots))
		r.t.Log("delete", r.snapshots[i].Lineage())
		r.snapshots = slices.Delete(r.snapshots, i, i+1)
		r.purge(0, r.snapshots...)
		r.purge(1, r.snapshots...)
	case n < 11 && len(inSync) > 1:
		id := pick(r.rng, inSync)
		r.t.Log("down", id)
		r.down(id)
	case n < 14:
		r.flip(inSync)
	case n < 17 && len(out) > 0:
		r.bringBack(pick(r.rng, out))
	case n < 19:
		r.move()
	default:
		r.lead(pick(r.rng, inSync))
		r.checkReads()
	}
}

// flip corrupts one block or its record, on one of the members or on all.
func (r *trial) flip(members []chunk.ChunkserverID) {
	at := pick(r.rng, spots)
	version := r.content[pick(r.rng, r.views())][at]
	if r.rng.IntN(2) == 0 {
		members = []chunk.ChunkserverID{pick(r.rng, members)}
	}
	for _, id := range members {
		if how := pick(r.rng, slices.Sorted(maps.Keys(flips))); version != 0 {
			r.t.Log("flip", how, "of", id, at)
			r.corrupt(id, flips[how], at, version)
		}
	}
}

// cloneOrRepair takes one of the steps that need two members in sync.
func (r *trial) cloneOrRepair() {
	switch inSync := r.members(chunk.InSync); {
	case len(inSync) < 2:
	case len(r.snapshots) > 0 && r.rng.IntN(2) == 0:
		r.clone(pick(r.rng, r.snapshots))
	default:
		r.repairRepeatedly(inSync)
	}
}

// clone flattens a clone of a snapshot, which then shares its blocks and their corruption.
func (r *trial) clone(snapshot *chunk.View) {
	id := volume + 1 + chunk.VolumeID(len(r.clones))
	r.t.Log("clone", snapshot.Lineage(), "to", id)
	for _, at := range spots {
		r.order(chunk.Op{
			Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: id, Index: at.index}, Off: at.block / chunk.PartBlocks * chunk.PartSize, Len: chunk.PartSize,
			Views: []*chunk.View{chunk.NewView(id, chunk.NewLineage().Freeze(1), snapshot)},
		})
	}
	view := chunk.NewView(id, chunk.NewLineage(), nil)
	r.clones, r.content[view] = append(r.clones, view), r.content[snapshot]
}

// repairRepeatedly corrupts a block on each member in turn. Each must get it back from one that has just
// repaired it. The last gets it from a stale one.
func (r *trial) repairRepeatedly(members []chunk.ChunkserverID) {
	at := pick(r.rng, spots)
	version := r.content[r.head][at]
	for _, id := range members {
		if !slices.Contains(r.intact(id), place{r.head, at}) {
			return
		}
	}
	corrupt := func(id chunk.ChunkserverID) {
		how := pick(r.rng, slices.Sorted(maps.Keys(flips)))
		r.t.Log("flip", how, "of", id, at, "for a repair")
		r.corrupt(id, flips[how], at, version)
		r.lead(id)
	}
	for _, id := range members {
		corrupt(id)
		r.expect(r.head, at, version)
	}
	for _, id := range members[1:] {
		r.down(id)
	}
	corrupt(members[0])
	r.bringBack(members[1])
	r.expect(r.head, at, version)
}

func (r *trial) views() []*chunk.View { return append(slices.Clone(r.snapshots), r.head) }

func (r *trial) writeOne() {
	at := pick(r.rng, spots)
	r.versions++
	r.t.Log("write", at, "version", r.versions, "layer", r.seq)
	r.write(at, r.versions)
	r.content[r.head][at], r.written[at] = r.versions, append(r.written[at], r.versions)
}

// intact returns the current data that a replica can read by itself.
func (r *trial) intact(id chunk.ChunkserverID) (places []place) {
	block := make([]byte, chunk.BlockSize)
	for _, view := range r.views() {
		for _, at := range spots {
			err := r.storeOf(id).ReadAt(view, chunk.Ref{Volume: volume, Index: at.index}, block, at.block*chunk.BlockSize)
			if want := r.content[view][at]; want != 0 && r.versionOf(block, err) == want {
				places = append(places, place{view, at})
			}
		}
	}
	return places
}

// checkSurvival checks that some member has each of the places, be it retained, or below a lost record.
func (r *trial) checkSurvival(step string, places []place) {
	for _, p := range places {
		version := r.content[p.view][p.spot]
		if got := r.read(p.view, p.spot); got == version {
			continue
		} else if got != unreadable {
			r.fatalf("after %s, block %v of %v has version %d, want %d", step, p.spot, p.view.Lineage(), got, version)
		}
		has := func(id chunk.ChunkserverID) bool {
			block, err := r.storeOf(id).Find(0, chunk.Ref{Volume: volume, Index: p.index}, int(p.block), chunk.Checksum(content(version)))
			return err == nil && block != nil
		}
		if !slices.ContainsFunc(r.members(chunk.InSync), has) {
			r.fatalf("%s has erased version %d of block %v", step, version, p.spot)
		}
	}
}

func (r *trial) bringBack(id chunk.ChunkserverID) {
	r.t.Log("resync", id)
	r.start(id)
	before := r.intact(id)
	r.resync(id)
	r.checkSurvival("a resync", before)
}

// move adds a member if one is free. It then removes a surplus one, if the leader's rule permits that.
func (r *trial) move() {
	for i := range r.hosts {
		if id := chunk.ChunkserverID(i + 1); r.current.Member(id) == nil {
			r.t.Log("add", id)
			r.resync(id)
		}
	}
	leaving := pick(r.rng, r.current.Members)
	id, damage := leaving.Chunkserver, fleet.Damage{Unknown: true}
	r.start(id)
	before := r.intact(id)
	var staying []fleet.Damage
	for _, other := range r.members(chunk.InSync) {
		r.verifyOn(other)
	}
	for _, other := range r.members(chunk.InSync) {
		if d := fleet.DamageOf(r.verified(other), 0); other == id {
			damage = d
		} else {
			staying = append(staying, d)
		}
	}
	if len(staying) == 0 || damage.MayBeLastCopy(staying) {
		return
	}
	r.t.Log("remove", id)
	r.set(id, chunk.Out)
	r.current.Members = slices.DeleteFunc(slices.Clone(r.current.Members), func(m chunk.Member) bool { return m.Chunkserver == id })
	r.reconfigure()
	r.checkSurvival("a deletion", before)
}

// verifyOn makes a member read its replica, as the leader does before it relies on only one.
func (r *trial) verifyOn(id chunk.ChunkserverID) {
	if err := r.hosts[id-1].server.known(0).verify(r.t.Context()); err != nil {
		r.fatalf("verify chunkserver %d: %v", id, err)
	}
}

// verified returns the report of a member that has just read its replica.
func (r *trial) verified(id chunk.ChunkserverID) *wire.Unreadable {
	report := *r.report(id)
	report.Verified = []chunk.CopysetID{0}
	return &report
}

func (r *trial) checkReads() {
	for _, view := range append(r.views(), r.clones...) {
		for _, at := range spots {
			if got, want := r.read(view, at), r.content[view][at]; got != want && got != unreadable {
				r.fatalf("block %v of %v has version %d, want %d", at, view.Lineage(), got, want)
			}
		}
	}
}

// finish brings all members back, and accepts the older blocks. Each block must then have one of its own
// versions, and the same on all members. Readable blocks must not change.
func (r *trial) finish() {
	for _, id := range r.members(chunk.Out) {
		r.bringBack(id)
	}
	members, before := r.members(chunk.InSync), make(map[place]uint32)
	for _, id := range members {
		r.verifyOn(id)
	}
	r.lead(members[0])
	r.checkReads()
	for _, view := range r.views() {
		for _, at := range spots {
			before[place{view, at}] = r.read(view, at)
		}
	}
	r.accept(members...)
	for _, id := range members {
		r.lead(id)
		for p, was := range before {
			got := r.read(p.view, p.spot)
			if got != was && (was != unreadable || id != members[0] || got != 0 && !slices.Contains(r.written[p.spot], got)) {
				r.fatalf("after the acceptance, block %v of %v has version %d on chunkserver %d, and had %d", p.spot, p.view.Lineage(), int32(got), id, int32(was))
			}
			before[p] = got
		}
	}
}

// TestMutants shows that the tests of stale replicas see the faults that they guard against.
func TestMutants(t *testing.T) {
	mutants.Hunt{Test: "TestFlipsWithOutages", Args: []string{"-seeds", "40"}}.Catch(t, []mutants.Mutant{
		{Name: "trust nothing after a lost journal", File: "store/internal/history/gap.go", By: "TestLostJournal",
			Old: "h.trusted = h.trustedLSN()", New: "h.trusted = 0"},
		{Name: "trust the uncommitted entries of a lost journal's checkpoint", File: "store/internal/history/history.go", By: "TestLostJournalAfterUncommittedWrite",
			Old: "h.whole != 0 && gap == 0:", New: "h.whole != 0:"},
		{Name: "forget the copysets that a checkpoint does not know", File: "store/internal/history/gap.go", By: "TestLostJournal",
			Old: "h.truncate()\n\t\th.promise(epoch)", New: "h.promise(epoch)"},
		{Name: "do not scrub after a lost journal", File: "store/lostjournal.go", By: "TestLostJournal",
			Old: "if len(refs) == 0 {", New: "if len(refs) >= 0 {"},
		{Name: "blame the drive for the blocks of a lost journal", File: "store/scrub.go", By: "TestLostJournal",
			Old: "s.recoveryOf(f.Ref) != recovered:", New: "false:"},
		{Name: "report an unscrubbed drive as intact", File: "store/unreadable.go", By: "TestLostJournal",
			Old: "complete && scrubbed", New: "complete || scrubbed"},
		{Name: "forget a rollback in the restart", File: "store/recover.go", By: "TestRolledBackJournal",
			Old: " || s.loss.get().Unmarked {", New: " {"},
		{Name: "verify a replica that only the journal device has", File: "unreadable.go", By: "TestVerifiedReplicaOutlastsItsJournal",
			Old: "if s.hasJournalDevice() {", New: "if false {"},
		{Name: "erase the older blocks", File: "store/execute.go",
			Old: "if stale && c.Lost != 0 {", New: "if false {"},
		{Name: "vouch for a layer that has changed", File: "older.go",
			Old: "return lost.At[of.Seq] > reply.Until", New: "return lost.At == nil"},
		{Name: "remove the last copy", File: "../cluster/fleet/lastcopy.go",
			Old: "if slices.ContainsFunc(staying, Damage.none) {", New: "if len(staying) > 0 {"},
		{Name: "supply an entry that has changed", File: "store/unreadable.go",
			Old: "if !unchanged {", New: "if !unchanged && err != nil {", By: "TestAbandonedWriteIsNotSupplied"},
		{Name: "free a parent before the rescue", File: "rescue.go",
			Old: "more := true; more;", New: "more := false; more;", By: "TestBlockIsRescuedFromDeletedParent"},
		{Name: "fork: forget the distrust in a restart", File: "store/internal/history/capture.go",
			Old: "if h.whole != 0 {", New: "h.trusted = max(h.trusted, h.presumed)\nif true {", By: "TestForkedReplicaBecomesIdentical"},
		{Name: "fork: identify a term by its epoch", File: "ancestry/mark.go",
			Old: "chunk.VolumeID(hash)", New: "chunk.VolumeID(hash&0)", By: "TestForkedReplicaBecomesIdentical"},
		{Name: "fork: outvote a member without a dispute", File: "outvote.go",
			Old: "ancestry.Dispute(epoch)", New: "ancestry.Dispute(0)", By: "TestOutvotedMemberIsRepaired"},
		{Name: "fork: trust a majority that cannot read", File: "outvote.go",
			Old: "if id != odd {", New: "if false {", By: "TestDifferenceWithoutMajority"},
		{Name: "fork: restore a lost chunk for each pull", File: "supply.go",
			Old: "if last.stream == stream &&", New: "if false &&", By: "TestLostChunkIsNotRestoredForEachPull"},
		{Name: "accept older blocks without a change of the history", File: "older.go",
			Old: "if err := c.advanceHistory(ctx); err != nil {", New: "if err := ctx.Err(); err != nil {", By: "TestAcceptanceReachesStaleReplica"},
		{Name: "date a loss by the resync", File: "restore.go",
			Old: "if len(theirs.LostAt) == 0 {", New: "if len(theirs.LostAt) >= 0 {", By: "TestResyncedPrimaryTakesFromNewerReplica"},
	})
}
