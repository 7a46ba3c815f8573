package turn

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// End runs a task once however often it was deferred, and also runs the tasks that it defers.
func TestEndRunsDeferredTasks(t *testing.T) {
	var first, second int
	behind := Task{Do: func() { second++ }}
	task := Task{}
	task.Do = func() {
		if first++; first == 1 {
			Later(&behind)
			Later(&task)
		}
	}
	Later(&task)
	Later(&task)
	if first != 0 {
		t.Error("the task was not deferred")
	}
	End()
	End()
	if first != 2 || second != 1 {
		t.Errorf("done %d and %d times, want 2 and 1", first, second)
	}
}

// When all turns have ended, every deferred task has run, whichever goroutine ran it.
func TestNothingIsLeft(t *testing.T) {
	var given, taken [4]atomic.Int64
	var tasks [4]Task
	for i := range tasks {
		tasks[i].Do = func() { taken[i].Store(given[i].Load()) }
	}
	var all sync.WaitGroup
	for stream := range uint64(8) {
		rng := testseed.Rand(t, stream)
		all.Go(func() {
			for range 20000 {
				i := rng.IntN(len(tasks))
				given[i].Add(1)
				Later(&tasks[i])
				if rng.IntN(3) == 0 {
					End()
				}
			}
			End()
		})
	}
	all.Wait()
	for i := range tasks {
		if taken[i].Load() != given[i].Load() {
			t.Errorf("task %d has seen %d of %d", i, taken[i].Load(), given[i].Load())
		}
	}
}

// connected returns both ends of a connection over a Unix socket.
func connected(t *testing.T) (near, far net.Conn) {
	t.Helper()
	l, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if near, err = net.Dial("unix", l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if far, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { near.Close(); far.Close() })
	return near, far
}

// Write sends what fits without blocking, and the data arrives in order once the rest is written.
func TestWriteDoesNotWait(t *testing.T) {
	near, far := connected(t)
	var pieces net.Buffers
	var want []byte
	for i := range 3000 { // more than one system call takes
		piece := bytes.Repeat([]byte{byte(i)}, i)
		pieces = append(pieces, piece)
		want = append(want, piece...)
	}
	rest := SocketOf(near).Write(pieces)
	if len(rest) == 0 || len(rest) == len(pieces) {
		t.Fatalf("%d of %d buffers are left of a write that exceeds the socket buffer", len(rest), len(pieces))
	}
	go func() {
		rest.WriteTo(near)
		near.Close()
	}()
	got, err := io.ReadAll(Reader(far))
	if err != nil || !bytes.Equal(got, want) {
		t.Errorf("%d bytes arrived, %v, want %d", len(got), err, len(want))
	}
}

func TestReaderEndsTheTurn(t *testing.T) {
	near, far := connected(t)
	out := SocketOf(far)
	answer := Task{Do: func() { out.Write(net.Buffers{[]byte("answer")}) }}
	Later(&answer)
	p := make([]byte, 10)
	if n, err := Reader(near).Read(p); err != nil || string(p[:n]) != "answer" {
		t.Errorf("read %q, %v", p[:n], err)
	}
}

// Like a net.Conn's, a read ends at its deadline or when either side closes.
func TestReadEnds(t *testing.T) {
	near, far := connected(t)
	in, p := SocketOf(near), make([]byte, 10)
	near.SetReadDeadline(time.Unix(1, 0))
	if _, err := in.Read(p); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("after the deadline: %v", err)
	}
	near.SetReadDeadline(time.Time{})
	far.Close()
	if _, err := in.Read(p); err != io.EOF {
		t.Errorf("closed by the peer: %v", err)
	}
	near.Close()
	if _, err := in.Read(p); !errors.Is(err, net.ErrClosed) {
		t.Errorf("closed: %v", err)
	}
	if rest := SocketOf(far); rest != nil && len(rest.Write(net.Buffers{p})) != 1 {
		t.Error("a closed connection accepted data")
	}
}

func TestReadable(t *testing.T) {
	near, far := connected(t)
	ours, theirs, _ := tlsPair(t)
	for _, pair := range [][2]net.Conn{{near, far}, {ours, theirs}} {
		s := SocketOf(pair[0])
		if s.Readable() {
			t.Errorf("%T is readable before any input", pair[0])
		}
		if _, err := pair[1].Write([]byte{1}); err != nil {
			t.Fatal(err)
		}
		polltest.Await(t, "the input arrives", s.Readable)
		if _, err := s.Read(make([]byte, 1)); err != nil || s.Readable() {
			t.Errorf("%T is readable after all input was read, or fails: %v", pair[0], err)
		}
	}
}
