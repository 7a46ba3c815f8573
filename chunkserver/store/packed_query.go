package store

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"math"
	"math/bits"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
)

func (e *packed) Volumes() ([]chunk.VolumeID, error)                { return e.index.Volumes() }
func (e *packed) Chunks(volumes []chunk.VolumeID) ([]uint32, error) { return e.index.Chunks(volumes) }
func (e *packed) Altered(since uint64) ([]chunk.VolumeID, uint64)   { return e.index.Altered(since) }

func (e *packed) ChunksOf(copyset chunk.CopysetID, after chunk.Ref, limit int) ([]chunk.Ref, error) {
	return e.index.ChunksOf(copyset, after, limit)
}

func (e *packed) ChunksWithin(volumes []chunk.VolumeID, from, until uint32) iter.Seq2[uint32, error] {
	return e.index.ChunksWithin(volumes, from, until)
}

func (e *packed) written(copyset chunk.CopysetID, volume chunk.VolumeID, ranges []chunk.Range) ([]uint32, error) {
	return e.index.Written(copyset, volume, ranges)
}

const (
	// refineTime is the time that a space query spends on corrections if it already has a result.
	refineTime = 50 * time.Millisecond
	// recountTimeout bounds the wait of a space query for a checkpoint.
	recountTimeout = time.Minute
)

// lives returns all counts at once. Until it has them, it returns none and a next other than 0.
func (e *packed) lives(of Whole, _ uint32, wanted func(index uint32) bool) (space.Lives, uint32, error) {
	q := index.Query{Volume: of.ID, Turns: of.Turns, Wanted: wanted}
	lives, stale := e.index.Lives(q)
	if lives == nil || stale && len(e.checkpointing) == 0 {
		ctx, cancel := context.WithTimeout(context.Background(), recountTimeout)
		defer cancel()
		if err := e.lockCheckpoint(ctx); err != nil {
			return nil, 0, err
		}
		defer e.unlockCheckpoint()
		limit := refineTime
		if lives == nil {
			limit = livesTime
		}
		if err := e.Err(); err != nil {
			return nil, 0, err
		}
		if err := e.index.Recount(q, time.Now().Add(limit), e.update); err != nil {
			return nil, 0, err
		}
		if lives, _ = e.index.Lives(q); lives == nil {
			return space.Lives{}, 1, nil
		}
	}
	return lives, 0, nil
}

// describe returns the logical content of an entry.
func describe(entry *index.Entry) layer.Part {
	return layer.Part{Data: entry.Data, Zero: entry.Zero, Sums: entry.Sums}
}

func (e *packed) Part(id chunk.LayerID, i int) (layer.Part, error) {
	entry, err := e.entry(partOf(id, i))
	return describe(&entry), err
}

func (e *packed) Layers(ref chunk.Ref) (layers []layer.Info, err error) {
	err = e.index.Walk(ref, func(_ int, entry *index.Entry) error {
		i, found := slices.BinarySearchFunc(layers, entry.Seq, func(l layer.Info, seq chunk.Seq) int { return cmp.Compare(l.Seq, seq) })
		if !found {
			layers = slices.Insert(layers, i, layer.Info{Seq: entry.Seq, Sound: true})
		}
		layers[i].Data += bits.OnesCount64(entry.Data)
		layers[i].Zeros += bits.OnesCount64(entry.Zero)
		return nil
	})
	return layers, err
}

func (e *packed) Survey(ref chunk.Ref, trusted chunk.LSN) ([]chunk.LayerSurvey, error) {
	layers, _, err := e.index.Survey(ref, trusted)
	for n := 0; n < len(layers) && layers[n].Seq <= 1; n++ {
		l := &layers[n]
		for i := range index.Each(l.Fresh) {
			shares, _ := e.index.Shares(chunk.Part{Ref: ref, Seq: l.Seq, Part: uint8(i)}) // only an estimate needs them
			if len(shares) > 0 && l.Shared == nil {
				l.Shared = make([]byte, len(l.Sizes))
			}
			for _, s := range shares {
				l.Shared[bits.OnesCount64(l.Fresh&(1<<i-1))] += byte(len(s.Sums))
			}
		}
	}
	return layers, err
}

func (e *packed) Digests(ref chunk.Ref) (digests []layer.Digest, err error) {
	layers, unknown, err := e.index.Survey(ref, math.MaxUint64)
	if unknown != 0 {
		return nil, &LostError{Ref: ref, Parts: unknown}
	}
	for _, l := range layers {
		digests = append(digests, layer.Digest{Seq: l.Seq, Digest: l.Digest})
	}
	return digests, err
}

func (e *packed) Diff(view, base *chunk.View, chunkIndex uint32) (layer.Set, error) {
	differ, err := e.index.Diff(view, base, chunkIndex, allBlocks)
	return layer.Set(differ), err
}

// Lacks returns all lacking blocks in Zeros, which suffices for [layer.Lack.Spans].
func (e *packed) Lacks(op *chunk.Op) (lacking layer.Lack, err error) {
	lacks, err := e.index.Lacks(op, false)
	for _, lack := range lacks {
		if lack.Unknown != 0 {
			return layer.Lack{}, e.lostSource(op)
		}
		lacking.Zeros[lack.Part] = lack.Blocks()
	}
	return lacking, err
}

// lostSource returns the LostError of a chunk on which a flatten depends.
func (e *packed) lostSource(op *chunk.Op) error {
	for _, view := range op.Views {
		for _, volume := range volumesOf(view) {
			if _, err := e.Digests(chunk.Ref{Volume: volume, Index: op.Ref.Index}); err != nil {
				return err
			}
		}
	}
	return fmt.Errorf("%w: a source of chunk %v was repaired during the call", ErrNotReady, op.Ref)
}
