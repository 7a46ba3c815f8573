package store_test

// To add the directory of a release, run TestWriteAgedDirectory in a checkout of that release.

import (
	"bytes"
	"encoding/binary"
	"flag"
	"maps"
	"math/rand/v2"
	"os/exec"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

var agedArchive = flag.String("aged-archive", "", "the file to which TestWriteAgedDirectory writes a directory of this version")

const (
	agedCopyset = 7
	agedChunks  = 3
	agedBlocks  = 3 * chunk.PartBlocks // in use at the start of each chunk
	// bulkVolume has bulkChunks chunks with one unaligned MiB each.
	bulkVolume, bulkChunks = 9, 6
)

// A position is a block of a volume.
type position struct {
	index uint32
	block int
}

// A stampedView is a view with the stamp of each block that has data.
type stampedView struct {
	*chunk.View
	stamps map[position]uint64
}

// A step is an operation or, without one, a checkpoint. The store's entries are committed up to the
// first step with pending set.
type step struct {
	op      *chunk.Op
	pending bool
}

// An agedHistory is the fixed history of the aged directories in testdata.
type agedHistory struct {
	rng     *rand.Rand
	stamp   uint64
	pending bool
	steps   []step
	views   []stampedView // that exist at the end
}

func stampedBlock(stamp uint64) []byte {
	return bytes.Repeat(binary.LittleEndian.AppendUint64(nil, stamp), chunk.BlockSize/8)
}

func (h *agedHistory) add(op chunk.Op) { h.steps = append(h.steps, step{&op, h.pending}) }
func (h *agedHistory) checkpoint()     { h.steps = append(h.steps, step{}) }

func (h *agedHistory) write(v stampedView, seq chunk.Seq, index uint32, first, n int, zero bool) {
	op := chunk.Op{
		Kind: chunk.OpZero, Ref: chunk.Ref{Volume: v.Volume(), Index: index}, Token: chunk.Token{Attachment: 1, Seq: seq},
		Off: uint32(first * chunk.BlockSize), Len: uint32(n * chunk.BlockSize),
	}
	for block := first; block < first+n; block++ {
		delete(v.stamps, position{index, block})
		if !zero {
			h.stamp++
			v.stamps[position{index, block}] = h.stamp
			op.Kind, op.Data = chunk.OpWrite, append(op.Data, stampedBlock(h.stamp)...)
		}
	}
	op.Sums = chunk.Checksums(nil, op.Data)
	h.add(op)
}

// scribble writes one whole part, and some small ranges and zeros.
func (h *agedHistory) scribble(v stampedView, seq chunk.Seq) {
	h.write(v, seq, uint32(h.rng.IntN(agedChunks)), h.rng.IntN(3)*chunk.PartBlocks, chunk.PartBlocks, false)
	for i := range 12 {
		h.write(v, seq, uint32(h.rng.IntN(agedChunks)), h.rng.IntN(agedBlocks-4), 1+h.rng.IntN(4), i%6 == 5)
	}
}

// everyChunk adds op for each chunk of a volume.
func (h *agedHistory) everyChunk(volume chunk.VolumeID, op chunk.Op) {
	for index := range uint32(agedChunks) {
		op.Ref = chunk.Ref{Volume: volume, Index: index}
		h.add(op)
	}
}

func (h *agedHistory) purge(seq chunk.Seq, kept []stampedView) {
	op := chunk.Op{Kind: chunk.OpPurge, UpTo: seq}
	for _, v := range kept {
		op.Views = append(op.Views, v.View)
	}
	h.everyChunk(1, op)
}

// flattenedClone returns a clone of parent that is written before and after its flatten.
func (h *agedHistory) flattenedClone(id chunk.VolumeID, parent stampedView) stampedView {
	clone := stampedView{chunk.NewView(id, chunk.NewLineage(), nil), maps.Clone(parent.stamps)}
	h.write(clone, 1, 0, 5, 2, false)
	h.everyChunk(id, chunk.Op{Kind: chunk.OpFlatten, Len: chunk.MaxOp, Views: []*chunk.View{chunk.NewView(id, chunk.NewLineage().Freeze(1), parent.View)}})
	h.write(clone, 1, 1, 70, 3, false)
	return clone
}

// newAgedHistory rotates the snapshots of a volume, flattens three clones and deletes a fourth. It ends
// with uncommitted entries on both sides of the last checkpoint, and with every kind of operation in
// the journal.
func newAgedHistory() *agedHistory {
	h := &agedHistory{rng: rand.New(rand.NewPCG(42, 1))} // own seed: it has written the directories in testdata
	head := stampedView{chunk.NewView(1, chunk.NewLineage(), nil), make(map[position]uint64)}
	bulk := stampedView{chunk.NewView(bulkVolume, chunk.NewLineage(), nil), make(map[position]uint64)}
	for index := range uint32(bulkChunks) {
		h.write(bulk, 1, index, 1, chunk.MaxOp/chunk.BlockSize, false)
	}
	var snapshots []stampedView
	const rounds = 12
	for seq := chunk.Seq(1); seq <= rounds; seq++ {
		h.scribble(head, seq)
		snapshots = append(snapshots, stampedView{chunk.NewView(1, chunk.NewLineage().Freeze(seq), nil), maps.Clone(head.stamps)})
		snapshots = snapshots[max(0, len(snapshots)-3):]
		h.purge(seq, snapshots)
		h.checkpoint()
		if seq == 5 || seq == 8 || seq == rounds {
			h.views = append(h.views, h.flattenedClone(chunk.VolumeID(2+len(h.views)), snapshots[1]))
		}
	}
	h.everyChunk(3, chunk.Op{Kind: chunk.OpPurge, UpTo: chunk.MaxSeq})
	h.views = slices.Delete(h.views, 1, 2)
	h.pending = true
	h.scribble(head, rounds+1)
	h.checkpoint()
	h.scribble(head, rounds+1)
	h.views = append(h.views, h.flattenedClone(5, snapshots[0]))
	h.purge(rounds, snapshots[1:])
	h.views = append(append(h.views, head, bulk), snapshots[1:]...)
	return h
}

// ends returns the last LSN and the last committed one.
func (h *agedHistory) ends() (last, commit chunk.LSN) {
	for _, s := range h.steps {
		if s.op != nil {
			last++
		}
		if s.op != nil && !s.pending {
			commit = last
		}
	}
	return last, commit
}

// agedOptions returns the options of a small store without background work.
func agedOptions(fs vfs.FS) store.Options {
	return store.Options{FS: fs, SegmentBytes: 2 << 20, CheckpointBytes: -1, CacheBytes: 16 << 20, ReserveBytes: 1 << 20, ScrubBytes: -1}
}

func TestWriteAgedDirectory(t *testing.T) {
	if *agedArchive == "" {
		t.Skip("needs -aged-archive")
	}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	s, err := store.Open(dir, agedOptions(vfs.Dir(dir)))
	check(err)
	defer s.Close()
	var lsn, commit chunk.LSN
	for _, step := range newAgedHistory().steps {
		if step.op == nil {
			check(s.Checkpoint(t.Context()))
			continue
		}
		lsn++
		done := make(chan error, 1)
		entry := chunk.Entry{Copyset: agedCopyset, Epoch: 1, LSN: lsn, Commit: commit, Op: *step.op}
		check(s.Append(t.Context(), []chunk.Entry{entry}, func(err error) { done <- err }))
		check(<-done)
		if !step.pending {
			commit = lsn
			s.Committed(agedCopyset, commit)
		}
	}

	// The store is still open, so the archive has what a kill would leave.
	if out, err := exec.Command("tar", "-czSf", *agedArchive, "--owner=0", "--group=0", "-C", dir, ".").CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}
