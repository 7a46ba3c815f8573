package nbd

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"slices"
	"sync"
	"syscall"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

const unit = 256 << 10

// The offsets of mixedDisk's units.
const (
	zerosAt = iota * unit
	onesAt
	noiseAt
	lastByteAt // zeros, except for the last byte
	mixedSize
)

func mixedDisk() *memory {
	disk := newMemory(mixedSize)
	copy(disk.data[onesAt:], bytes.Repeat([]byte{1}, unit))
	copy(disk.data[noiseAt:], random(unit))
	disk.data[mixedSize-1] = 1
	return disk
}

// serveConditionally returns a client of a server that exports disk under the name "disk".
func serveConditionally(t *testing.T, disk *memory, m *Memory) Client {
	address, _ := serve(t, &Server{Exports: newShelf(t, map[string]*memory{"disk": disk}), Memory: m})
	return Client{Address: address, ConditionalReads: true}
}

func openConditional(t *testing.T, address, export string) *client {
	c := dial(t, address, modern)
	c.want(optStructuredReply, nil, repAck)
	c.want(optConditionalReads, nil, repAck)
	c.want(optGo, goData(export), repInfo, repInfo, repAck)
	c.structured = true
	return c
}

func conditionalRequest(offset uint64, length uint32, have [sha256.Size]byte) []byte {
	return append(requestHeader(0, cmdConditionalRead, 1, offset, length), have[:]...)
}

var noHash [sha256.Size]byte

func TestConditionalReplyForms(t *testing.T) {
	t.Parallel()
	disk := mixedDisk()
	c := openConditional(t, serveConditionally(t, disk, nil).Address, "disk")
	ones := sha256.Sum256(disk.data[onesAt:][:unit])

	for _, test := range []struct {
		offset uint64
		have   [sha256.Size]byte
		want   uint16
	}{
		{zerosAt, ones, chunkOffsetHole},
		{onesAt, ones, chunkSame},
		{onesAt, noHash, chunkCompressed},
		{noiseAt, ones, chunkOffsetData},
		{lastByteAt, ones, chunkCompressed},
	} {
		c.write(conditionalRequest(test.offset, unit, test.have))
		if got := c.answer(nil).kind; got != test.want {
			t.Errorf("at %d: chunk of type %#x, want %#x", test.offset, got, test.want)
		}
	}
}

func TestReadIfChanged(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		memory     *Memory
		negotiated bool
		compared   int64 // the longest range that the server compares
	}{
		"negotiated":      {NewMemory(defaultMemory), true, maxConditionalRead},
		"short of memory": {memoryFor(1, 0), true, seat},
		"not negotiated":  {},
	} {
		t.Run(name, func(t *testing.T) {
			disk := mixedDisk()
			server := serveConditionally(t, disk, test.memory)
			server.ConditionalReads = test.negotiated
			r := reach(t, server, "disk")

			check := func(off, n int64) {
				want := disk.data[off:][:n]
				right, wrong := sha256.Sum256(want), sha256.Sum256(want)
				wrong[sha256.Size-1]++
				compared := n <= test.compared && slices.Max(want) > 0

				for have, wantSame := range map[*[sha256.Size]byte]bool{nil: false, &wrong: false, &right: compared} {
					got, same, err := r.ReadIfChanged(t.Context(), off, n, have)
					if err != nil || same != wantSame || same == bytes.Equal(got, want) {
						t.Errorf("%d bytes at %d: got %d bytes, same=%t, %v", n, off, len(got), same, err)
					}
					if got != nil {
						buffer.Give(got)
					}
				}
			}

			var reads sync.WaitGroup
			for _, off := range []int64{zerosAt, onesAt - 1, onesAt, noiseAt - 999, noiseAt, lastByteAt} {
				for _, n := range []int64{1, 4097, seat + 1, unit, mixedSize - off} {
					reads.Go(func() { check(off, n) })
				}
			}
			reads.Wait()

			for _, n := range []int64{-1, 0, maxConditionalRead + 1} {
				if _, _, err := r.ReadIfChanged(t.Context(), 0, n, nil); !errors.Is(err, ErrInvalid) {
					t.Errorf("%d bytes: %v", n, err)
				}
			}
		})
	}
}

// A failed read leaves the connection open, even after a part of the reply. A lost device sends no error, so that the
// client retries.
func TestConditionalReadFailsHalfWay(t *testing.T) {
	t.Parallel()
	for _, m := range []*Memory{nil, memoryFor(1, 0)} {
		disk := mixedDisk()
		life, kill := context.WithCancel(t.Context())
		disk.life = life
		disk.on = func(_ context.Context, _ string, off, n int64) error {
			if off+n == mixedSize {
				kill()
			}
			if off+n == lastByteAt || off+n == mixedSize {
				return errors.New("bad sector")
			}
			return nil
		}
		r := reach(t, serveConditionally(t, disk, m), "disk")

		for _, step := range []struct {
			off  int64
			want error
		}{{noiseAt, syscall.EIO}, {onesAt, nil}, {lastByteAt, ErrShutdown}} {
			if _, _, err := r.ReadIfChanged(t.Context(), step.off, unit, nil); !errors.Is(err, step.want) {
				t.Errorf("at %d: got %v, want %v", step.off, err, step.want)
			}
		}
		kill()
	}
}

func TestInvalidConditionalReads(t *testing.T) {
	t.Parallel()
	const size = 2 * maxConditionalRead
	address := serveConditionally(t, newMemory(size), nil).Address

	c := dial(t, address, modern)
	c.want(optConditionalReads, nil, repErrInvalid)
	c.want(optStructuredReply, nil, repAck)
	c.want(optConditionalReads, []byte{0}, repErrInvalid)
	c.want(optGo, goData("disk"), repInfo, repInfo, repAck)
	c.structured = true
	if a := c.call(0, cmdConditionalRead, 0, 1, nil); a.errno != errnoInvalid {
		t.Errorf("without the negotiation: errno %d", a.errno)
	}

	c = openConditional(t, address, "disk")
	for _, r := range []request{
		{length: 0},
		{length: maxConditionalRead + 1},
		{length: 1, offset: size},
		{length: 2, offset: 1<<64 - 1},
		{length: 1, flags: flagDF},
	} {
		if a := c.call(r.flags, cmdConditionalRead, r.offset, r.length, noHash[:]); a.errno != errnoInvalid {
			t.Errorf("%d bytes at %d with flags %#x: errno %d", r.length, r.offset, r.flags, a.errno)
		}
	}
}

// The whole range counts, however short the reply is.
func TestConditionalReadsArePaced(t *testing.T) {
	t.Parallel()
	exports := slowed{newShelf(t, map[string]*memory{"slow": newMemory(unit)}), make(chan int64, 1)}
	address, _ := serve(t, &Server{Exports: exports})

	openConditional(t, address, "slow").call(0, cmdConditionalRead, 0, unit, noHash[:])
	if len(exports.words) != 1 || <-exports.words != unit {
		t.Error("the rate limit has not counted the range")
	}
}

func TestConditionalReadsBorrowMemory(t *testing.T) {
	t.Parallel()
	g, m := newGate(unit, "read"), NewMemory(defaultMemory)
	c := openConditional(t, serveConditionally(t, g.memory, m).Address, "disk")

	c.write(conditionalRequest(0, unit, noHash))
	polltest.Await(t, "the read has its memory", func() bool { return m.lent.Load() == unit-seat })
	close(g.through)
	c.answer(nil)
	polltest.Await(t, "the memory is free", func() bool { return m.lent.Load() == 0 })
}
