package role

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// Writes to all copysets continue while a chunkserver fails, then the metadata leader, then briefly
// another chunkserver. No data is lost, and all replicas are complete once the first chunkserver is
// back.
func TestWritingGoesOnWithoutAChunkserver(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startFleet(t, nil)
		w := f.startWriter()
		f.stop(&f.chunkservers[0])
		t.Logf("a chunkserver failed: longest write %v", w.goOn())
		f.await("the copysets to go on without it", func() bool {
			return f.every(func(set chunk.Copyset) bool { return set.Member(1).State == chunk.Out && set.Primary != 1 })
		})
		leader := f.leader()
		f.stop(&f.servers[leader])
		t.Logf("the leader failed: longest write %v", w.goOn())
		f.startServer(leader)
		// One of the last two is waited for, and its copy is as good as ever.
		f.stop(&f.chunkservers[1])
		f.startChunkserver(1)
		t.Logf("another chunkserver restarted: longest write %v", w.goOn())
		for _, set := range f.copysets() {
			if m := set.Member(2); m.State != chunk.InSync {
				t.Fatalf("chunkserver 2 does not count: %+v", set)
			}
		}
		f.startChunkserver(0)
		f.awaitWhole()
		t.Logf("the first chunkserver is back: longest write %v", w.goOn())
		w.finish()
	})
}

// All chunkservers stop. One returns with an old copy of its directory, and the third, which was
// already out, returns late. I/O resumes as soon as it does, and the old copy is rebuilt.
func TestStaleDirectoryDoesNotBlockIO(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startFleet(t, nil)
		w := f.startWriter()
		f.stop(&f.chunkservers[1])
		f.awaitOut(2) // or else awaitWhole could see the configurations from before the stop
		old := t.TempDir()
		if err := os.CopyFS(old, os.DirFS(f.chunkserverDir(1))); err != nil {
			t.Fatal(err)
		}
		f.startChunkserver(1)
		f.awaitWhole()
		w.goOn()
		f.stop(&f.chunkservers[2])
		f.awaitOut(3)
		w.goOn()
		term := func() uint64 { return f.servers[f.leader()].server.node.Status().Term }
		led := term()
		f.stop(&f.chunkservers[0])
		f.stop(&f.chunkservers[1])
		if err := errors.Join(os.RemoveAll(f.chunkserverDir(1)), os.CopyFS(f.chunkserverDir(1), os.DirFS(old))); err != nil {
			t.Fatal(err)
		}
		for _, i := range []int{0, 1, 2} {
			f.startChunkserver(i)
		}
		t.Logf("a copy is old: longest write %v", w.goOn())
		reply, err := f.users.ListChunkservers(t.Context(), client.ListChunkserversRequest{})
		if term() != led {
			t.Log("the leader changed, so the Forgetful mark is lost")
		} else if err != nil || !reply.Chunkservers[1].Forgetful || reply.Chunkservers[0].Forgetful || reply.Chunkservers[2].Forgetful {
			t.Errorf("want only the second chunkserver marked Forgetful: %+v, %v", reply, err)
		}
		w.finish()
	})
}

// awaitOut waits until every copyset continues without a chunkserver.
func (f *fleet) awaitOut(id chunk.ChunkserverID) {
	f.t.Helper()
	f.await(fmt.Sprint("the copysets to continue without chunkserver ", id), func() bool {
		return f.every(func(set chunk.Copyset) bool { return set.Member(id).State == chunk.Out })
	})
}

// copysets are the configurations, as a leader knows them.
func (f *fleet) copysets() (sets []chunk.Copyset) {
	f.t.Helper()
	f.await("a leader to tell the copysets", func() bool {
		return f.servers[f.leader()].server.node.Read(f.t.Context(), func(s *fsm.State) error {
			sets = s.Copysets(fsm.DefaultPool)
			return nil
		}) == nil
	})
	return sets
}

// writer writes the blocks of a volume one after the other, each in another chunk
// than the one before, with the number of the write.
type writer struct {
	*fleet
	ctx     context.Context
	volume  *volume.Volume
	written atomic.Int64
	awaited atomic.Int64 // writes that the test waits for; further ones are paced
	longest atomic.Int64 // nanoseconds
	stopped atomic.Bool
	done    chan struct{}
}

const writerBlocks = 64 // that are written over and over, one in each chunk

// startWriter makes a volume and returns when each of its blocks was written.
func (f *fleet) startWriter() *writer {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), 5*patience)
	if err := f.users.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/v", Size: 1}); err != nil {
		f.t.Fatal(err)
	}
	v, err := f.session.Attach(ctx, wire.Open{Path: "/v"})
	if err != nil {
		f.t.Fatal(err)
	}
	w := &writer{fleet: f, ctx: ctx, volume: v, done: make(chan struct{})}
	f.t.Cleanup(func() { cancel(); <-w.done })
	go func() {
		defer close(w.done)
		for n := int64(0); !w.stopped.Load(); n++ {
			began := time.Now()
			if err := v.WriteAt(ctx, w.block(n), w.offset(n)); err != nil {
				f.t.Errorf("write %d: %v", n, err)
				return
			}
			w.longest.Store(max(w.longest.Load(), int64(time.Since(began))))
			w.written.Store(n + 1)
			if n >= w.awaited.Load() {
				time.Sleep(5 * time.Millisecond)
			}
		}
	}()
	w.goOn()
	return w
}

func (w *writer) block(n int64) []byte {
	return bytes.Repeat([]byte{byte(n), byte(n >> 8), byte(n >> 16), byte(n >> 24)}, chunk.BlockSize/4)
}

func (w *writer) offset(n int64) uint64 {
	at := uint64(n) % writerBlocks
	return at*w.volume.Size()/writerBlocks + chunk.BlockSize*(at%7)
}

// goOn waits until each block was written twice, and returns how long the
// longest write took.
func (w *writer) goOn() time.Duration {
	w.t.Helper()
	enough := w.written.Load() + 2*writerBlocks
	w.awaited.Store(enough)
	w.longest.Store(0)
	w.await("writing to go on", func() bool { return w.t.Failed() || w.written.Load() > enough })
	return time.Duration(w.longest.Load())
}

// finish stops the writer and checks that every replica holds the latest write of every block.
func (w *writer) finish() {
	w.t.Helper()
	w.stopped.Store(true)
	<-w.done
	last := w.written.Load()
	for n := max(0, last-writerBlocks); n < last; n++ {
		p, err := w.volume.Read(w.ctx, w.offset(n), chunk.BlockSize)
		if err != nil {
			w.t.Fatal(err)
		}
		if !bytes.Equal(p, w.block(n)) {
			w.t.Fatalf("block %d holds %x", n, p[:4])
		}
	}
	w.awaitIdentical()
	if err := w.volume.Close(w.ctx); err != nil {
		w.t.Error(err)
	}
}
