package store

import (
	"bytes"
	"context"
	"encoding/binary"
	"math/rand/v2"
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

func TestMain(m *testing.M) {
	buffer.Spoil(true)
	goleak.VerifyTestMain(m)
}

// small makes a store that is quick to create and to fill.
var small = Options{
	SegmentBytes:    256 << 10,
	CheckpointBytes: -1,
	QueueBytes:      1 << 20,
	CacheBytes:      4 << 20,
	OpenFiles:       16,
	Apart:           2,
	ReserveBytes:    1 << 20,
	ScrubBytes:      -1,
}

// weight returns long, or short if the tests run with -short.
func weight(long, short int) int {
	if testing.Short() {
		return short
	}
	return long
}

// fileSystems returns the mkfs commands to test with: only the first with -short.
func fileSystems(mkfs ...[]string) [][]string { return mkfs[:weight(len(mkfs), 1)] }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// quickDir returns a directory in memory if there is enough space. It suits tests that need
// real files but not disk latency.
func quickDir(t testing.TB) string {
	t.Helper()
	const memory = "/dev/shm"
	if space, err := vfs.Dir(memory).Space(); err != nil || space.Free.Bytes < 1<<30 {
		return t.TempDir()
	}
	dir, err := os.MkdirTemp(memory, "localsnap-test-")
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
	return dir
}

func mustOpen(t testing.TB, dir string, opts Options) *Store {
	t.Helper()
	s, err := Open(dir, opts)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

// client hands out the LSNs of one copyset and waits for each entry.
type client struct {
	*Store
	copyset chunk.CopysetID
	lsn     chunk.LSN
}

func (c *client) do(op chunk.Op) error {
	c.lsn++
	done := make(chan error, 1)
	entry := chunk.Entry{Copyset: c.copyset, Epoch: 1, LSN: c.lsn, Op: op}
	if err := appendLent(c.Store, entry, func(err error) { done <- err }); err != nil {
		c.lsn--
		return err
	}
	return <-done
}

// appendLent appends an entry whose data is in a pooled buffer, as a connection's is. The buffer is
// poisoned when its last pin is released.
func appendLent(s *Store, e chunk.Entry, done func(error)) error {
	if e.Op.Data != nil {
		lent := buffer.Share(len(e.Op.Data))
		defer lent.Unpin()
		copy(lent.Bytes, e.Op.Data)
		e.Op.Data, e.Op.Memory = lent.Bytes, lent
	}
	return s.Append(context.Background(), []chunk.Entry{e}, done)
}

func (c *client) must(t testing.TB, op chunk.Op) {
	t.Helper()
	if err := c.do(op); err != nil {
		t.Fatalf("%v: %v", op.Kind, err)
	}
}

func (c *client) mustRead(t testing.TB, v *chunk.View, index uint32, block, n int) []byte {
	t.Helper()
	p := make([]byte, n*chunk.BlockSize)
	if err := c.ReadAt(v, chunk.Ref{Volume: v.Volume(), Index: index}, p, uint32(block*chunk.BlockSize)); err != nil {
		t.Fatalf("read block %d of chunk %d: %v", block, index, err)
	}
	return p
}

func writeOp(ref chunk.Ref, seq chunk.Seq, block int, data []byte) chunk.Op {
	return chunk.Op{
		Kind: chunk.OpWrite, Ref: ref, Token: chunk.Token{Attachment: 1, Seq: seq},
		Off: uint32(block * chunk.BlockSize), Len: uint32(len(data)), Data: data, Sums: chunk.Checksums(nil, data),
	}
}

func zeroOp(ref chunk.Ref, seq chunk.Seq, block, n int) chunk.Op {
	return chunk.Op{
		Kind: chunk.OpZero, Ref: ref, Token: chunk.Token{Attachment: 1, Seq: seq},
		Off: uint32(block * chunk.BlockSize), Len: uint32(n * chunk.BlockSize),
	}
}

func filled(n int, b byte) []byte { return bytes.Repeat([]byte{b}, n*chunk.BlockSize) }

func head(volume chunk.VolumeID) *chunk.View {
	return chunk.NewView(volume, chunk.NewLineage(), nil)
}

func layerOf(ref chunk.Ref, seq chunk.Seq) chunk.LayerID { return chunk.LayerID{Ref: ref, Seq: seq} }

// fileOf is the name of the file of a layer.
func fileOf(ref chunk.Ref, seq chunk.Seq) string { return files.Name(layerOf(ref, seq)) }

func newRand(seed uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, 0)) }

// seeded returns random numbers that the flag -seed repeats.
func seeded(t *testing.T) *rand.Rand {
	t.Helper()
	seed := *histSeed
	if seed == 0 {
		seed = rand.Uint64N(1 << 40)
	}
	t.Logf("seed %d", seed)
	return newRand(seed)
}

func onDisk(d *vfstest.Disk) Options {
	o := small
	o.FS = d
	return o
}

// shortLived is onDisk for tests that open many stores, and write little to each.
func shortLived(d *vfstest.Disk) Options {
	o := onDisk(d)
	o.SegmentBytes = 64 << 10
	return o
}

var ref10 = chunk.Ref{Volume: 1, Index: 0}

// lastOf returns where the history of a copyset ends.
func lastOf(s *Store, id chunk.CopysetID) chunk.CopysetState {
	for _, state := range s.Copysets() {
		if state.Copyset == id {
			return state
		}
	}
	return chunk.CopysetState{}
}

// stampFactor spreads stamps over 64 bits; times stampInverse it is 1.
const (
	stampFactor  = 0x9e3779b97f4a7c15
	stampInverse = 0xf1de83e19937733d
)

// stamped returns n blocks in which every sector identifies the stamp.
func stamped(stamp uint64, n int) []byte {
	p := bytes.Repeat(unstamped, n)
	setStamp(p, stamp)
	return p
}

// unstamped is a block in which all words differ.
var unstamped = func() (p []byte) {
	for i := range uint64(chunk.BlockSize / 8) {
		p = binary.LittleEndian.AppendUint64(p, i*stampInverse)
	}
	return p
}()

// setStamp changes the stamp of blocks that stamped has made.
func setStamp(p []byte, stamp uint64) {
	for i := 0; i < len(p); i += 512 {
		binary.LittleEndian.PutUint64(p[i:], stamp*stampFactor+uint64(i%chunk.BlockSize))
	}
}

// stampOf returns the stamp of a block that stamped has made.
func stampOf(p []byte) uint64 {
	return binary.LittleEndian.Uint64(p) * stampInverse
}

// await starts an asynchronous operation and waits for its callback.
func await(begin func(done func(error)) error) error {
	done := make(chan error, 1)
	if err := begin(func(err error) { done <- err }); err != nil {
		return err
	}
	return <-done
}
