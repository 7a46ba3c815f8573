package store

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

var (
	histLength = flag.Int("length", 25, "steps of a random history")
	histCount  = flag.Int("histories", 75, "number of random histories; at most 4 with -short")
	histSeed   = testseed.Flag("seed", "seed of the first history")
)

// TestRandomHistories compares a store with a model that keeps every view as an array of blocks. It
// covers all operations, checkpoints, compaction and clean restarts, with the faults of
// model_faults_test.go at any point, including during recovery. It also compares the layers with
// those of a second store. With -v it prints how often each fault has struck, and where.
func TestRandomHistories(t *testing.T) {
	t.Parallel()
	first := *histSeed
	count := weight(*histCount, min(*histCount, 4))
	t.Logf("seeds %d to %d", first, first+uint64(count)-1)
	var (
		group  sync.WaitGroup
		totals [4]counts // some histories sleep while they wait for a file descriptor
	)
	seeds := make(chan uint64)
	for i := range totals {
		totals[i] = make(counts)
		group.Go(func() {
			var data stampedBlocks
			for seed := range seeds {
				if !t.Failed() {
					runHistory(t, seed, *histLength, totals[i], &data)
				}
			}
		})
	}
	for i := range count {
		seeds <- first + uint64(i)
	}
	close(seeds)
	group.Wait()
	for _, other := range totals[1:] {
		totals[0].add("", other)
	}
	t.Log(totals[0])
	for _, what := range required {
		if count**histLength >= 25000 && totals[0][what] == 0 && !t.Failed() {
			t.Errorf("no history has covered %q", what)
		}
	}
}

// stampedBlocks provides the data of one step's writes, in memory that the next step reuses.
type stampedBlocks struct {
	memory []byte
	used   int
}

// take returns n blocks with the stamps from first on.
func (s *stampedBlocks) take(first uint64, n int) []byte {
	if s.used+n*chunk.BlockSize > len(s.memory) {
		s.memory, s.used = stamped(0, 2*len(s.memory)/chunk.BlockSize+n), 0
	}
	p := s.memory[s.used:][:n*chunk.BlockSize]
	s.used += len(p)
	for i := range n {
		setStamp(blockOf(p, i), first+uint64(i))
	}
	return p
}

// The model's geometry: a few blocks at the edges of parts and of the chunk.
var places = []int{0, 1, 2, 62, 63, 64, 65, 127, 128, 1500, 4094, 4095}

const modelChunks = 2

type place struct {
	index uint32
	block int
}

// content maps each block of a view to its stamp, or 0 for zeros.
type content map[place]uint64

type modelVolume struct {
	id      chunk.VolumeID
	seq     chunk.Seq
	lineage chunk.Lineage
	parent  *modelSnapshot
	opened  *chunk.View // what who has it open takes for its parent; nil before it was flattened
	head    content
	snaps   []*modelSnapshot
}

type modelSnapshot struct {
	of      *modelVolume
	lineage chunk.Lineage
	content content
}

func (v *modelVolume) below() *chunk.View {
	if v.parent == nil {
		return nil
	}
	return v.parent.view()
}

func (v *modelVolume) view() *chunk.View { return chunk.NewView(v.id, v.lineage, v.below()) }

func (s *modelSnapshot) view() *chunk.View { return chunk.NewView(s.of.id, s.lineage, s.of.below()) }

// listed returns all views of v, the head frozen.
func (v *modelVolume) listed() []*chunk.View {
	views := []*chunk.View{chunk.NewView(v.id, v.lineage.Freeze(v.seq), v.below())}
	for _, s := range v.snaps {
		views = append(views, s.view())
	}
	return views
}

// issued is an operation in flight, with its effect on the model.
type issued struct {
	entry chunk.Entry
	apply func()
}

// run is one history.
type run struct {
	t       *testing.T
	seed    uint64
	rng     *rand.Rand
	disk    *vfstest.Disk
	devices *machine // nil unless the journal moves
	s       *Store
	twin    *Store // of a member that never fails

	volumes   []*modelVolume
	nextID    chunk.VolumeID
	stamp     uint64 // of the last block written
	data      *stampedBlocks
	expected  []byte     // one block, for comparisons
	later     []chunk.Op // whose views were listed some time ago
	log       []string
	failed    bool
	counts    counts
	beside    func() error // runs concurrently with the next operations
	finishing bool         // no more faults
	rotting   bool         // blocks get damaged, and are repaired with what the twin has
	forgetful bool         // index records get damaged, and are restored from the twin
	crowded   bool         // others fill the disk, and take all file descriptors, now and then
	lagging   bool         // entries stay uncommitted for long
	maxParts  int          // most whole parts in one write

	pause      atomic.Pointer[pause]
	resume     func() // ends the last pause, and waits for its reader; nil before the first
	phase      phase
	outage     bool // reads may fail until the next crash
	incomplete bool // index records may be lost
	leaky      bool // some were, and their blocks are not yet freed

	last, commit [modelChunks]chunk.LSN
	entries      [modelChunks]map[chunk.LSN]chunk.Entry
	tokens       [modelChunks]map[chunk.VolumeID]chunk.Token
	promised     [modelChunks]chunk.Epoch
	past         [modelChunks]pastState
	trusted      map[chunk.CopysetID]chunk.LSN // of the resyncs that have begun
}

func runHistory(t *testing.T, seed uint64, length int, counts counts, data *stampedBlocks) {
	r := &run{t: t, seed: seed, rng: rand.New(rand.NewPCG(seed, 1)), disk: vfstest.NewDisk(), counts: counts, data: data, expected: stamped(0, 1)}
	r.trusted = make(map[chunk.CopysetID]chunk.LSN)
	for i := range modelChunks {
		r.entries[i] = make(map[chunk.LSN]chunk.Entry)
		r.tokens[i] = make(map[chunk.VolumeID]chunk.Token)
	}
	defer func() {
		p := recover()
		if r.failed || p != nil {
			t.Logf("seed %d:\n%s", seed, strings.Join(r.log, "\n"))
		}
		if p != nil && p != (abort{}) {
			panic(p)
		}
	}()
	r.rotting, r.forgetful, r.crowded = r.rng.IntN(4) == 0, r.rng.IntN(6) == 0, r.rng.IntN(3) == 0
	r.lagging = r.rng.IntN(8) == 0
	r.maxParts = []int{0, 0, 0, 0, 1, 1, 1, 2}[r.rng.IntN(8)]
	if seed%3 == 0 {
		r.devices = newMachine(r.disk)
	}
	r.open()
	defer r.openTwin()()
	r.create()
	for range length {
		r.step()
		if r.failed {
			r.s.Close()
			return
		}
	}
	r.finish()
	r.disk.Discard()
	r.devices.discard()
}

func (r *run) errorf(format string, args ...any) {
	r.t.Errorf("seed %d: %s", r.seed, fmt.Sprintf(format, args...))
	r.failed = true
}

func (r *run) note(format string, args ...any) {
	r.log = append(r.log, fmt.Sprintf(format, args...))
}

func (r *run) create() *modelVolume {
	r.nextID++
	v := &modelVolume{id: r.nextID, seq: 1, lineage: chunk.NewLineage(), head: make(content)}
	r.volumes = append(r.volumes, v)
	return v
}

// copyAgain has some part of a layer copied, as from a member of the copyset
// that has the same.
func (r *run) copyAgain() {
	v := r.volumes[r.rng.IntN(len(r.volumes))]
	ref := chunk.Ref{Volume: v.id, Index: uint32(r.rng.IntN(modelChunks))}
	layers, err := r.s.Digest(ref)
	if err != nil || len(layers) == 0 {
		r.tolerate(err)
		return
	}
	var copies []chunk.Copy
	for _, l := range layers {
		if len(copies) > 0 && r.rng.IntN(2) == 0 {
			continue
		}
		part := chunk.Part{Ref: ref, Seq: l.Seq}
		c, ok, err := r.twin.Differ(part, chunk.Outline{})
		if err == nil && r.rng.IntN(4) > 0 {
			c.Shared, err = r.s.Shared(part)
		}
		if err != nil {
			r.tolerate(err)
			return
		}
		if ok {
			r.note("copy of %v with %d shares", part, len(c.Shared))
			copies = append(copies, withoutShared(c))
		}
	}
	if len(copies) > 0 {
		r.tolerate(await(func(done func(error)) error {
			return r.s.Install(context.Background(), chunk.CopysetID(ref.Index), copies, done)
		}))
	}
}

// withoutShared removes the content of the blocks that c shares.
func withoutShared(c chunk.Copy) chunk.Copy {
	whole, n := c, 0
	c.Sent, c.Sums, c.Content = c.Sent&^c.SharedBlocks(), nil, make([]byte, 0, len(c.Content))
	for j := range index.Each(whole.Sent) {
		if c.Sent>>j&1 != 0 {
			c.Sums, c.Content = append(c.Sums, whole.Sums[n]), append(c.Content, blockOf(whole.Content, n)...)
		}
		n++
	}
	return c
}

func (r *run) step() {
	r.data.used = 0
	r.counts["steps"]++
	defer func() { r.counts.add("fault: ", r.disk.Faults()) }()
	r.maintain()
	if r.rotting && r.rng.IntN(4) == 0 {
		r.rot()
	}
	if r.crowded {
		r.crowd()
	}
	if r.devices != nil && r.rng.IntN(5) == 0 {
		r.moveJournal()
	}
	// Checkpoints copy long tails, which on a full disk would exhaust any reserve.
	if i := r.rng.IntN(modelChunks); !r.lagging || r.crowded && r.last[i] > r.commit[i]+32 {
		r.committed(i, r.last[i]-min(r.last[i], chunk.LSN(r.rng.IntN(4))))
	}
	v := r.volumes[r.rng.IntN(len(r.volumes))]
	switch k := r.rng.IntN(21); {
	case k < 8:
		r.burst()
	case k < 10:
		r.note("snapshot of %d at %d", v.id, v.seq)
		v.snaps = append(v.snaps, &modelSnapshot{v, v.lineage.Freeze(v.seq), maps.Clone(v.head)})
		v.seq++
	case k < 11 && len(v.snaps) > 0:
		s := v.snaps[r.rng.IntN(len(v.snaps))]
		v.seq++
		v.lineage, v.head = s.lineage.Rollback(v.seq), maps.Clone(s.content)
		r.note("rollback of %d to %v", v.id, v.lineage)
	case k < 12 && len(v.snaps) > 0 && len(r.volumes) < 5:
		s := v.snaps[r.rng.IntN(len(v.snaps))]
		c := r.create()
		c.parent, c.head = s, maps.Clone(s.content)
		r.note("clone %d of %d, %v", c.id, v.id, s.lineage)
		if r.rng.IntN(2) == 0 {
			r.checkpoint() // what is saved is not copied
			r.flattenAll(c)
			r.copyAgain()
		}
	case k < 13 && v.parent != nil:
		r.flattenAll(v)
	case k < 14 && len(v.snaps) > 0:
		r.deleteSnapshot(v, r.rng.IntN(len(v.snaps)))
	case k < 15 && len(r.volumes) > 1:
		r.deleteVolume(v)
	case k < 16:
		r.checkpoint()
	case k < 17:
		r.restart()
	case k < 18:
		r.aim("", 30)
	case k < 19 && r.rng.IntN(2) == 0:
		r.copyAgain()
	case k < 19:
		i := r.rng.IntN(modelChunks)
		r.committed(i, chunk.LSN(r.rng.Uint64N(uint64(r.last[i])+1)))
	case k < 20:
		r.promise(r.rng.IntN(modelChunks))
	default:
		r.merge(v)
	}
	if r.rng.IntN(4) == 0 {
		r.verify()
	}
}

// committed advances the commit point of a copyset, which releases the slots of its entries.
func (r *run) committed(i int, lsn chunk.LSN) {
	if lsn > r.commit[i] {
		r.commit[i] = lsn
		r.s.Committed(chunk.CopysetID(i), lsn)
		r.note("copyset %d committed to %d", i, lsn)
	}
}

// burst issues some operations at once and waits for all of them.
func (r *run) burst() {
	var ops []issued
	for range 1 + r.rng.IntN(6) {
		ops = append(ops, r.someOp())
	}
	r.issue(ops)
}

func (r *run) someOp() issued {
	if n := len(r.later); n > 0 && r.rng.IntN(3) == 0 {
		op := r.later[n-1]
		r.later = r.later[:n-1]
		return r.op(op, func() {})
	}
	v := r.volumes[r.rng.IntN(len(r.volumes))]
	index := uint32(r.rng.IntN(modelChunks))
	if v.parent != nil && r.rng.IntN(5) == 0 {
		return r.op(r.flattenOp(v, index, places[r.rng.IntN(len(places))]), func() {})
	}
	if r.maxParts > 0 && r.rng.IntN(3) == 0 {
		return r.largeWrite(v, index)
	}
	first := r.rng.IntN(len(places))
	n := 1
	for first+n < len(places) && places[first+n] == places[first]+n && r.rng.IntN(2) == 0 {
		n++
	}
	switch k := r.rng.IntN(64); {
	case k == 0:
		return r.zero(v, index, places[first], 1+r.rng.IntN(chunk.Blocks-places[first]))
	case k < 16:
		return r.zero(v, index, places[first], n)
	}
	return r.write(v, index, places[first], n)
}

// write writes n blocks, each with a stamp of its own.
func (r *run) write(v *modelVolume, index uint32, first, n int) issued {
	stamp := r.stamp + 1
	r.stamp += uint64(n)
	return r.op(writeOp(chunk.Ref{Volume: v.id, Index: index}, v.seq, first, r.data.take(stamp, n)), func() {
		for _, block := range places {
			if first <= block && block < first+n {
				v.head[place{index, block}] = stamp + uint64(block-first)
			}
		}
	})
}

// largeWrite overwrites a whole part, or two.
func (r *run) largeWrite(v *modelVolume, index uint32) issued {
	part, n := []int{0, 1, chunk.Parts - 1}[r.rng.IntN(3)], 1
	if part == 0 {
		n = r.maxParts
	}
	return r.write(v, index, part*chunk.PartBlocks, n*chunk.PartBlocks)
}

// zero zeroes n blocks.
func (r *run) zero(v *modelVolume, index uint32, first, n int) issued {
	return r.op(zeroOp(chunk.Ref{Volume: v.id, Index: index}, v.seq, first, n), func() {
		maps.DeleteFunc(v.head, func(at place, _ uint64) bool { return at.index == index && first <= at.block && at.block < first+n })
	})
}

// op makes an operation the next of its copyset.
func (r *run) op(op chunk.Op, apply func()) issued {
	i := op.Ref.Index
	r.last[i]++
	r.note("%d/%d: %v %v seq %d off %d len %d, %d views, up to %d", i, r.last[i], op.Kind, op.Ref, op.Token.Seq,
		op.Off/chunk.BlockSize, op.Len/chunk.BlockSize, len(op.Views), op.UpTo)
	e := chunk.Entry{Copyset: chunk.CopysetID(i), Epoch: 1, LSN: r.last[i], Commit: r.commit[i], Op: op}
	header := e
	header.Op.Data = nil // its memory is reused
	r.entries[i][e.LSN] = header
	return issued{e, apply}
}

// issue appends operations and applies to the model those that the store retains.
func (r *run) issue(ops []issued) {
	var base [modelChunks]chunk.LSN
	for i := range base {
		base[i] = r.last[i]
	}
	for _, o := range ops {
		base[o.entry.Copyset] = min(base[o.entry.Copyset], o.entry.LSN-1)
	}
	results := make(chan error, len(ops))
	failed := error(nil)
	beside := make(chan error, 1)
	if job := r.beside; job != nil {
		r.beside = nil
		go func() { beside <- job() }()
	} else if r.rng.IntN(3) == 0 {
		r.note("checkpoint beside")
		go func() { beside <- r.s.Checkpoint(context.Background()) }()
	} else {
		beside <- nil
	}
	acked := base
	accepted := 0
	for _, o := range ops {
		done := func(err error) {
			if err == nil {
				acked[o.entry.Copyset] = o.entry.LSN
			}
			results <- err
		}
		if err := appendLent(r.s, o.entry, done); err != nil {
			failed = err
			break
		}
		accepted++
	}
	for range accepted {
		if err := <-results; err != nil {
			failed = err
		}
	}
	saved := <-beside
	if failed == nil {
		for _, o := range ops {
			o.take(r)
		}
		r.tolerate(saved)
		return
	}
	if !r.excuses(failed) {
		r.errorf("append: %v", failed)
		return
	}
	r.restartAfterLoss()
	var held [modelChunks]chunk.LSN
	states := r.s.Copysets()
	for _, state := range states {
		held[state.Copyset] = state.Last
	}
	for _, o := range ops {
		if o.entry.LSN <= held[o.entry.Copyset] {
			o.take(r)
		} else if o.entry.Op.Kind == chunk.OpPurge {
			r.later = append(r.later, o.entry.Op)
		}
	}
	for i := range held {
		if held[i] < acked[i] {
			r.errorf("copyset %d: %d was acknowledged, after the loss of power the store ends at %d", i, acked[i], held[i])
		}
		if held[i] > r.last[i] {
			r.errorf("copyset %d ends at %d, %d was the last issued", i, held[i], r.last[i])
		}
		r.last[i] = held[i]
	}
	r.checkStates(states)
}

func (o issued) take(r *run) {
	o.apply()
	i := o.entry.Copyset
	if token := o.entry.Op.Token; token.Compare(r.tokens[i][o.entry.Op.Ref.Volume]) > 0 {
		r.tokens[i][o.entry.Op.Ref.Volume] = token
	}
	err := await(func(done func(error)) error {
		return appendLent(r.twin, o.entry, done)
	})
	if err != nil {
		r.errorf("append to the twin: %v", err)
	}
}

func (r *run) flattenOp(v *modelVolume, index uint32, block int) chunk.Op {
	return chunk.Op{
		Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: v.id, Index: index},
		Off: uint32(block * chunk.BlockSize), Len: chunk.BlockSize, Views: v.listed(),
	}
}

// flattenAll copies up all of a clone's inherited blocks, interleaved with other operations,
// and detaches it from its parent.
func (r *run) flattenAll(v *modelVolume) {
	var ops []issued
	for index := range uint32(modelChunks) {
		for _, block := range places {
			ops = append(ops, r.op(r.flattenOp(v, index, block), func() {}))
			if r.rng.IntN(8) == 0 {
				ops = append(ops, r.someOp())
			}
		}
	}
	before := r.last
	r.issue(ops)
	if before == r.last {
		r.note("%d is flat", v.id)
		for _, o := range ops {
			if o.entry.Op.Kind == chunk.OpFlatten && r.rng.IntN(8) == 0 {
				r.later = append(r.later, o.entry.Op) // from a leader that was replaced
			}
		}
		v.opened, v.parent = v.below(), nil
	}
}

// merge copies what a snapshot shows to its newest layer, and purges the chunk. A primary of version
// 0.2.0 merges layers in that way.
func (r *run) merge(v *modelVolume) {
	if len(v.snaps) == 0 {
		return
	}
	snapshot := v.snaps[r.rng.IntN(len(v.snaps))]
	ref := chunk.Ref{Volume: v.id, Index: uint32(r.rng.IntN(modelChunks))}
	var ops []issued
	for _, block := range places {
		if stamp := snapshot.content[place{ref.Index, block}]; stamp != 0 {
			op := writeOp(ref, snapshot.lineage[len(snapshot.lineage)-1].To, block, r.data.take(stamp, 1))
			op.Token.Attachment = 0
			ops = append(ops, r.op(op, func() {}))
		}
	}
	r.counts["blocks merged"] += len(ops)
	r.issue(append(ops, r.op(chunk.Op{Kind: chunk.OpPurge, Ref: ref, Views: v.listed(), UpTo: v.seq}, func() {})))
}

func (r *run) deleteSnapshot(v *modelVolume, i int) {
	for _, other := range r.volumes {
		if other.parent == v.snaps[i] {
			return
		}
	}
	r.note("delete snapshot of %d, %v", v.id, v.snaps[i].lineage)
	v.snaps = slices.Delete(v.snaps, i, i+1)
	r.purgeLater(v, v.listed(), v.seq)
}

func (r *run) deleteVolume(v *modelVolume) {
	for _, other := range r.volumes {
		if other.parent != nil && other.parent.of == v {
			return
		}
	}
	r.note("delete %d", v.id)
	r.volumes = slices.DeleteFunc(r.volumes, func(o *modelVolume) bool { return o == v })
	r.later = slices.DeleteFunc(r.later, func(op chunk.Op) bool { return op.Ref.Volume == v.id })
	r.purgeLater(v, nil, chunk.MaxSeq)
}

func (r *run) purgeLater(v *modelVolume, views []*chunk.View, upTo chunk.Seq) {
	for index := range uint32(modelChunks) {
		ref := chunk.Ref{Volume: v.id, Index: index}
		r.later = append(r.later, chunk.Op{Kind: chunk.OpPurge, Ref: ref, Views: views, UpTo: upTo})
	}
}
