package role

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/gateway"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/mover"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var moveSnapshots = flag.Int("move-snapshots", 32, "snapshots in TestMoveManySnapshots")

// moving is a fleet with a volume /v, and with a gateway each for its disk and its mover.
type moving struct {
	*views
	diskGateway, moverGateway restartable

	reservation client.Reservation
	disk        nbd.Device // nil while closed

	// at is called before each of the mover's requests, with the action, "read" or "write", and after each
	// action, with "after " and the action. Reads and writes call it concurrently.
	at       func(point string)
	requests atomic.Int64
	drop     atomic.Bool // the mover's writes are lost
	notes    []string
}

// restartable is a gateway that a test can kill.
type restartable struct {
	name    string
	session *volume.Session
	current atomic.Pointer[gateway.Gateway]
}

func (r *restartable) restart(f *fleet) {
	if r.session != nil {
		r.session.Close()
	}
	r.session = connectGateway(f.t, address.Controls(f.addresses), r.name, nil)
	r.current.Store(gateway.New(r.session, 0))
}

func (r *restartable) open(ctx context.Context, export string) (nbd.Device, error) {
	return r.current.Load().ExportsOf(peerless{}).Open(ctx, export)
}

func startMoving(t *testing.T, gib uint64, places ...uint64) *moving {
	f := startFleet(t, func(s *fsm.Settings) { s.SnapshotLimit = 1024 })
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	t.Cleanup(cancel)
	m := &moving{views: f.views(ctx, places...), at: func(string) {}}
	m.diskGateway.name, m.moverGateway.name = "disk", "mover"
	m.diskGateway.restart(f)
	m.moverGateway.restart(f)
	m.create("/v", gib)
	m.awaitPool("default", "to start", inPlace)
	t.Cleanup(m.closeDisk)
	return m
}

// movingTest runs a test with the pool "fast", and with data in /v, which has an open disk.
func movingTest(t *testing.T, test func(*testing.T, *moving)) {
	virtual(t, func(t *testing.T) {
		m := startMoving(t, 1, scattered(1)...)
		m.createPool("fast", "", 1)
		m.store(m.places[:6]...)
		test(t, m)
	})
}

func (m *moving) openDisk() {
	m.t.Helper()
	if m.disk != nil {
		return
	}
	m.must(m.whenFree(func() (err error) {
		m.reservation, err = m.users.CreateReservation(m.ctx, client.CreateReservationRequest{User: "ann", File: "/v", Machine: "m1", Device: "d"})
		return err
	}), "reserve /v")
	disk, err := m.diskGateway.open(m.ctx, m.reservation.Export())
	m.must(err, "open the disk")
	m.disk = disk
}

func (m *moving) closeDisk() {
	if m.disk != nil {
		m.disk.Close(true)
		m.disk = nil
	}
}

func (m *moving) unreserve() {
	m.t.Helper()
	m.closeDisk()
	found, err := m.users.GetReservations(m.ctx, client.ReservationsRequest{User: "ann", File: "/v"})
	m.must(err, "list the reservations")
	for _, r := range found.Reservations {
		m.must(m.users.DeleteReservation(m.ctx, client.DeleteReservationRequest{User: "ann", UUID: r.UUID}), "unreserve")
	}
}

// store is like write, but uses the disk.
func (m *moving) store(places ...uint64) {
	m.t.Helper()
	m.openDisk()
	for _, at := range places {
		m.stamp++
		m.must(m.disk.WriteAt(m.ctx, block(m.stamp), int64(at)), "write at %d", at)
		m.volumes["/v"].head[at] = m.stamp
	}
}

func (m *moving) verify() {
	m.t.Helper()
	m.unreserve()
	m.compare()
}

func (m *moving) info() client.FileInfo {
	m.t.Helper()
	found, err := m.users.ListFile(m.ctx, client.ListFileRequest{User: "ann", File: "/v"})
	m.must(err, "list /v")
	return found.FileInfos[0]
}

func (m *moving) pending() []client.VolumeMove {
	m.t.Helper()
	found, err := m.users.ListPools(m.ctx, client.ListPoolsRequest{})
	m.must(err, "list the pools")
	return found.Moves
}

// run runs a mover.
func (m *moving) run(ctx context.Context, pool string) error {
	api := clientOf(m.t, m.addresses)
	transport := api.HTTP.Transport.(*http.Transport)
	defer transport.CloseIdleConnections()
	api.HTTP.Transport = hookedTransport{transport, m}
	open := func(ctx context.Context, export string) (nbd.Device, error) {
		d, err := m.moverGateway.open(ctx, export)
		return hookedDevice{d, m}, err
	}
	note := func(text string) { m.notes = append(m.notes, text) }
	_, err := (&mover.Mover{API: api, Open: open, Patience: 10 * time.Minute, Note: note}).Run(ctx, "/v", pool)
	return err
}

func (m *moving) move(pool string) {
	m.t.Helper()
	m.must(m.run(m.ctx, pool), "move to %s", pool)
}

// runUntil kills a mover at the nth occurrence of a point.
func (m *moving) runUntil(last string, nth int64) {
	m.t.Helper()
	ctx, kill := context.WithCancel(m.ctx)
	defer kill()
	var seen atomic.Int64
	m.at = func(point string) {
		if point == last && seen.Add(1) == nth {
			kill()
		}
	}
	if err := m.run(ctx, "fast"); !errors.Is(err, context.Canceled) {
		m.t.Fatalf("the killed mover returned %v", err)
	}
	m.at = func(string) {}
}

func (m *moving) noted(text string) bool { return m.countNotes(text) > 0 }

// countNotes returns the number of the mover's messages that contain a text.
func (m *moving) countNotes(text string) (n int) {
	for _, note := range m.notes {
		if strings.Contains(note, text) {
			n++
		}
	}
	return n
}

// peerless is the connection of a client in the gateway's process.
type peerless struct{ net.Conn }

func (peerless) RemoteAddr() net.Addr { return nil }

type hookedTransport struct {
	http.RoundTripper
	m *moving
}

func (h hookedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	action := r.URL.Query().Get("Action")
	if r.URL.Query().Get("DryRun") == "true" {
		action = "DryRun"
	}
	if action != "RenewMove" {
		h.m.requests.Add(1)
		h.m.at(action)
		defer h.m.at("after " + action)
	}
	return h.RoundTripper.RoundTrip(r)
}

type hookedDevice struct {
	nbd.Device
	m *moving
}

// lost returns the error that an NBD client gets once the gateway has closed the connection.
func (h hookedDevice) lost(err error) error {
	if err != nil && h.Life().Err() != nil {
		return nbd.ErrShutdown
	}
	return err
}

func (h hookedDevice) Read(ctx context.Context, off, n int64) ([]byte, error) {
	h.m.requests.Add(1)
	h.m.at("read")
	data, err := h.Device.Read(ctx, off, n)
	return data, h.lost(err)
}

func (h hookedDevice) WriteAt(ctx context.Context, p []byte, off int64) error {
	h.m.at("write")
	if h.m.drop.Load() {
		return nil
	}
	return h.lost(h.Device.WriteAt(ctx, p, off))
}

func (h hookedDevice) Zero(ctx context.Context, off, n int64, punch bool) error {
	return h.lost(h.Device.Zero(ctx, off, n, punch))
}

func TestMoveManySnapshots(t *testing.T) {
	tier.Full(t)
	movingTest(t, func(t *testing.T, m *moving) {
		for i := range *moveSnapshots {
			m.store(m.places[i%len(m.places)])
			m.snapshot("/v", fmt.Sprint(i))
		}
		m.move("fast")
		if n := int(m.requests.Load()); n > 3**moveSnapshots+80 {
			t.Errorf("%d requests for %d snapshots with one block each", n, *moveSnapshots)
		}
		m.verify()
	})
}

func TestMoveHugeSparseVolume(t *testing.T) {
	virtual(t, func(t *testing.T) {
		size := fsm.DefaultSettings(uuid.Nil).MaxSize
		m := startMoving(t, size>>30, 0, size/2, size-chunk.BlockSize)
		m.createPool("fast", "", 1)
		m.store(m.places...)
		m.move("fast")
		if n := m.requests.Load(); n > 60 {
			t.Errorf("%d requests for three blocks in %d TiB", n, size>>40)
		}
		m.verify()
		m.compareDiff("/v", "", "", "")
	})
}

func TestMovedCloneIsIndependent(t *testing.T) {
	movingTest(t, func(t *testing.T, m *moving) {
		m.snapshot("/v", "s")
		m.clone("/v", "s", "/clone")
		if err := m.run(m.ctx, "fast"); !client.Refused(err, client.SnapshotInUse) || !strings.Contains(err.Error(), "/clone") {
			t.Fatalf("the move of a parent returned %v", err)
		}
		m.unreserve()
		for _, r := range []client.RenameRequest{{User: "ann", File: "/v", Destination: "/parent"}, {User: "ann", File: "/clone", Destination: "/v"}} {
			m.must(m.users.Rename(m.ctx, r), "rename")
			m.volumes[r.Destination] = m.volumes[r.File]
			delete(m.volumes, r.File)
		}
		m.store(m.places[4:8]...)
		time.Sleep(5 * time.Second) // the leader measures both
		m.move("fast")
		m.deleteSnapshot("/parent", "s")
		m.gone("/parent", "s")
		m.delete("/parent")
		m.purgeTrash()
		m.await("the purges", m.idle)
		m.verify()
		if !m.noted("becomes independent, which takes up to 24") {
			t.Errorf("notes: %q", m.notes)
		}
	})
}

func TestMoveFindsAWrongCopy(t *testing.T) {
	movingTest(t, func(t *testing.T, m *moving) {
		m.drop.Store(true)
		if err := m.run(m.ctx, "fast"); !errors.Is(err, mover.ErrDiffers) {
			t.Fatalf("the move returned %v", err)
		}
		m.must(m.users.CancelMove(m.ctx, client.CancelMoveRequest{File: "/v"}), "cancel")
		m.verify()
	})
}

// The target appears in no list, and the writer outlives a mover that dies during the pause.
func TestMoverDiesInThePause(t *testing.T) {
	tier.Full(t)
	movingTest(t, func(t *testing.T, m *moving) {
		m.runUntil("after PauseMove", 1)
		began := time.Now()
		m.store(m.places[0])
		if waited := time.Since(began); waited < time.Second || waited >= 5*time.Second {
			t.Errorf("the write took %v of virtual time", waited)
		}

		m.runUntil("write", 1)
		time.Sleep(5 * time.Second) // the leader measures the target
		files, _ := m.users.ListFile(m.ctx, client.ListFileRequest{User: "root", Dir: "/"})
		open, _ := m.users.ListAttachments(m.ctx, client.ListAttachmentsRequest{})
		quotas, _ := m.users.ListQuotas(m.ctx, client.ListQuotasRequest{})
		if files.TotalCount != 2 || len(open.Reservations) != 1 || len(quotas.Quotas) != 1 || *quotas.Quotas[0].Used != 7*chunk.BlockSize {
			t.Errorf("the target is visible: %+v, %+v, %+v", files, open, quotas)
		}
		m.move("fast")
		m.await("the owner to be charged once", func() bool {
			quotas, _ := m.users.ListQuotas(m.ctx, client.ListQuotasRequest{})
			return *quotas.Quotas[0].Used == 6*chunk.BlockSize
		})
		m.verify()
	})
}

func TestMoveWaitsForReaders(t *testing.T) {
	movingTest(t, func(t *testing.T, m *moving) {
		m.snapshot("/v", "s")
		reader, err := m.session.Attach(m.ctx, wire.Open{Path: "/v", Snapshot: "s"})
		m.must(err, "open the snapshot")
		time.AfterFunc(10*time.Second, func() { reader.Close(m.ctx) })
		m.at = func(point string) {
			if point == "PauseMove" && reader.Life().Err() == nil {
				t.Error("the writer was paused while the snapshot had a reader")
			}
		}
		m.move("fast")
		if !m.noted("reads /v@s") {
			t.Errorf("notes: %q", m.notes)
		}
	})
}

func TestSecondMoverFencesTheFirst(t *testing.T) {
	movingTest(t, func(t *testing.T, m *moving) {
		var second atomic.Bool
		stalled, resume, first := make(chan struct{}), make(chan struct{}), make(chan error)
		m.at = func(point string) {
			if point == "write" && !second.Swap(true) {
				close(stalled)
				<-resume
			}
		}
		go func() { first <- m.run(m.ctx, "fast") }()
		<-stalled
		m.move("fast")
		m.store(m.places...)
		close(resume)
		m.refused(<-first, client.NotExist)
		m.verify()
	})
}

// outrun makes the mover copy 1 MiB per delay, and overwrites 4 MiB at twice that rate until stop is
// called. stop returns for how long the writes have been throttled.
func (m *moving) outrun(delay time.Duration, obeys bool) (stop func() (slowed time.Duration)) {
	slot := make(chan struct{}, 1)
	m.at = func(point string) {
		if point == "write" {
			slot <- struct{}{}
			time.Sleep(delay)
			<-slot
		}
	}
	var stopped atomic.Bool
	var first, last time.Time
	var running sync.WaitGroup
	pace := func() {
		began := time.Now()
		for range 4 {
			m.disk.(nbd.Paced).Pace(m.ctx, 256<<10)
		}
		if time.Since(began) > 0 {
			first, last = cmp.Or(first, began), began
		}
	}
	repeat := func(do func(i int64)) {
		running.Go(func() {
			for i := int64(0); !stopped.Load(); i++ {
				do(i)
				time.Sleep(delay / 2)
			}
		})
	}
	data := slices.Repeat(block(1), 256)
	repeat(func(i int64) {
		if obeys {
			pace()
		}
		if err := m.disk.WriteAt(m.ctx, data, (100+i%4)<<20); err != nil {
			m.t.Error(err)
		}
	})
	if !obeys {
		repeat(func(int64) { pace() })
	}
	return func() time.Duration {
		stopped.Store(true)
		running.Wait()
		return last.Sub(first)
	}
}

func TestMoveSlowsAFastWriter(t *testing.T) {
	tier.Full(t)
	movingTest(t, func(t *testing.T, m *moving) {
		stop := m.outrun(time.Second, true)
		err := m.run(m.ctx, "fast")
		if slowed := stop(); err != nil || slowed == 0 || !m.noted("slowing") || m.info().Limit != nil {
			t.Errorf("the writer was slowed for %v: %v, %q", slowed, err, m.notes)
		}
	})
}

func TestMoveGivesUp(t *testing.T) {
	tier.Full(t)
	movingTest(t, func(t *testing.T, m *moving) {
		stop := m.outrun(3*time.Second, false)
		err := m.run(m.ctx, "fast")
		if slowed := stop(); !errors.Is(err, mover.ErrUnfinished) || slowed == 0 || slowed > time.Minute {
			t.Errorf("the writer was slowed for %v: %v, %q", slowed, err, m.notes)
		}
		m.move("fast")
	})
}

// The backup knows neither the move nor its pool, and the chunkservers have restarted since.
func TestAdoptionOfAnUnknownPool(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		m := startMoving(t, 1, scattered(1)...)
		m.store(m.places[:6]...)
		m.snapshot("/v", "one")
		m.store(m.places[3:]...)
		m.snapshot("/v", "two")
		m.unreserve()
		m.rollback("/v", "one", false)
		m.clone("/v", "two", "/clone")
		var old fsm.Content
		m.must(m.servers[m.leader()].server.node.Read(m.ctx, func(s *fsm.State) (err error) {
			old, err = s.ContentOf("ann", "/v", "one")
			return err
		}), "find the snapshot")
		backup := m.backup()

		m.flatten("/clone")
		m.flattened("/clone")
		ssd := m.addDisk("ssd")
		m.createPool("fast", "ssd", 1)
		m.move("fast")
		m.store(m.places[:2]...)
		m.await("the purge", m.idle)
		for i := range m.chunkservers {
			m.stop(&m.chunkservers[i])
		}
		m.restore(backup)
		for i := range ssd {
			m.startChunkserver(i)
		}
		m.awaitPool("default", "to resume", inPlace)

		if _, err := m.session.Attach(m.ctx, wire.Open{Path: "/v", Snapshot: "one"}); err == nil || !strings.Contains(err.Error(), "--adopt") {
			t.Errorf("attaching the old volume returned %v", err)
		}
		if _, err := m.servers[0].server.coordinator.Diff(m.ctx, old.Volume.Root, old.View, nil, 0, 64); !errors.Is(err, chunk.ErrDamaged) || strings.Contains(err.Error(), "damaged") {
			t.Errorf("reading the old volume returned %v", err)
		}
		m.refused(m.users.DiscardCopysets(m.ctx, client.DiscardCopysetsRequest{}), client.InvalidStatus)
		m.refused(m.users.AdoptMove(m.ctx, client.AdoptMoveRequest{File: "/v", Pool: "default"}), client.InvalidStatus)
		m.startChunkserver(ssd)
		m.createPool("fast", "ssd", 1)
		m.refused(m.users.AdoptMove(m.ctx, client.AdoptMoveRequest{File: "/v"}), client.NotExist)
		m.must(m.users.AdoptMove(m.ctx, client.AdoptMoveRequest{File: "/v", Pool: "fast"}), "adopt")
		m.verify()
		m.store(m.places[1:4]...)
		m.move("default")
		m.verify()
	})
}

// The tombstones of the old pool are gone with it.
func TestAdoptionAfterThePoolWasDeleted(t *testing.T) {
	tier.Full(t)
	movingTest(t, func(t *testing.T, m *moving) {
		m.move("fast")
		m.closeDisk()
		m.store(m.places[0]) // the disk knows the second of three IDs
		backup := m.backup()
		m.move("default")
		m.store(m.places...)
		m.await("the deletion of the pool", func() bool { return m.users.DeletePool(m.ctx, client.DeletePoolRequest{Name: "fast"}) == nil })
		time.Sleep(5 * time.Second) // the chunkservers drop its replicas
		m.restore(backup)
		m.awaitPool("default", "to resume", inPlace)
		m.must(m.users.AdoptMove(m.ctx, client.AdoptMoveRequest{File: "/v"}), "adopt")
		m.verify()
	})
}

// The twin of a deleted snapshot stays in the target, and a later branch sees its blocks.
func TestMoveOverDeletedTwin(t *testing.T) {
	movingTest(t, func(t *testing.T, m *moving) {
		m.snapshot("/v", "deleted")
		m.runUntil("DryRun", 1)
		m.unreserve()
		m.rollback("/v", "deleted", false)
		m.deleteSnapshot("/v", "deleted")
		m.discard("/v", m.places[0], chunk.BlockSize)
		m.detach("/v")
		m.move("fast")
		m.verify()
	})
}

func TestMoveGivesWay(t *testing.T) {
	movingTest(t, func(t *testing.T, m *moving) {
		var writes, most atomic.Int64
		m.at = func(point string) {
			switch {
			case point == "GetMoveRanges" && most.Load() == 0:
				for range 40 {
					m.store(m.places[0])
					time.Sleep(100 * time.Millisecond)
				}
			case point == "write":
				writes.Add(1)
				time.Sleep(time.Millisecond)
				most.CompareAndSwap(0, writes.Load())
			}
		}
		m.store(10<<20, 20<<20, 30<<20, 40<<20, 50<<20)
		m.move("fast")
		if most.Load() != 4 {
			t.Errorf("%d writes were in flight beside another client", most.Load())
		}
	})
}

// A striped volume of an exact size is moved, and then used like any other.
func TestLifeAfterAMove(t *testing.T) {
	virtual(t, func(t *testing.T) {
		const size = 70<<20 + 3*chunk.BlockSize
		m := startMoving(t, 1, 0, 60<<10, 64<<10, 200<<10, chunk.Size, 64<<20, size-chunk.BlockSize)
		m.createPool("fast", "", 1)
		m.must(m.deleteFile("/v"), "delete")
		m.must(m.users.CreateFile(m.ctx, client.CreateFileRequest{User: "ann", File: "/v", Bytes: size, StripeUnit: 64 << 10, StripeCount: 4}), "create")
		m.store(m.places[1:]...)
		m.snapshot("/v", "s")
		m.store(m.places[:4]...)
		m.move("fast")
		if m.info().FileLength != size || !m.noted("will have 1 instead of 3") {
			t.Errorf("moved: %+v, %q", m.info(), m.notes)
		}
		m.store(m.places[5])
		m.clone("/v", "s", "/clone")
		m.write("/clone", m.places[2])
		(&moveStory{moving: m}).rollBack("s", true)
		m.verify()
		m.flatten("/clone")
		m.flattened("/clone")

		m.move("default")
		names := slices.Sorted(maps.Keys(m.volumes["/v"].snapshots))
		m.rollback("/v", names[0], false) // the undo snapshot has the time as its name
		m.verify()
		m.deleteSnapshot("/v", "s")
		m.gone("/v", "s")
		m.delete("/v")
		m.purgeTrash()
		m.await("the purges", m.idle)
		m.compare()
	})
}

// fillableDisk has no free space while full is set.
type fillableDisk struct {
	vfs.FS
	full *atomic.Bool
}

func (d fillableDisk) Space() (vfs.Space, error) {
	space, err := d.FS.Space()
	if d.full.Load() {
		space.Free.Bytes = 0
	}
	return space, err
}

// addFillableDisk adds a drive of a class, and returns the switch that takes its free space.
func (m *moving) addFillableDisk(class string) *atomic.Bool {
	i, full := m.addDisk(class), new(atomic.Bool)
	m.stop(&m.chunkservers[i])
	c := &Chunkserver{Dir: m.chunkserverDir(i), Listen: m.first.Plus(i), Servers: m.addresses, Class: class, network: networkOf(m.t)}
	c.Store = storeOf(m.t, c.Dir)
	c.Store.FS = fillableDisk{c.Store.FS, full}
	m.must(c.open(), "open the chunkserver")
	m.chunkservers[i] = start(nil, c.serve)
	return full
}

// The pool fills up after the first check. The leader then stops the move, which resumes once there is space.
func TestMoveStopsForLackOfSpace(t *testing.T) {
	virtual(t, func(t *testing.T) {
		m := startMoving(t, 1, scattered(1)...)
		m.store(m.places[:6]...)
		full := m.addFillableDisk("ssd")
		m.createPool("fast", "ssd", 1)
		m.awaitPool("fast", "to report its space", func(p client.Pool) bool { return p.Free > 0 })
		m.at = func(point string) {
			if point == "SnapshotMove" {
				full.Store(true)
				m.awaitPool("fast", "to fill up", func(p client.Pool) bool { return p.Health == client.PoolFull })
			}
		}
		if err := m.run(m.ctx, "fast"); !errors.Is(err, mover.ErrUnfinished) || !strings.Contains(err.Error(), "the copy has stopped") {
			t.Fatalf("the move returned %v", err)
		}
		full.Store(false)
		m.awaitPool("fast", "to recover", inPlace)
		m.at = func(string) {}
		m.move("fast")
		m.verify()
	})
}

func TestMoveToAFaultyPool(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		m := startMoving(t, 1, scattered(1)...)
		m.store(m.places[:3]...)
		full, second := m.addFillableDisk("ssd"), m.addDisk("ssd")
		m.createPool("fast", "ssd", 2)
		m.awaitPool("fast", "to start", inPlace)

		// The pool loses a replica, and then fills up.
		ctx, kill := context.WithCancel(m.ctx)
		defer kill()
		m.stop(&m.chunkservers[second])
		m.at = func(point string) {
			switch {
			case point == "PauseMove":
				t.Errorf("the writer was paused; notes: %q", m.notes)
			case point != "DryRun":
			case m.noted("pool fast is full"):
				kill()
			case m.noted("pool fast is degraded"):
				full.Store(true)
			}
		}
		if err := m.run(ctx, "fast"); !errors.Is(err, context.Canceled) {
			t.Fatalf("the move returned %v", err)
		}
		m.store(m.places...)
		if err := m.run(m.ctx, "fast"); !errors.Is(err, nbd.ErrNoSpace) && !client.Refused(err, client.InvalidStatus) {
			t.Fatalf("the move to a full pool returned %v", err)
		}

		full.Store(false)
		m.startChunkserver(second)
		m.awaitPool("fast", "to recover", inPlace)
		m.at = func(string) {}
		m.move("fast")
		m.verify()
	})
}

// A snapshot during the pause fails an attempt to switch. After three, the mover gives up and can be resumed.
func TestMoveGivesUpAfterThreePauses(t *testing.T) {
	movingTest(t, func(t *testing.T, m *moving) {
		s, swaps := &moveStory{moving: m}, 0
		obstruct := func(point string) {
			if point != "SwapMove" {
				return
			}
			if swaps++; swaps <= 5 {
				s.snapshot("/v", s.newName())
			}
		}
		if err := s.supervise("fast", obstruct); !errors.Is(err, mover.ErrUnfinished) || swaps != 3 {
			t.Fatalf("after %d attempts, the move returned %v", swaps, err)
		}
		m.must(s.supervise("fast", obstruct), "resume the move, whose third attempt meets no obstacle")
		m.verify()
	})
}
