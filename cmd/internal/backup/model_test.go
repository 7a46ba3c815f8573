package backup

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// disk models a volume as a map from block number to the seed of its content. A missing block is a hole,
// and seed 0 is an allocated block of zeros.
type disk map[int]uint32

func fill(block []byte, with uint32) {
	if with == 0 {
		clear(block)
		return
	}
	random := rand.NewPCG(uint64(with), 0)
	for i := 0; i < 1024; i += 8 { // the rest compresses
		binary.LittleEndian.PutUint64(block[i:], random.Uint64())
	}
	clear(block[1024:])
}

// volume is a disk with its snapshots.
type volume struct {
	id    string
	from  *volume // its origin, or nil
	size  int64
	now   disk
	mu    sync.Mutex
	past  map[string]disk // by the UUID of a snapshot; guarded by mu
	last  int
	read  atomic.Int64 // bytes
	onAll func()       // called by each read; may be nil
}

func newVolume(id string, gib int64) *volume {
	return &volume{id: id, size: gib * regionSize, now: make(disk), past: make(map[string]disk)}
}

// clone returns a new volume with v's current content.
func (v *volume) clone(id string) *volume {
	c := newVolume(id, v.size/regionSize)
	c.from, c.now, c.last = v, maps.Clone(v.now), v.last+1e6
	return c
}

// write fills blocks with new content.
func (v *volume) write(at, count int) {
	for i := range count {
		v.last++
		v.now[at+i] = uint32(v.last)
	}
}

// snapshot takes a snapshot and returns the description that Create needs.
func (v *volume) snapshot() Backup {
	v.mu.Lock()
	defer v.mu.Unlock()
	id := fmt.Sprintf("%s-%d", v.id, len(v.past)+1)
	v.past[id] = maps.Clone(v.now)
	return Backup{
		Volume: "/" + v.id, ID: v.id, User: "ann", Size: uint64(v.size), Snapshot: id,
		Time: time.Date(1999, 12, 20, 3, len(v.past), 0, 0, time.UTC), // before the clock of synctest starts
	}
}

// as returns the content of a snapshot of v or of an ancestor, or nil if there is none.
func (v *volume) as(snapshot string) disk {
	v.mu.Lock()
	defer v.mu.Unlock()
	if was := v.past[snapshot]; was != nil || v.from == nil {
		return was
	}
	return v.from.as(snapshot)
}

// source reads a snapshot.
type source struct {
	*volume
	snapshot string
}

func (v *volume) source(b Backup) source { return source{v, b.Snapshot} }

func (s source) Read(ctx context.Context, off, n int64) ([]byte, error) {
	if s.onAll != nil {
		s.onAll()
	}
	if off%blockSize != 0 || n%blockSize != 0 || off+n > s.size {
		return nil, fmt.Errorf("read %d at %d", n, off)
	}
	s.read.Add(n)
	data, was := buffer.Take(int(n)), s.as(s.snapshot)
	for i := 0; i < int(n); i += blockSize {
		fill(data[i:i+blockSize], was[(int(off)+i)/blockSize])
	}
	return data, ctx.Err()
}

func (s source) Knows(_ context.Context, snapshot string) (bool, error) {
	return s.as(snapshot) != nil, nil
}

func (s source) Origins(context.Context) (ids []string, err error) {
	for v := s.from; v != nil; v = v.from {
		ids = append(ids, v.id)
	}
	return ids, nil
}

func (s source) Changed(_ context.Context, since string, off, n int64) (ranges []Range, err error) {
	before, now := s.as(since), s.as(s.snapshot)
	if since != "" && before == nil {
		return nil, errors.New("the snapshot is gone")
	}
	blocks := make(map[int]bool)
	for at, with := range now {
		if had, ok := before[at]; !ok || had != with {
			blocks[at] = true
		}
	}
	for at := range before {
		if _, ok := now[at]; !ok {
			blocks[at] = true
		}
	}
	for _, at := range slices.Sorted(maps.Keys(blocks)) {
		if here := int64(at) * blockSize; here >= off && here < off+n {
			ranges = append(ranges, Range{here, blockSize})
		}
	}
	return ranges, nil
}

// target implements Target in memory.
type target struct {
	size int64

	mu      sync.Mutex
	blocks  map[int][]byte // guarded by mu
	fail    int            // writes left until the first failure; 0: never fail
	written int            // blocks
}

func (t *target) WriteAt(_ context.Context, p []byte, off int64) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.fail > 0 {
		t.fail--
		if t.fail == 0 {
			t.fail = 1
			return errors.New("the target has gone")
		}
	}
	if off%blockSize != 0 || len(p)%blockSize != 0 || off+int64(len(p)) > t.size {
		return fmt.Errorf("write %d at %d", len(p), off)
	}
	for i := 0; i < len(p); i += blockSize {
		at := (int(off) + i) / blockSize
		if had := t.blocks[at]; had != nil && !bytes.Equal(had, p[i:i+blockSize]) {
			return fmt.Errorf("block %d was rewritten with different data", at)
		}
		t.written++
		t.blocks[at] = bytes.Clone(p[i : i+blockSize])
	}
	return nil
}

func (t *target) Written(_ context.Context, off, n int64) (ranges []Range, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, at := range slices.Sorted(maps.Keys(t.blocks)) {
		here := int64(at) * blockSize
		if here < off || here >= off+n {
			continue
		}
		if last := len(ranges) - 1; last >= 0 && ranges[last].Offset+ranges[last].Length == here {
			ranges[last].Length += blockSize
		} else {
			ranges = append(ranges, Range{here, blockSize})
		}
	}
	return ranges, nil
}

// wantRestored restores a backup and compares it with its snapshot.
func wantRestored(t testing.TB, r *Repository, v *volume, b Backup) {
	t.Helper()
	to := &target{size: v.size, blocks: make(map[int][]byte)}
	if err := r.Restore(t.Context(), b, to, new(Work)); err != nil {
		t.Fatalf("restore %v: %v", b, err)
	}
	want, expected := v.as(b.Snapshot), make([]byte, blockSize)
	for at, with := range want {
		fill(expected, with)
		if got, ok := to.blocks[at]; with != 0 && !bytes.Equal(got, expected) || with == 0 && ok {
			t.Fatalf("%v: block %d differs from the snapshot", b, at)
		}
	}
	for at := range to.blocks {
		if want[at] == 0 {
			t.Fatalf("%v: block %d is not zeros", b, at)
		}
	}
}

// scaled returns short under -short, and full otherwise.
func scaled(full, short int) int {
	if tier.Short() {
		return short
	}
	return full
}

const patience = 10 * time.Minute

// open opens the repository on a backend, creating it if necessary.
func open(t testing.TB, at place.Backend, key *Key) *Repository {
	t.Helper()
	if err := Init(t.Context(), at, key); err != nil {
		t.Fatal(err)
	}
	r, err := Open(t.Context(), at, key, patience, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	r.lockNames = newLockNames() // as in another process
	return r
}

// create backs up a volume's current content.
func create(t testing.TB, r *Repository, v *volume) Backup {
	t.Helper()
	b := v.snapshot()
	made, err := r.Create(t.Context(), b, v.source(b), new(Work))
	if err != nil {
		t.Fatalf("back up %v: %v", b, err)
	}
	return made
}
