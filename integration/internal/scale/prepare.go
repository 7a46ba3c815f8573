package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

const (
	copysets                = 64
	volume   chunk.VolumeID = 1

	kept = 24 // snapshots
)

// A workload generates the operations on the volume, and tracks its snapshots. It is deterministic,
// so all replicas that it prepares are identical.
type workload struct {
	*rand.Rand
	data   []byte // chunk.MaxOp bytes
	sums   []uint32
	seq    chunk.Seq // of the head
	oldest chunk.Seq // snapshot; seq if there is none
}

// newWorkload returns a workload that writes noise or, if the data is discarded, zeros.
func newWorkload(discard bool, seed uint64) *workload {
	w := &workload{Rand: rand.New(rand.NewPCG(seed, 0)), data: vfs.Buffer(chunk.MaxOp), seq: 1, oldest: 1}
	if !discard {
		rand.NewChaCha8([32]byte{}).Read(w.data)
	}
	w.sums = chunk.Checksums(nil, w.data)
	return w
}

func copysetOf(index uint32) chunk.CopysetID { return chunk.Locate(volume, index, copysets) }

// write returns a write of n bytes at a volume offset.
func (w *workload) write(off uint64, n int) chunk.Op {
	blocks := n / chunk.BlockSize
	first := w.IntN(len(w.sums) - blocks + 1)
	return chunk.Op{
		Kind: chunk.OpWrite, Ref: chunk.Ref{Volume: volume, Index: uint32(off / chunk.Size)}, Token: chunk.Token{Attachment: 1, Seq: w.seq},
		Off: uint32(off % chunk.Size), Len: uint32(n), Data: w.data[first*chunk.BlockSize:][:n], Sums: w.sums[first:][:blocks],
	}
}

// anyBlock returns the offset of a random block in the first span bytes.
func (w *workload) anyBlock(span uint64) uint64 {
	return w.Uint64N(span/chunk.BlockSize) * chunk.BlockSize
}

// writesPerRound returns the number of writes in one round of aging.
func writesPerRound(span uint64) int { return int(span / chunk.BlockSize / 100) }

// deleteUpTo deletes the snapshots before seq. It returns the purge, and the range that selects its
// chunks, as the metadata servers would.
func (w *workload) deleteUpTo(seq chunk.Seq) (chunk.Op, []chunk.Range) {
	ranges := []chunk.Range{{From: w.oldest + 1, To: seq}}
	w.oldest = seq
	op := chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: volume}, UpTo: w.seq}
	for ; seq <= w.seq; seq++ {
		op.Views = append(op.Views, chunk.NewView(volume, chunk.NewLineage().Freeze(seq), nil))
	}
	return op, ranges
}

// A loader appends operations to a store, as the in-sync member of epoch 1.
type loader struct {
	*workload
	store   *store.Store
	last    [copysets]chunk.LSN
	pending sync.WaitGroup // a failure stops the store, which reports it at the next call
}

// fillCheckpointBytes saves a fill of 4 TiB most of its 16,000 checkpoints. Each chunk is still saved once.
const fillCheckpointBytes = 16 * gib

// prepare executes a job on a store that no chunkserver has open.
func (j *job) prepare(options store.Options) (stats store.Stats, err error) {
	if j.Fill > 0 && j.Aged == 0 {
		options.CheckpointBytes = fillCheckpointBytes
	}
	st, err := store.Open(j.Dir, options)
	if err != nil {
		return stats, err
	}
	defer func() { err = errors.Join(err, st.Close()) }()
	l := &loader{workload: newWorkload(j.Discard, 1), store: st}
	if j.Fill > 0 {
		err = l.fill(j.Fill)
	}
	if j.Aged > 0 && err == nil {
		err = l.age(j.Aged, j.Rounds)
	}
	if j.Compact && err == nil {
		err = st.Compact(context.Background())
	}
	if err != nil {
		return stats, err
	}
	return st.Stats()
}

func (l *loader) done(error) { l.pending.Done() }

// start runs an asynchronous store call.
func (l *loader) start(call func() error) error {
	l.pending.Add(1)
	err := call()
	if err != nil {
		l.pending.Done()
	}
	return err
}

func (l *loader) append(op chunk.Op) error {
	id := copysetOf(op.Ref.Index)
	l.last[id]++
	entry := chunk.Entry{Copyset: id, Epoch: 1, LSN: l.last[id], Commit: l.last[id], Op: op}
	return l.start(func() error { return l.store.Append(context.Background(), []chunk.Entry{entry}, l.done) })
}

func (l *loader) fill(size uint64) error {
	defer l.pending.Wait()
	for id := range chunk.CopysetID(copysets) {
		err := errors.Join(
			l.start(func() error { return l.store.Promise(context.Background(), id, 1, l.done) }),
			l.start(func() error { return l.store.Trust(context.Background(), id, 1, l.done) }))
		if err != nil {
			return err
		}
	}
	for off := uint64(0); off < size; off += chunk.MaxOp {
		if err := l.append(l.write(off, chunk.MaxOp)); err != nil {
			return err
		}
	}
	return nil
}

// age ages the first span bytes of the volume.
func (l *loader) age(span uint64, rounds int) error {
	defer l.pending.Wait()
	for range rounds {
		for range writesPerRound(span) {
			if err := l.append(l.write(l.anyBlock(span), chunk.BlockSize)); err != nil {
				return err
			}
		}
		l.seq++
		if l.seq-l.oldest > kept {
			if err := l.deleteOldest(); err != nil {
				return err
			}
		}
		l.pending.Wait()
		if err := l.store.Checkpoint(context.Background()); err != nil { // an hour has at least one
			return err
		}
	}
	return nil
}

// deleteOldest deletes the oldest snapshot.
func (l *loader) deleteOldest() error {
	l.pending.Wait()
	op, ranges := l.deleteUpTo(l.oldest + 1)
	for id := range chunk.CopysetID(copysets) {
		indices, err := l.store.Written(id, volume, ranges)
		for i := 0; err == nil && i < len(indices); i++ {
			op.Ref.Index = indices[i]
			err = l.append(op)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// prepareBoth prepares the primary and the secondary. Without data, copying the directory is faster
// than repeating the job.
func (c *cluster) prepareBoth(j job) error {
	if !c.discard {
		_, err := c.prepare(j, primary, secondary)
		return err
	}
	if _, err := c.prepare(j, primary); err != nil {
		return err
	}
	return c.copyStore(c.dirOf(primary), c.dirOf(secondary))
}

// fill gives the primary and the secondary a sequentially filled store.
func (c *cluster) fill() error {
	c.progress("fill")
	if c.filled == "" || !c.discard {
		return c.prepareBoth(job{Fill: c.size})
	}
	kept := filepath.Join(c.filled, fmt.Sprint(c.size))
	_, err := os.Stat(kept)
	if errors.Is(err, fs.ErrNotExist) {
		err = c.fillAndKeep(kept)
	}
	if err != nil {
		return err
	}
	return errors.Join(c.copyStore(kept, c.dirOf(primary)), c.copyStore(kept, c.dirOf(secondary)))
}

// fillAndKeep fills a store and then renames it to dir, so that an interrupted fill is never reused.
func (c *cluster) fillAndKeep(dir string) error {
	if err := os.MkdirAll(filepath.Dir(dir), 0o700); err != nil {
		return err
	}
	if _, err := c.prepare(job{Fill: c.size}, primary); err != nil {
		return err
	}
	return os.Rename(c.dirOf(primary), dir)
}

func (c *cluster) copyStore(from, to string) error {
	if out, err := exec.CommandContext(c.ctx, "cp", "-a", from, to).CombinedOutput(); err != nil {
		return fmt.Errorf("copy %s: %w: %s", from, err, out)
	}
	return exec.CommandContext(c.ctx, "sync", "--file-system", to).Run()
}
