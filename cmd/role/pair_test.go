package role

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/gateway"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cluster/lease"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/mutants"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var (
	pairRounds = flag.Int("pair-rounds", 4, "rounds of TestPairIsLinearizable; at most 200")
	pairSeed   = testseed.Flag("pair-seed", "seed of TestPairIsLinearizable")
)

// openPair opens the two disks of a pair on a new volume /v, each through its gateway.
func (f *fleet) openPair(gateways [2]*gateway.Gateway) (disks [2]*gateway.Disk, reserved [2]client.Reservation) {
	f.t.Helper()
	ctx := f.t.Context()
	if err := f.users.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/v", Size: 8}); err != nil {
		f.t.Fatal(err)
	}
	f.await("the newest format", func() (newest bool) {
		f.servers[f.leader()].server.node.ReadLocal(func(s *fsm.State) error { newest = s.Format() == fsm.Format; return nil })
		return newest
	})
	for i, g := range gateways {
		var err error
		reserved[i], err = f.users.CreateReservation(ctx, client.CreateReservationRequest{
			User: "ann", File: "/v", Machine: fmt.Sprint("m", i), Device: "d", With: reserved[0].UUID,
		})
		if err == nil {
			disks[i], err = g.OpenDisk(ctx, gateway.Client{User: "ann"}, reserved[i].UUID, func() bool { return false })
		}
		if err != nil {
			f.t.Fatal(err)
		}
		f.t.Cleanup(func() {
			if disks[i].Life().Err() == nil { // otherwise the test may have closed it
				disks[i].Close(false)
			}
		})
	}
	return disks, reserved
}

func (f *fleet) gateway(name string, dial wire.Dialer) *gateway.Gateway {
	return gateway.New(connectGateway(f.t, address.Controls(f.addresses), name, dial), 0)
}

// holder returns the reservation that has the attachment of /v, or "".
func (f *fleet) holder() string {
	open, err := f.users.GetAttachments(f.t.Context(), client.VolumeAttachmentsRequest{User: "ann", File: "/v"})
	if err != nil || len(open.Attachments) != 1 {
		return ""
	}
	return open.Attachments[0].Reservation
}

// A paired disk attaches only for a request, also beside its peer on one gateway. When the pair ends,
// the remaining disk attaches without one, and the other is lost.
func TestPairOnOneGateway(t *testing.T) {
	virtual(t, func(t *testing.T) {
		f, ctx := startFleet(t, nil), t.Context()
		g := f.gateway("g", nil)
		disks, reserved := f.openPair([2]*gateway.Gateway{g, g})
		if err := disks[1].Sync(ctx); err != nil || f.holder() != reserved[0].UUID {
			t.Fatalf("after a flush of the idle disk: %v, and the holder is %q", err, f.holder())
		}
		for i := range 4 {
			written := []byte{byte(i + 1)}
			if err := disks[i%2].WriteAt(ctx, written, 0); err != nil {
				t.Fatal(err)
			}
			if got, err := disks[1-i%2].Read(ctx, 0, 1); err != nil || !bytes.Equal(got, written) {
				t.Fatalf("the peer reads %v, %v; want %v", got, err, written)
			}
		}
		if err := f.users.DeleteReservation(ctx, client.DeleteReservationRequest{User: "ann", UUID: reserved[0].UUID}); err != nil {
			t.Fatal(err)
		}
		f.await("the idle disk to attach", func() bool { return f.holder() == reserved[1].UUID })
		if err := disks[0].WriteAt(ctx, []byte{9}, 0); err == nil || disks[0].Life().Err() == nil {
			t.Errorf("a write of the ended disk: %v", err)
		}
	})
}

// A holder that cannot complete a write does not yield, however long that takes. Neither disk fails.
func TestPairWaitsForCopysets(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f, ctx := startFleet(t, nil), t.Context()
		disks, reserved := f.openPair([2]*gateway.Gateway{f.gateway("a", nil), f.gateway("b", nil)})
		for i := range f.chunkservers {
			f.stop(&f.chunkservers[i])
		}
		results := make(chan error, len(disks))
		for i, d := range disks {
			go func() { results <- d.WriteAt(ctx, []byte{byte(i + 1)}, 0) }()
			time.Sleep(20 * time.Second) // longer than a claim waits at the leader
		}
		if len(results) > 0 || f.holder() != reserved[0].UUID {
			t.Errorf("%d writes have ended without chunkservers, and the holder is %q", len(results), f.holder())
		}
		for i := range f.chunkservers {
			f.startChunkserver(i)
		}
		if err := errors.Join(<-results, <-results); err != nil {
			t.Fatal(err)
		}
		if got, err := disks[0].Read(ctx, 0, 1); err != nil || got[0] != 2 {
			t.Errorf("read %v, %v; want the later write", got, err)
		}
	})
}

// A second start of the source's guest, on another host, must wait even while the source has yielded.
func TestYieldedDiskKeepsItsGateway(t *testing.T) {
	tier.Full(t)
	for _, end := range []string{"its connection closes", "its gateway dies"} {
		t.Run(end, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				f, ctx := startFleet(t, nil), t.Context()
				session := connectGateway(t, address.Controls(f.addresses), "a", nil)
				disks, reserved := f.openPair([2]*gateway.Gateway{gateway.New(session, 0), f.gateway("b", nil)})
				second, err := f.gateway("c", nil).OpenDisk(ctx, gateway.Client{User: "ann"}, reserved[0].UUID, func() bool { return false })
				if err != nil {
					t.Fatal(err)
				}
				defer second.Close(false)
				written := make(chan error, 1)
				go func() { written <- second.WriteAt(ctx, []byte{9}, 0) }()
				for i := range 3 { // the target has the volume last
					if err := disks[1-i%2].WriteAt(ctx, []byte{1}, 0); err != nil {
						t.Fatal(err)
					}
					time.Sleep(2 * lease.Writer)
					if len(written) > 0 {
						t.Fatalf("the second connection was served beside the first: %v", <-written)
					}
				}
				if end == "its gateway dies" {
					session.Close()
				} else {
					disks[0].Close(false)
				}
				if err := <-written; err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// A disk gets the volume from a dead peer when the lease has expired.
func TestPairOutlivesHolder(t *testing.T) {
	virtual(t, func(t *testing.T) {
		f := startFleet(t, nil)
		doomed := connectGateway(t, address.Controls(f.addresses), "a", nil)
		disks, _ := f.openPair([2]*gateway.Gateway{gateway.New(doomed, 0), f.gateway("b", nil)})
		doomed.Close()
		began := time.Now()
		err := disks[1].WriteAt(t.Context(), []byte{1}, 0)
		if took := time.Since(began); err != nil || took < lease.Writer-time.Second || took > lease.Writer+time.Second {
			t.Errorf("the write ends after %v with %v, want after about %v", took, err, lease.Writer)
		}
	})
}

// The leader has committed a claim whose gateway never received the grant. The peer still gets the
// volume, although its own claim is an Open in flight on the same gateway.
func TestPairEndsUnknownAttachment(t *testing.T) {
	virtual(t, func(t *testing.T) {
		f := startFleet(t, nil)
		g := f.gateway("g", nil)
		disks, _ := f.openPair([2]*gateway.Gateway{g, g})
		node := f.servers[f.leader()].server.node
		var held fsm.Attachment
		node.ReadLocal(func(s *fsm.State) error { held = s.Attachments()[0]; return nil })
		for _, c := range []fsm.Command{fsm.Detach{Attachment: held.ID}, fsm.Claim{Reservation: held.Reservation, Gateway: held.Gateway, Session: held.Session}} {
			if _, err := node.Apply(t.Context(), c); err != nil {
				t.Fatal(err)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := disks[1].WriteAt(ctx, []byte{1}, 0); err != nil {
			t.Error(err)
		}
	})
}

// A snapshot moves the holder to the next sequence number, and is then abandoned. The peer must not
// write with the earlier number, below the holder's last write.
func TestPairAfterAbandonedSnapshot(t *testing.T) {
	virtual(t, func(t *testing.T) {
		f := startFleet(t, nil)
		var delay atomic.Int64
		dial := func(ctx context.Context, to string) (net.Conn, error) {
			conn, err := memnet.Dial(ctx, to)
			if err != nil || !slices.Contains(address.Controls(f.addresses), to) {
				return conn, err
			}
			return slowSender{conn, &delay}, nil
		}
		disks, _ := f.openPair([2]*gateway.Gateway{f.gateway("a", dial), f.gateway("b", nil)})
		write := func(disk int, value byte) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			if err := disks[disk].WriteAt(ctx, []byte{value}, 0); err != nil {
				t.Fatal(err)
			}
		}
		write(0, 1)
		delay.Store(int64(300 * time.Millisecond))
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if _, err := f.users.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "ann", File: "/v", Name: "abandoned"}); err == nil {
			t.Fatal("the snapshot did not wait for the holder")
		}
		delay.Store(0)
		write(0, 2)
		write(1, 3)
		if data, err := disks[0].Read(t.Context(), 0, 1); err != nil || data[0] != 3 {
			t.Errorf("read %v, %v; want the peer's write", data, err)
		}
	})
}

// slowSender is a connection that delays each write.
type slowSender struct {
	net.Conn
	delay *atomic.Int64 // nanoseconds
}

func (s slowSender) Write(p []byte) (int, error) {
	time.Sleep(time.Duration(s.delay.Load()))
	return s.Conn.Write(p)
}

// laggard is a connection whose data arrives after random delays.
type laggard struct {
	net.Conn
	rng *rand.Rand
}

func (l laggard) Read(p []byte) (int, error) {
	n, err := l.Conn.Read(p)
	time.Sleep(time.Duration(l.rng.IntN(20)) * time.Millisecond)
	return n, err
}

const (
	sectorSize = 512
	sectors    = 4 // per round: two in one block of each of two fresh chunks
)

// sectorState has the number that each sector of a round holds.
type sectorState [sectors]uint64

// A sectorOp writes value to a sector, or reads it if value is 0. A negative sector stands for a
// snapshot. The output is a sectorState.
type sectorOp struct {
	sector int
	value  uint64
}

var sectorModel = porcupine.Model{
	Init: func() any { return sectorState{} },
	Step: func(state, input, output any) (bool, any) {
		s, op, seen := state.(sectorState), input.(sectorOp), output.(sectorState)
		switch {
		case op.sector < 0:
			return seen == s, s
		case op.value == 0:
			return seen[op.sector] == s[op.sector], s
		}
		s[op.sector] = op.value
		return true, s
	},
}

// A pairRound is the history of one round.
type pairRound struct {
	*fleet
	number int
	clock  atomic.Int64 // orders events that have the same virtual time

	mu      sync.Mutex
	history []porcupine.Operation
}

// Both disks of a pair write 512-byte sectors of the same blocks and read chunks that they know as
// holes, while snapshots are taken and leaders restart. No request fails, and all results fit one order.
func TestPairIsLinearizable(t *testing.T) {
	virtual(t, func(t *testing.T) {
		f := startFleet(t, nil)
		var dialed atomic.Uint64
		dial := func(ctx context.Context, to string) (net.Conn, error) {
			conn, err := memnet.Dial(ctx, to)
			if err != nil || slices.Contains(address.Controls(f.addresses), to) {
				return conn, err
			}
			return laggard{conn, rand.New(rand.NewPCG(*pairSeed, dialed.Add(1)))}, nil
		}
		disks, _ := f.openPair([2]*gateway.Gateway{f.gateway("a", dial), f.gateway("b", dial)})
		for n := 0; n < *pairRounds && !t.Failed(); n++ {
			(&pairRound{fleet: f, number: n}).run(disks)
		}
	})
}

func TestPairMutants(t *testing.T) {
	const volume = "../../chunkserver/volume/"
	mutants.Hunt{Test: "TestPairIsLinearizable", Args: []string{"-pair-rounds", "200"}}.Catch(t, []mutants.Mutant{
		{Name: "skip the drain", File: volume + "volume.go", Old: "err := v.requests.wait(ctx); err != nil", New: "err := ctx.Err(); err != nil",
			More: []mutants.Edit{{File: "../../chunkserver/gateway/tenure.go", Old: "t.requests.Wait()", New: ""}}},
		{Name: "reuse the cached holes of the previous volume", File: volume + "session.go", Old: "delete(s.volumes, v)", New: "",
			More: []mutants.Edit{{Old: "s.volumes[v] = struct{}{}", New: `for old := range s.volumes {
				v.data.latest.Store(old.data.latest.Load())
				delete(s.volumes, old)
			}
			s.volumes[v] = struct{}{}`}}},
		{Name: "drop the sequence number", File: volume + "volume.go", Old: "Seq: v.attachment.now().Token.Seq, Closed", New: "Seq: 1, Closed",
			By: "TestPairAfterAbandonedSnapshot"},
	})
}

func (r *pairRound) fail(format string, args ...any) {
	r.t.Errorf("seed %d: round %d: %s", *pairSeed, r.number, fmt.Sprintf(format, args...))
}

func (r *pairRound) offset(sector int) uint64 {
	return uint64(2*r.number+sector/2)*chunk.Size + uint64(sector%2)*sectorSize
}

func (r *pairRound) run(disks [2]*gateway.Disk) {
	ctx, cancel := context.WithTimeout(r.t.Context(), patience)
	defer cancel()
	var clients sync.WaitGroup
	for i := range 4 {
		clients.Go(func() {
			r.use(ctx, disks[i%2], rand.New(rand.NewPCG(*pairSeed, uint64(r.number<<8+i))))
		})
	}
	clients.Go(func() { r.snapshots(ctx) })
	if r.number%4 == 3 {
		time.Sleep(time.Duration(r.number%23*10) * time.Millisecond)
		i := r.leader()
		r.stop(&r.servers[i])
		r.startServer(i)
	}
	clients.Wait()
	if !r.t.Failed() && !porcupine.CheckOperations(sectorModel, r.history) {
		r.fail("the history is not linearizable: %v", r.history)
	}
}

// use is one client of a disk.
func (r *pairRound) use(ctx context.Context, d *gateway.Disk, rng *rand.Rand) {
	if _, err := d.Extents(ctx, 0, d.Size(), 1); err != nil { // caches the holes
		r.fail("extents: %v", err)
	}
	for range 8 {
		time.Sleep(time.Duration(rng.IntN(30)) * time.Millisecond)
		op, seen, err := sectorOp{sector: rng.IntN(sectors)}, sectorState{}, error(nil)
		call := r.clock.Add(1)
		if rng.IntN(2) == 0 {
			op.value = uint64(call)
			err = d.WriteAt(ctx, bytes.Repeat(binary.LittleEndian.AppendUint64(nil, op.value), sectorSize/8), r.offset(op.sector))
		} else {
			seen[op.sector], err = r.read(ctx, d, op.sector)
		}
		if err != nil {
			r.fail("%+v: %v", op, err)
			return
		}
		r.record(porcupine.Operation{Input: op, Output: seen, Call: call, Return: r.clock.Add(1)})
	}
}

type sectorReader interface {
	Read(ctx context.Context, off, n uint64) ([]byte, error)
}

func (r *pairRound) read(ctx context.Context, from sectorReader, sector int) (uint64, error) {
	data, err := from.Read(ctx, r.offset(sector), sectorSize)
	if err != nil {
		return 0, err
	}
	return binary.LittleEndian.Uint64(data), nil
}

// snapshots takes snapshots, and records each as a read of all sectors.
func (r *pairRound) snapshots(ctx context.Context) {
	for i := range 8 {
		time.Sleep(20 * time.Millisecond)
		name, call := fmt.Sprint(r.number, "-", i), r.clock.Add(1)
		_, err := r.users.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "ann", File: "/v", Name: name})
		op := porcupine.Operation{Input: sectorOp{sector: -1}, Call: call, Return: r.clock.Add(1)}
		if err == nil {
			op.Output, err = r.readSnapshot(ctx, name)
		}
		if err == nil {
			err = r.users.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: "ann", File: "/v", Name: name})
		}
		if err != nil && !client.Refused(err, client.NotExist) { // a repeated deletion
			r.fail("snapshot %s: %v", name, err)
			return
		}
		r.record(op)
	}
}

func (r *pairRound) readSnapshot(ctx context.Context, name string) (seen sectorState, err error) {
	v, err := r.session.Attach(ctx, wire.Open{Path: "/v", Snapshot: name})
	if err != nil {
		return seen, err
	}
	defer v.Close(ctx)
	for i := 0; i < sectors && err == nil; i++ {
		seen[i], err = r.read(ctx, v, i)
	}
	return seen, err
}

func (r *pairRound) record(op porcupine.Operation) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.history = append(r.history, op)
}

// BenchmarkHandover measures a 4 KiB write of the disk whose idle peer has the attachment, with three
// metadata servers and three chunkservers. It fails if the median exceeds 50 ms.
func BenchmarkHandover(b *testing.B) {
	f := startFleet(b, nil)
	disks, _ := f.openPair([2]*gateway.Gateway{f.gateway("a", nil), f.gateway("b", nil)})
	block := make([]byte, chunk.BlockSize)
	var took []time.Duration
	for b.Loop() {
		time.Sleep(60 * time.Millisecond) // a holder keeps the attachment for 50 ms
		began := time.Now()
		if err := disks[1-len(took)%2].WriteAt(b.Context(), block, 0); err != nil {
			b.Fatal(err)
		}
		took = append(took, time.Since(began))
	}
	slices.Sort(took)
	median := took[len(took)/2]
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median.Seconds()*1000, "median-ms")
	b.ReportMetric(took[len(took)*9/10].Seconds()*1000, "p90-ms")
	if median > 50*time.Millisecond {
		b.Errorf("the median handover takes %v, want at most 50ms", median)
	}
}
