package store

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/internal/metadb"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

const indexDBFile = layout.IndexDBFile

var forgetCount = flag.Int("forgets", 8, "number of power failures in TestForgetfulDrive, and twice that of checkpoints in TestLostDatabasePage")

// A forgetRig is a store with one block in each of its chunks. Each write is in a new layer, so that an outdated
// directory would return an intact older block.
type forgetRig struct {
	*rig
	versions [][]chunk.LSN // of each block; the LSN of a write is also its stamp
}

func newForgetRig(t *testing.T, chunks int) *forgetRig {
	r := &forgetRig{rig: newRig(t), versions: make([][]chunk.LSN, chunks)}
	for id := range chunk.CopysetID(specimenCopysets) {
		must(t, await(func(done func(error)) error { return r.Promise(t.Context(), id, 1, done) }))
	}
	for i := range 2 * chunks { // free pages keep older versions of the records
		r.write(i % chunks)
		if i%(chunks/2) == 0 {
			r.save()
		}
	}
	r.save()
	return r
}

func (r *forgetRig) write(i int) {
	r.versions[i] = append(r.versions[i], r.lsn+1)
	r.apply(writeOp(chunk.Ref{Volume: 1, Index: uint32(i)}, chunk.Seq(len(r.versions[i])), 0, stamped(uint64(r.lsn+1), 1)))
}

// A recollection is what a store has after its drive has lost writes.
type recollection struct {
	last       chunk.LSN
	gap        chunk.Gap
	unreadable int
}

// recall opens the store, and reads all blocks. None may be older than the history claims, or than the entry durable,
// unless the store distrusts its content.
func (r *forgetRig) recall(durable chunk.LSN) recollection {
	r.t.Helper()
	r.Store = mustOpen(r.t, "", r.opts)
	state := lastOf(r.Store, 0)
	got := recollection{last: state.Last, gap: chunk.GapOf(state.Tokens)}

	block := make([]byte, chunk.BlockSize)
	for i, versions := range r.versions {
		err := r.ReadAt(head(1), chunk.Ref{Volume: 1, Index: uint32(i)}, block, 0)
		later, _ := slices.BinarySearch(versions, max(durable, got.last)+1)
		permitted := versions[later-1:]
		if got.gap&chunk.GapInContent != 0 {
			permitted = versions
		}
		switch {
		case errors.Is(err, ErrReopen):
			must(r.t, r.Close())
			return r.recall(durable)
		case errors.Is(err, ErrDamaged):
			got.unreadable++
		case err != nil || !slices.Contains(permitted, chunk.LSN(stampOf(block))):
			r.t.Errorf("chunk %d has write %d of %v, although the store has %+v: %v", i, stampOf(block), versions, got, err)
		}
	}
	return got
}

// database returns the start of index.db, which covers the pages in use.
func (r *forgetRig) database() []byte {
	file, err := r.disk.Open(indexDBFile)
	must(r.t, err)
	content := make([]byte, 128*os.Getpagesize())
	must(r.t, file.ReadAt(content, 0))
	return content
}

// hasState reports whether any page of index.db, used or free, has an intact version of the journal's state.
func (r *forgetRig) hasState() (found bool) {
	file, err := r.disk.Open(indexDBFile)
	must(r.t, err)
	remains, err := kv.Salvage(file.ReadAt, metadb.Sources())
	must(r.t, err)

	for bucket, stateKey := range map[kv.Bucket]string{"journal": "state", "mirror": "jstate"} {
		search := func(key, _ []byte) error {
			found = found || string(key) == stateKey
			return nil
		}
		must(r.t, errors.Join(remains.Each(bucket, search), remains.EachUnused(bucket, search)))
	}
	return found
}

// expectRefusal checks that the store does not open, because of corruption.
func (r *forgetRig) expectRefusal() {
	r.t.Helper()
	s, err := Open("", r.opts)
	if err == nil {
		s.Close()
	}
	if !errors.Is(err, ErrDamaged) {
		r.t.Errorf("a store without a state opens with the error %v", err)
	}
}

// Whichever page of a checkpoint the drive loses, the store opens with its whole history, and returns no old data.
func TestLostDatabasePage(t *testing.T) {
	t.Parallel()
	for _, chunks := range []int{4, specimenChunks} {
		loseEachPage(t, newForgetRig(t, chunks))
	}
}

func loseEachPage(t *testing.T, r *forgetRig) {
	rng, outcomes := seeded(t), make(counts)
	for range *forgetCount / 4 {
		before := r.database()
		r.write(rng.IntN(len(r.versions)))
		r.save()
		after, intact := r.database(), r.disk.Now()

		for at, size := 0, os.Getpagesize(); at < len(after); at += size {
			if bytes.Equal(before[at:at+size], after[at:at+size]) {
				continue
			}
			r.restore(rng, intact)
			file, err := r.disk.Open(indexDBFile)
			must(t, errors.Join(err, file.WriteAt(before[at:at+size], int64(at))))

			got := r.recall(r.lsn)
			if got.last != r.lsn {
				t.Errorf("without page %d, the history ends at %d instead of %d", at/size, got.last, r.lsn)
			}
			outcomes[fmt.Sprintf("gap: %t, unreadable chunks: %d", got.gap != 0, got.unreadable)]++
		}
		r.restore(rng, intact)
		r.Store = mustOpen(t, "", r.opts)
	}
	t.Log(outcomes)
}

// restore kills the store, and returns its disk to a moment.
func (r *forgetRig) restore(rng *rand.Rand, to *vfstest.Moment) {
	r.disk.Kill(r.Store)
	r.disk.ForgetAll(rng, to)
}

// A store opens after its drive has lost any of its latest writes, and claims no more than it has. It only refuses
// to open if the lost pages include all versions of its state.
func TestForgetfulDrive(t *testing.T) {
	t.Parallel()
	rng, outcomes := seeded(t), make(counts)
	for n := range *forgetCount {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			r := newForgetRig(t, []int{8, specimenChunks}[rng.IntN(2)])
			durable, since := r.lsn, r.disk.Now()
			for range 1 + rng.IntN(20) {
				r.write(rng.IntN(len(r.versions) / 2))
				if rng.IntN(8) == 0 {
					r.save()
				}
			}

			r.disk.Kill(r.Store)
			if n%4 == 0 {
				r.disk.ForgetAll(rng, since)
			} else {
				r.disk.ForgetSome(rng, since, []float64{0.02, 0.1, 0.5}[n%4-1])
			}
			if n%4 != 0 && !r.hasState() {
				r.expectRefusal()
				outcomes["no page has the state"]++
				return
			}

			got := r.recall(durable)
			if n%4 == 0 && got != (recollection{last: durable}) {
				t.Errorf("after a rollback to entry %d, the store has %+v", durable, got)
			}
			outcomes[fmt.Sprintf("gap: %d, most chunks readable: %t", got.gap, 2*got.unreadable <= len(r.versions))]++
		})
	}
	t.Log(outcomes)
}
