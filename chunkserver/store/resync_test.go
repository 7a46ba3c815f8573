package store

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"maps"
	"math/bits"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

var pairCount = flag.Int("pairs", 30, "number of random pairs of stores to resync; at most 2 with -short")

// A pair is two members of a copyset. They take turns going down and returning with divergent data,
// and resync during further operations and power failures.
type pair struct {
	t    *testing.T
	rng  *rand.Rand
	log  []string
	last chunk.LSN // of the history

	members [2]*member
	seqs    map[chunk.VolumeID]chunk.Seq
	tokens  map[chunk.VolumeID]chunk.Token
	stamp   byte
}

type member struct {
	*Store
	disk *vfstest.Disk
	lsn  chunk.LSN
}

func TestMembersAreBroughtTogether(t *testing.T) {
	t.Parallel()
	first := *histSeed
	for seed := first; seed < first+uint64(weight(*pairCount, min(*pairCount, 2))) && !t.Failed(); seed++ {
		p := &pair{
			t: t, rng: newRand(seed),
			seqs:   map[chunk.VolumeID]chunk.Seq{1: 1, 2: 1, 3: 1, 4: 1},
			tokens: firstTerm(),
		}
		p.run()
		if t.Failed() {
			t.Logf("seed %d", seed)
			for _, line := range p.log {
				t.Log(line)
			}
		}
	}
}

// firstTerm returns the tokens of a history that one process has ordered in epoch 1.
func firstTerm() map[chunk.VolumeID]chunk.Token {
	mark := ancestry.Mark(chunk.Position{}, 1, 1, 1)
	return map[chunk.VolumeID]chunk.Token{mark.Ref.Volume: mark.Token}
}

// A replica does not trust committed entries that the primary may lack. A resync would otherwise skip
// the parts that those entries have changed, and those that the primary has changed under the same LSNs.
func TestTrustAfterFork(t *testing.T) {
	t.Parallel()
	const commit = 7 // its entry is of epoch 1
	for _, tt := range []struct {
		name               string
		inSyncIn, promised chunk.Epoch
		primaryEnd, want   chunk.LSN
	}{
		{"the member was out", 3, 4, commit, commit},
		{"the primary ends before the commit point", 3, 4, commit - 1, commit - 1},
		{"a restore, and an entry of its last epoch", 1, 2 * chunk.Generation, 9, commit},
		{"a restore, and only older entries", 3, 2 * chunk.Generation, 9, 0},
		{"it was in sync after the restore", 2 * chunk.Generation, 2*chunk.Generation + 1, 9, commit},
	} {
		p, m := &pair{t: t, rng: newRand(1)}, &member{disk: vfstest.NewDisk()}
		p.open(m)
		must(t, await(func(done func(error)) error { return m.Reset(t.Context(), 0, 1, commit, firstTerm(), done) }))
		must(t, await(func(done func(error)) error { return m.Trust(t.Context(), 0, tt.inSyncIn, done) }))
		must(t, await(func(done func(error)) error { return m.Promise(t.Context(), 0, tt.promised, done) }))
		p.crash(m)
		must(t, await(func(done func(error)) error { return m.Reset(t.Context(), 0, 1, tt.primaryEnd, firstTerm(), done) }))
		p.crash(m)
		if got := m.Trusted(0); got != tt.want {
			t.Errorf("%s: it is trusted up to %d, want %d", tt.name, got, tt.want)
		}
		must(t, m.Close())
	}
}

// A metadata restore permanently ends the trust in a replica that is not whole. Other epoch changes
// do not, and a whole replica with an entry of its last epoch stays trusted.
func TestTrustAcrossRestores(t *testing.T) {
	t.Parallel()
	p, m := &pair{t: t, rng: newRand(1)}, &member{disk: vfstest.NewDisk()}
	p.open(m)
	defer func() { m.Close() }()
	reset := func() {
		must(t, await(func(done func(error)) error { return m.Reset(t.Context(), 0, 1, 7, firstTerm(), done) }))
	}
	trusted := func(promised chunk.Epoch, want chunk.LSN) {
		t.Helper()
		must(t, await(func(done func(error)) error { return m.Promise(t.Context(), 0, promised, done) }))
		p.crash(m)
		if m.Trusted(0) != want {
			t.Errorf("in epoch %d it is trusted up to %d, want %d", promised, m.Trusted(0), want)
		}
	}
	reset()
	must(t, await(func(done func(error)) error { return m.Trust(t.Context(), 0, 1, done) }))
	trusted(2*chunk.Generation, 7)
	reset()
	trusted(2*chunk.Generation+1000, 7)
	trusted(4*chunk.Generation, 0)
}

func (p *pair) note(format string, args ...any) { p.log = append(p.log, fmt.Sprintf(format, args...)) }

func (p *pair) run() {
	for i := range p.members {
		p.members[i] = &member{disk: vfstest.NewDisk()}
		p.open(p.members[i])
		defer func() { p.members[i].Close() }()
		must(p.t, await(func(done func(error)) error {
			return p.members[i].Reset(context.Background(), 0, 1, 0, firstTerm(), done)
		}))
		must(p.t, await(func(done func(error)) error { return p.members[i].Trust(context.Background(), 0, 1, done) }))
	}
	for range 1 + p.rng.IntN(3) {
		for range p.rng.IntN(12) {
			p.append(p.someOp(true), p.members[:]...)
			if m := p.members[p.rng.IntN(2)]; p.rng.IntN(4) == 0 {
				must(p.t, m.Checkpoint(context.Background()))
			}
		}
		away := p.rng.IntN(2)
		p.visit(p.members[away], p.members[1-away])
	}
}

func (p *pair) open(m *member) {
	o := shortLived(m.disk)
	o.CacheBytes = 1 // what is saved is read again and again
	s, err := Open("", o)
	must(p.t, err)
	m.Store = s
}

// visit takes m offline while other applies operations, then brings it back.
func (p *pair) visit(m, other *member) {
	p.note("a member is away")
	must(p.t, m.commit(p.rng.IntN(2) == 0))
	apart := 0
	for range p.rng.IntN(4) { // what is never acknowledged
		op := p.someOp(true)
		apart += reaches(op)
		m.lsn++
		p.note("only there, %d: %v %v of %d", m.lsn, op.Kind, op.Ref, op.Token.Seq)
		must(p.t, m.appendOne(op, m.lsn))
	}
	for range p.rng.IntN(20) {
		op := p.someOp(true)
		apart += reaches(op)
		p.append(op, other)
	}
	dropped := p.rng.IntN(4) == 0
	if dropped {
		p.note("it has dropped the copyset")
		must(p.t, await(func(done func(error)) error { return m.Drop(context.Background(), 0, done) }))
	}
	sent, tries, began := 0, 0, p.last
	for whole := false; !whole; tries++ {
		n := 0
		n, whole = p.bring(m, other, tries > 3)
		sent += n
	}
	must(p.t, await(func(done func(error)) error { return m.Trust(context.Background(), 0, 1, done) }))
	p.note("it is back, %d blocks were sent in %d tries", sent, tries)
	apart += int(p.last - began)
	if sent > apart*tries && !dropped {
		p.t.Errorf("%d blocks were sent in %d attempts, after divergent operations on %d", sent, tries, apart)
	}
	p.compare(m, other)
	p.crash(m)
	p.compare(m, other)
}

// reaches returns the maximum number of blocks that op can change.
func reaches(op chunk.Op) int {
	if op.Kind == chunk.OpPurge {
		return len(places) * int(op.UpTo)
	}
	return 1
}

// commit marks all of m's operations as committed, or only those recorded as committed in its
// journal.
func (m *member) commit(all bool) error {
	if all {
		m.Committed(0, m.lsn)
	}
	return m.Checkpoint(context.Background())
}

// layers returns digests of a member's layers.
func (p *pair) layers(m *member) map[string][16]byte {
	found := make(map[string][16]byte)
	for _, s := range p.survey(m, 0) {
		for _, l := range s.Layers {
			found[fmt.Sprint(s.Ref, l.Seq)] = l.Digest
		}
	}
	return found
}

func (p *pair) survey(m *member, trusted chunk.LSN) (all []chunk.Survey) {
	for after := (chunk.Ref{}); ; {
		some, err := m.Survey(0, after, 1+p.rng.IntN(4), trusted)
		if m.disk.Lost() { // the planned power failure has struck background work; bring checks for that
			return nil
		}
		must(p.t, err)
		if len(some) == 0 {
			return all
		}
		all, after = append(all, some...), some[len(some)-1].Ref
	}
}

// bring resyncs m from other and reports whether the resync completed.
func (p *pair) bring(m, other *member, surely bool) (sent int, whole bool) {
	if !surely && p.rng.IntN(2) == 0 {
		m.disk.CutAfter(1 + p.rng.IntN(100))
		defer m.disk.CutAfter(0)
	}
	tokens := maps.Clone(p.tokens)
	err := await(func(done func(error)) error { return m.Reset(context.Background(), 0, 1, p.last, tokens, done) })
	if p.failed(m, err) {
		return 0, false
	}
	m.lsn = p.last
	p.note("goes on behind %d, trusting %d", p.last, m.Trusted(0))
	parts := p.differing(m, other)
	if m.disk.Lost() {
		return 0, !p.failed(m, vfstest.ErrPowerLoss)
	}
	for _, part := range parts {
		has, err := m.Outline(part)
		if p.failed(m, err) {
			return sent, false
		}
		for range p.rng.IntN(3) {
			op := p.someOp(false)
			p.append(op, other)
			m.lsn = p.last
			if p.failed(m, m.appendOne(op, p.last)) {
				return sent, false
			}
		}
		if p.rng.IntN(8) == 0 && p.failed(m, m.Checkpoint(context.Background())) {
			return sent, false
		}
		c, differs, err := other.Differ(part, has)
		must(p.t, err)
		if !differs {
			continue
		}
		p.note("%v: data %x, zeros %x, sent %x", part, c.Data, c.Zero, c.Sent)
		sent += bits.OnesCount64(c.Sent)
		if p.failed(m, await(func(done func(error)) error { return m.Copy(context.Background(), 0, &c, done) })) {
			return sent, false
		}
	}
	m.disk.CutAfter(0)
	if m.disk.Lost() { // during an unacknowledged operation
		p.crash(m)
		return sent, false
	}
	return sent, true
}

// failed reports whether the power of a member has gone, and brings it back.
func (p *pair) failed(m *member, err error) bool {
	if err == nil {
		return false
	}
	if !m.disk.Lost() {
		p.t.Fatal(err)
	}
	p.crash(m)
	return true
}

func (p *pair) crash(m *member) {
	m.disk.CutAfter(1)
	m.Checkpoint(context.Background())
	m.Close()
	p.note("%s", m.disk.Crash(p.rng))
	p.open(m)
}

// differing returns the parts that may differ, judging only by their last change. Chunkservers
// also compare digests.
func (p *pair) differing(m, other *member) (parts []chunk.Part) {
	found := make(map[chunk.LayerID][2]chunk.LayerSurvey)
	for i, of := range []*member{m, other} {
		for _, s := range p.survey(of, m.Trusted(0)) {
			for _, l := range s.Layers {
				both := found[layerOf(s.Ref, l.Seq)]
				both[i] = l
				found[layerOf(s.Ref, l.Seq)] = both
			}
		}
	}
	for id, both := range found {
		for all := both[0].Parts ^ both[1].Parts | both[0].Fresh | both[1].Fresh; all != 0; all &= all - 1 {
			parts = append(parts, chunk.Part{Ref: id.Ref, Seq: id.Seq, Part: uint8(bits.TrailingZeros64(all))})
		}
	}
	slices.SortFunc(parts, func(a, b chunk.Part) int { return bytes.Compare(fmt.Append(nil, a), fmt.Append(nil, b)) })
	p.rng.Shuffle(len(parts), func(i, j int) { parts[i], parts[j] = parts[j], parts[i] })
	return parts
}

// append makes an operation the next of the history, which some members execute.
func (p *pair) append(op chunk.Op, members ...*member) {
	p.last++
	p.note("%d: %v %v of %d at %d+%d, by %d", p.last, op.Kind, op.Ref, op.Token.Seq, op.Off/chunk.BlockSize, op.Len/chunk.BlockSize, len(members))
	if op.Token.Compare(p.tokens[op.Ref.Volume]) > 0 {
		p.tokens[op.Ref.Volume] = op.Token
	}
	for _, m := range members {
		m.lsn = p.last
		must(p.t, m.appendOne(op, p.last))
	}
}

func (m *member) appendOne(op chunk.Op, lsn chunk.LSN) error {
	entry := chunk.Entry{Epoch: 1, LSN: lsn, Op: op}
	return await(func(done func(error)) error { return appendLent(m.Store, entry, done) })
}

// someOp returns a random operation. It may depend on existing data only if any is true.
// Volume 3 is a clone of the first two layers of volume 1, and volume 4 of the first layer of
// volume 3.
func (p *pair) someOp(any bool) chunk.Op {
	volume := chunk.VolumeID(1 + p.rng.IntN(4))
	ref := chunk.Ref{Volume: volume, Index: uint32(p.rng.IntN(2))}
	if any && p.rng.IntN(6) == 0 && p.seqs[volume] < 4 {
		p.seqs[volume]++
	}
	seq := p.seqs[volume]
	if seq <= cloned[volume] && p.rng.IntN(2) == 0 {
		p.seqs[volume]++ // sooner or later a clone's snapshot does not change any more
	}
	block := places[p.rng.IntN(len(places))]
	switch k := p.rng.IntN(8); {
	case k == 0 && any:
		return chunk.Op{Kind: chunk.OpPurge, Ref: ref, Views: p.views(volume), UpTo: seq}
	case k < 3 && any && volume >= 3 && p.seqs[1] > cloned[1] && (volume == 3 || p.seqs[3] > cloned[3]):
		return chunk.Op{Kind: chunk.OpFlatten, Ref: ref, Off: uint32(block) * chunk.BlockSize, Len: chunk.BlockSize, Views: p.views(volume)}
	case k < 4:
		return zeroOp(ref, seq, block, 1)
	}
	p.stamp++
	op := writeOp(ref, seq, block, filled(1, p.stamp))
	op.Token.Attachment = 1
	return op
}

// cloned is up to where the snapshots go that there are clones of.
var cloned = map[chunk.VolumeID]chunk.Seq{1: 2, 3: 1}

// views are those of a volume that are left: its head, and the snapshot that there
// is a clone of.
func (p *pair) views(volume chunk.VolumeID) []*chunk.View {
	var parent *chunk.View
	lineage := chunk.NewLineage()
	if volume >= 3 {
		parent = chunk.NewView(1, lineage.Freeze(cloned[1]), nil)
	}
	if volume == 4 {
		parent = chunk.NewView(3, lineage.Freeze(cloned[3]), parent)
	}
	views := []*chunk.View{chunk.NewView(volume, lineage.Freeze(p.seqs[volume]), parent)}
	if seq := cloned[volume]; seq > 0 {
		views = append(views, chunk.NewView(volume, lineage.Freeze(seq), parent))
	}
	return views
}

// compare finds the members equal, down to the last block, and undamaged.
func (p *pair) compare(m, other *member) {
	if diff := cmp.Diff(p.layers(other), p.layers(m)); diff != "" {
		p.t.Errorf("layers differ (-other +member):\n%s", diff)
	}
	for _, s := range p.survey(other, 0) {
		for _, l := range s.Layers {
			for all := l.Parts; all != 0; all &= all - 1 {
				part := chunk.Part{Ref: s.Ref, Seq: l.Seq, Part: uint8(bits.TrailingZeros64(all))}
				has, err := m.Outline(part)
				must(p.t, err)
				if c, differs, err := other.Differ(part, has); err != nil || differs {
					p.t.Errorf("%v differs: %v, %x sent", part, err, c.Sent)
				}
			}
		}
	}
	must(p.t, m.Check(context.Background(), func(f Finding) { p.t.Errorf("%v", f) }))
	var used [2]uint64
	for i, of := range []*member{m, other} {
		used[i] = of.storedBytes()
	}
	if used[0] != used[1] {
		p.t.Errorf("%d bytes used, %d by the other", used[0], used[1])
	}
}
