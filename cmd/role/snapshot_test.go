package role

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"net"
	"os"
	"runtime/pprof"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// startDev runs a cluster in this process until the test ends.
func startDev(t *testing.T) (*Dev, *client.Client) {
	t.Helper()
	d := &Dev{Log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))}
	return d, d.start(t)
}

// start gives a cluster directories and ports, and runs it until the test ends.
func (d *Dev) start(t testing.TB) *client.Client {
	t.Helper()
	return d.startWith(t, fleetStore)
}

// startWith is start with other stores.
func (d *Dev) startWith(t testing.TB, stores store.Options) *client.Client {
	t.Helper()
	d.Dir, d.APIPort = t.TempDir(), freePorts(t)
	d.NBDPort, d.Store = d.APIPort+chunkserverOffset+devChunkservers, stores
	launch.Ready(t, &d.Ready, d.Run)
	users := client.New(address.Loopback(d.APIPort).String())
	t.Cleanup(users.HTTP.CloseIdleConnections)
	return users
}

// freePorts returns the first of 50 ports that are free.
func freePorts(t testing.TB) int {
	t.Helper()
	first, err := launch.FreePorts()
	if err != nil {
		t.Fatal(err)
	}
	return first
}

// slowLink is a connection that carries nothing to the other end while held is
// locked.
type slowLink struct {
	net.Conn
	held *sync.RWMutex
}

func (l slowLink) Write(p []byte) (int, error) {
	l.held.RLock()
	defer l.held.RUnlock()
	// The race detector records the read only after the system call. The reply may have arrived by
	// then, and the caller may be reusing p.
	return l.Conn.Write(bytes.Clone(p))
}

// A snapshot of a volume that is being written is one point in time and excludes writes sent after
// its acknowledgment. Neither delayed writes nor a leader failover change it.
func TestSnapshotIsOnePointInTime(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	f := startFleet(t, nil)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	// The stacks show what a request waits for, before the deadline ends that wait.
	dump := time.AfterFunc(patience-time.Second, func() { pprof.Lookup("goroutine").WriteTo(os.Stderr, 1) })
	defer dump.Stop()
	const snapshots, places = 15, 24
	if err := f.users.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/v", Size: 1}); err != nil {
		t.Fatal(err)
	}
	var held sync.RWMutex
	session := connectGateway(t, address.Controls(f.addresses), "slow", func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := wire.DialTCP(ctx, address)
		if err == nil && address == f.first.String() {
			conn = slowLink{conn, &held}
		}
		return conn, err
	})
	head, err := session.Attach(ctx, wire.Open{Path: "/v"})
	if err != nil {
		t.Fatal(err)
	}
	w := startCounting(ctx, head, places)
	var taken [snapshots]uint64 // rounds begun by the answer
	var had [snapshots][late]byte
	for i := range snapshots {
		w.await(t, places*2/3) // so that the cuts fall everywhere in a round
		held.Lock()
		var writing sync.WaitGroup
		for at := range uint64(late) {
			writing.Go(func() {
				if err := head.WriteAt(ctx, bytes.Repeat([]byte{byte(i + 1)}, chunk.BlockSize), lateAt(at)); err != nil {
					t.Error(err)
				}
			})
		}
		time.AfterFunc(100*time.Millisecond, held.Unlock) // a snapshot that doesn't wait is there by then
		answer := make(chan error, 1)
		go func() {
			_, err := f.users.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "ann", File: "/v", Name: fmt.Sprint("s", i)})
			answer <- err
		}()
		if i%5 == 4 {
			f.failLeader()
		}
		if err := <-answer; err != nil {
			t.Fatal(err)
		}
		taken[i], had[i] = w.begun.Load(), readLate(ctx, t, f.session, fmt.Sprint("s", i))
		writing.Wait()
	}
	w.finish(t)
	before := uint64(0)
	for i := range snapshots {
		name := fmt.Sprint("s", i)
		if has := readLate(ctx, t, f.session, name); has != had[i] {
			t.Errorf("/v@%s had %v when it was taken, and has %v now", name, had[i], has)
		}
		before = verifyCounts(ctx, t, f.session, "/v", name, places, before, taken[i])
	}
	if before < snapshots/3 {
		t.Errorf("the last of %d snapshots shows only round %d", snapshots, before)
	}
	if err := head.Close(ctx); err != nil {
		t.Error(err)
	}
}

// late is the number of blocks, in different copysets, that are written while a
// snapshot is taken.
const late = 12

func lateAt(i uint64) uint64 { return i*chunk.Size + chunk.Size/2 }

// readLate returns the first byte that a snapshot has of each.
func readLate(ctx context.Context, t *testing.T, s *volume.Session, snapshot string) (has [late]byte) {
	t.Helper()
	view, err := s.Attach(ctx, wire.Open{Path: "/v", Snapshot: snapshot})
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close(ctx)
	for i := range has {
		first, err := view.Read(ctx, lateAt(uint64(i)), 1)
		if err != nil {
			t.Fatal(err)
		}
		has[i] = first[0]
	}
	return has
}

// counter is a writer that counts up round by round, in blocks of different
// copysets, each write after the answer to the one before.
type counter struct {
	begun   atomic.Uint64 // rounds
	answers chan struct{}
	wrote   chan error
	stop    context.CancelFunc
}

func startCounting(ctx context.Context, head *volume.Volume, places uint64) *counter {
	ctx, stop := context.WithCancel(ctx)
	w := &counter{answers: make(chan struct{}, 1), wrote: make(chan error, 1), stop: stop}
	go func() {
		block := make([]byte, chunk.BlockSize)
		for round := uint64(1); ctx.Err() == nil; round++ {
			w.begun.Store(round)
			for i := range places {
				binary.LittleEndian.PutUint64(block, round)
				if err := head.WriteAt(context.WithoutCancel(ctx), block, i*chunk.Size); err != nil {
					w.wrote <- err
					return
				}
				select {
				case w.answers <- struct{}{}:
				default:
				}
			}
		}
		w.wrote <- nil
	}()
	return w
}

// await waits for some writes.
func (w *counter) await(t *testing.T, writes int) {
	t.Helper()
	for range writes {
		select {
		case <-w.answers:
		case err := <-w.wrote:
			t.Fatal(err)
		}
	}
}

// finish ends the round and the writer.
func (w *counter) finish(t *testing.T) {
	t.Helper()
	w.stop()
	if err := <-w.wrote; err != nil {
		t.Fatal(err)
	}
}

// verifyCounts checks that a view is a point-in-time image of a counter's writes: the values
// must read c, c, ..., c, c-1, ..., c-1, with at most one step. It returns the value at the
// last position.
func verifyCounts(ctx context.Context, t *testing.T, s *volume.Session, path, snapshot string, places int, from, to uint64) uint64 {
	t.Helper()
	view, err := s.Attach(ctx, wire.Open{Path: path, Snapshot: snapshot})
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close(ctx)
	counts := make([]uint64, places)
	steps := 0
	for i := range counts {
		word, err := view.Read(ctx, uint64(i)*chunk.Size, 8)
		if err != nil {
			t.Fatal(err)
		}
		counts[i] = binary.LittleEndian.Uint64(word)
		if i > 0 && counts[i] != counts[i-1] {
			steps++
		}
	}
	first, last := counts[0], counts[places-1]
	if steps > 1 || first-last > 1 || last < from || first > to {
		t.Errorf("%s@%s, of rounds %d to %d: %v", path, snapshot, from, to, counts)
	}
	return last
}
