package role

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/backup/transfer"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var flattenedClones = flag.Int("flattened-clones", 0, "let TestFlattenedClones use so many clones of an image of 1 GiB, and wait for the pool's next range")

const (
	// writesPerClone is the number of blocks that each clone writes.
	writesPerClone = 4
	// indexShare is about the inverse of the size of a volume's index, as a fraction of its data.
	indexShare = 800
	// cloneRecords is about the size of a clone's directories and its own index pages.
	cloneRecords = 128 << 10
	// meteredReserve is the reserve of the drives.
	meteredReserve = 32 * mib
	// minUsable is the smallest drive, without its reserve, that receives replicas for balance.
	minUsable = 128 * mib
	// stepLimit exceeds the time of any step with 1,000 clones.
	stepLimit = time.Hour
)

// A cloneFarm is a cluster with many flattened clones of one image. Its image has data in each of its 64 chunks.
type cloneFarm struct {
	*views
	clones   int
	image    uint64 // bytes
	distinct uint64 // bytes of the image and of the clones' writes
	usable   uint64 // bytes of a drive, without its reserve

	meter  driveMeter
	drives map[int]meteredDrive // those in service
}

// TestFlattenedClones takes a family of flattened clones through the jobs of an operator. No step may read, write or
// occupy more than a small multiple of the distinct data.
func TestFlattenedClones(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	f := startFarm(t)

	f.step("write the image", 0, 3, f.writeImage)
	f.step("clone, and write", 0, 0, f.createClones)
	f.step("flatten", 0, 0, f.flattenAll)
	f.step("delete the image", 0, 0, f.deleteImage)
	f.step("add a drive", 1, 1, func() { f.addDrive(f.usable); f.awaitBalance() })
	f.step("drain a drive", 1, 1, func() { f.remove(0) })
	f.step("replace a drive", 1, 1, f.replaceDrive)
	f.step("scrub a drive", 1, 0, f.scrubDrive)
	f.step("grow the pool", 2, 2, f.growPool)
	f.step("back up", 1, 0, f.backUp)
	f.fillPool()
	f.compare()
}

func startFarm(t *testing.T) *cloneFarm {
	f := &cloneFarm{clones: 20, image: 16 * mib, drives: make(map[int]meteredDrive)}
	if *flattenedClones > 0 {
		f.clones, f.image = *flattenedClones, gib
	}
	f.distinct = f.image + uint64(f.clones)*writesPerClone*chunk.BlockSize
	f.usable = max(minUsable, 2*(f.distinct+uint64(f.clones)*cloneRecords))

	servers := startServers(t, Server{}, nil)
	servers.stores, servers.hosts = make(map[int]store.Options), make(map[int]string)
	f.views = servers.views(t.Context())
	for i := range uint64(4 * writesPerClone) {
		f.places = append(f.places, i*4*chunk.Size+i*chunk.BlockSize)
	}
	for range 3 {
		f.addDrive(f.usable)
	}
	f.session = connectGateway(t, address.Controls(f.addresses), "gateway", nil)
	f.awaitPool("default", "to start", inPlace)

	t.Logf("%d clones of %d MiB, on drives of %d MiB; all sizes in MiB", f.clones, f.image/mib, f.usable/mib)
	t.Logf("| step | time | CPU | data read | data written | index read | index written | data stored | index stored |")
	return f
}

// addDrive adds a drive on a machine of its own.
func (f *cloneFarm) addDrive(usable uint64) {
	i := len(f.chunkservers)
	f.must(os.Mkdir(f.chunkserverDir(i), 0o700), "create a drive")
	f.drives[i] = meteredDrive{FS: vfs.Dir(f.chunkserverDir(i)), size: usable + meteredReserve, meter: &f.meter}

	options := store.Options{FS: f.drives[i], SegmentBytes: 4 * mib, CheckpointBytes: 16 * mib, ReserveBytes: meteredReserve, ScrubBytes: -1}
	if *flattenedClones == 0 {
		options.FreeEvery = fleetStore.FreeEvery
	}
	f.stores[i], f.hosts[i] = options, fmt.Sprint("m", i)
	f.addDisk("")
}

// A farmCost holds the counters of a farm.
type farmCost struct {
	at                                             time.Time
	cpu                                            time.Duration
	dataRead, dataWritten, indexRead, indexWritten int64
}

func (f *cloneFarm) cost() farmCost {
	var usage syscall.Rusage
	f.must(syscall.Getrusage(syscall.RUSAGE_SELF, &usage), "get the CPU time")
	data, index := &f.meter.data, &f.meter.index
	return farmCost{time.Now(), time.Duration(usage.Utime.Nano() + usage.Stime.Nano()), data.read.Load(), data.written.Load(), index.read.Load(), index.written.Load()}
}

// report logs the cost since before, and returns the bytes of data that the drives have read and written.
func (f *cloneFarm) report(step string, before farmCost) (read, written int64) {
	var data, index uint64
	for _, d := range f.drives {
		data, index = data+d.allocated("slots"), index+d.allocated("index", "index.db")
	}

	now := f.cost()
	read, written = now.dataRead-before.dataRead, now.dataWritten-before.dataWritten
	f.t.Logf("| %s | %.1f s | %.1f s | %d | %d | %d | %d | %d | %d |", step, now.at.Sub(before.at).Seconds(), (now.cpu - before.cpu).Seconds(),
		read/mib, written/mib, (now.indexRead-before.indexRead)/mib, (now.indexWritten-before.indexWritten)/mib, data/mib, index/mib)
	return read, written
}

// step runs a step, which may read and write so many times the distinct data.
func (f *cloneFarm) step(name string, reads, writes int64, do func()) {
	f.t.Helper()
	before := f.cost()
	do()
	read, written := f.report(name, before)

	// Hashing gives some copysets more chunks than others, and the clones' own blocks may be written back later.
	limit := func(times int64) int64 { return times*int64(f.distinct)*3/2 + 4*int64(f.distinct-f.image) + mib }
	if read > limit(reads) || written > limit(writes) {
		f.t.Errorf("to %s, the drives have read %d MiB and written %d MiB, for %d MiB of distinct data", name, read/mib, written/mib, f.distinct/mib)
	}
	f.checkSpace(name)
	f.checkIndex(name)
}

// checkIndex checks that the clones share their index pages. A drive may have several copies of the image's pages, as
// each of its starts makes one, and holes between them.
func (f *cloneFarm) checkIndex(when string) {
	f.t.Helper()
	imagePages := max(f.image/indexShare, gib/chunk.Size*chunk.BlockSize)
	limit := 6*imagePages + 2*uint64(f.clones)*writesPerClone*chunk.BlockSize
	for i, d := range f.drives {
		if pages := d.allocated("index"); pages > limit {
			f.t.Errorf("at the step %q, the index pages of drive %d take %d bytes, want at most %d", when, i+1, pages, limit)
		}
	}
}

// checkSpace checks that no figure counts shared blocks more than once.
func (f *cloneFarm) checkSpace(when string) {
	f.t.Helper()
	for _, c := range f.listDrives().Chunkservers {
		if c.Used > f.distinct || c.Churning > 0 {
			f.t.Fatalf("at the step %q, drive %d uses %d of %d distinct bytes, and %d of its replicas churn", when, c.ID, c.Used, f.distinct, c.Churning)
		}
	}

	if used := f.poolUsed(); used > f.distinct {
		f.t.Fatalf("at the step %q, the pool uses %d of %d distinct bytes", when, used, f.distinct)
	}
}

func (f *cloneFarm) listDrives() client.ChunkserversReply {
	reply, err := f.users.ListChunkservers(f.ctx, client.ListChunkserversRequest{})
	f.must(err, "list the drives")
	return reply
}

func (f *cloneFarm) poolUsed() uint64 {
	reply, err := f.users.ListPools(f.ctx, client.ListPoolsRequest{})
	f.must(err, "list the pools")
	return reply.Pools[0].Used
}

func (f *cloneFarm) listCopysets() []client.Copyset {
	reply, err := f.users.ListCopysets(f.ctx, client.ListCopysetsRequest{})
	f.must(err, "list the copysets")
	return reply.Copysets
}

func (f *cloneFarm) awaitLong(what string, so func() bool) {
	f.t.Helper()
	polltest.AwaitWithin(f.t, stepLimit, what, so)
}

// awaitBalance waits until each copyset has three replicas in sync, each drive has some, and none has moved for a second.
func (f *cloneFarm) awaitBalance() {
	var last []client.Copyset
	changed := time.Now()
	moving := func(c client.Copyset) bool {
		return len(c.Members) != 3 || slices.ContainsFunc(c.Members, func(m client.CopysetMember) bool { return m.State != client.MemberInSync })
	}
	unused := func(c client.Chunkserver) bool { return c.Copysets == 0 }

	f.awaitLong("the replicas to rest", func() bool {
		now := f.listCopysets()
		if !slices.EqualFunc(now, last, func(a, b client.Copyset) bool { return a.Epoch == b.Epoch }) {
			last, changed = now, time.Now()
		}
		return time.Since(changed) > time.Second && !slices.ContainsFunc(now, moving) && !slices.ContainsFunc(f.listDrives().Chunkservers, unused)
	})
}

func (f *cloneFarm) writeImage() {
	const chunks = gib / chunk.Size
	f.create("/image", 1)
	for i := range uint64(chunks) {
		for off := i * chunk.Size; off < i*chunk.Size+f.image/chunks; off += chunk.PartSize {
			f.stamp++
			f.must(f.attach("/image").writer.WriteAt(f.ctx, stamped(f.stamp, chunk.PartBlocks), off), "write the image")
			if at := slices.IndexFunc(f.places, func(at uint64) bool { return off <= at && at < off+chunk.PartSize }); at >= 0 {
				f.volumes["/image"].head[f.places[at]] = f.stamp
			}
		}
	}
	f.detach("/image")
	f.snapshot("/image", "v1")
}

func (f *cloneFarm) createClones() {
	for i := range f.clones {
		f.clone("/image", "v1", path(i))
		f.write(path(i), f.places[i%4*writesPerClone:][:writesPerClone]...)
		f.detach(path(i))
	}
}

func (f *cloneFarm) flattenAll() {
	for i := range f.clones {
		f.flatten(path(i))
	}
	f.awaitLong("the flattens", func() bool {
		f.checkSpace("flatten")
		return f.idle()
	})
}

// deleteImage ends with the purge. The drives then still count the owners of the blocks again, in the background.
func (f *cloneFarm) deleteImage() {
	f.deleteSnapshot("/image", "v1")
	f.gone("/image", "v1")
	f.delete("/image")
	f.purgeTrash()

	least := f.distinct - writesPerClone*chunk.BlockSize // a single clone has replaced those
	f.awaitLong("the clones to be measured", func() bool {
		used := f.poolUsed()
		return f.idle() && least <= used && used <= f.distinct
	})
}

// remove drains a drive, and removes it.
func (f *cloneFarm) remove(i int) {
	id := uint64(i + 1)
	f.must(f.users.DrainChunkserver(f.ctx, client.DrainChunkserverRequest{ID: id}), "drain drive %d", id)
	f.awaitLong("the drain", func() bool {
		return slices.ContainsFunc(f.listDrives().Chunkservers, func(c client.Chunkserver) bool { return c.ID == id && c.Copysets == 0 })
	})

	f.stop(&f.chunkservers[i])
	f.await("the removal", func() bool { return f.users.RemoveChunkserver(f.ctx, client.RemoveChunkserverRequest{ID: id}) == nil })
	delete(f.drives, i)
	f.awaitBalance()
}

// replaceDrive rebuilds all replicas of a dead drive on a new one.
func (f *cloneFarm) replaceDrive() {
	f.stop(&f.chunkservers[1])
	f.addDrive(f.usable)
	f.remove(1)
}

func (f *cloneFarm) scrubDrive() {
	const drive = 2
	f.stop(&f.chunkservers[drive])
	options := f.stores[drive]
	options.ScrubBytes = 1 << 40
	s, err := store.Open(f.chunkserverDir(drive), options)
	f.must(err, "open the drive")

	f.awaitLong("the scrub", func() bool { return s.Scrub().Blocks > 0 && s.Scrub().Next.Volume == 0 })
	if scrub := s.Scrub(); scrub.Blocks*chunk.BlockSize < f.image || scrub.Damaged > 0 {
		f.t.Errorf("the scrub has ended as %+v", scrub)
	}
	f.must(s.Close(), "close the drive")
	f.startChunkserver(drive)
	f.awaitBalance()
}

// growPool adds so many smaller drives that the pool needs another range.
func (f *cloneFarm) growPool() {
	ranged := len(f.listCopysets())
	for range 4 {
		f.addDrive(max(minUsable, f.usable/2))
	}
	if *flattenedClones > 0 {
		f.awaitLong("the next range", func() bool { return len(f.listCopysets()) > ranged })
	}
	f.awaitBalance()
}

func (f *cloneFarm) backUp() {
	log := slog.New(slog.DiscardHandler)
	at, err := place.Open(f.t.TempDir(), os.Getenv)
	f.must(err, "open the repository's directory")
	f.must(backup.Init(f.ctx, at, nil), "create the repository")
	to, err := backup.Open(f.ctx, at, nil, patience, log)
	f.must(err, "open the repository")

	cluster := transfer.Cluster{
		API: f.users, User: "ann", Gateway: f.serveNBD(), Patience: patience, Log: log,
		Frozen: func(_ context.Context, _ string, take func() error) error { return take() },
	}
	results, err := cluster.BackupAll(f.ctx, "/", to, new(backup.Work))
	f.must(err, "back up")
	if got, want := transfer.Summary(results), fmt.Sprint(f.clones, " backed up"); got != want {
		f.t.Errorf("the result is %q, want %q", got, want)
	}
}

// fillPool writes to a new volume until the pool is full. That must take most of the space that the pool has shown as free.
func (f *cloneFarm) fillPool() {
	before := f.cost()
	pools, err := f.users.ListPools(f.ctx, client.ListPoolsRequest{})
	f.must(err, "list the pools")
	f.create("/filler", 64)

	var written uint64
	for ; !errors.Is(err, chunk.ErrNoSpace); written += chunk.PartSize {
		f.must(err, "fill the pool")
		const chunks = 64 * gib / chunk.Size // all copysets fill at the same pace
		part := written / chunk.PartSize
		err = f.attach("/filler").writer.WriteAt(f.ctx, stamped(1, chunk.PartBlocks), part%chunks*chunk.Size+part/chunks*chunk.PartSize)
	}
	f.detach("/filler")
	delete(f.volumes, "/filler")
	f.report("fill the pool", before)

	free := pools.Pools[0].Free
	f.t.Logf("%d MiB were free, and %d MiB have fitted", free/mib, written/mib)
	if written < free/2 {
		f.t.Error("the pool is full too early")
	}
}

// A move copies the blocks that a flattened clone shares, and says so first.
func TestMoveOfFlattenedCloneStatesItsSpace(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		const clones = 20
		m := startMoving(t, 1)
		m.createPool("fast", "", 1)
		m.delete("/v")
		m.create("/image", 1)
		m.must(m.attach("/image").writer.WriteAt(m.ctx, stamped(1, mib/chunk.BlockSize), 0), "write the image")
		m.detach("/image")
		m.snapshot("/image", "v1")
		for i := range clones {
			m.clone("/image", "v1", path(i))
			m.flatten(path(i))
			m.flattened(path(i))
		}

		for i := range clones {
			m.await("the measurement", func() bool { space := m.file(path(i)).Space; return space != nil && space.Shared == mib })
			m.must(m.users.Rename(m.ctx, client.RenameRequest{User: "ann", File: path(i), Destination: "/v"}), "rename")
			m.move("fast")
			m.must(m.users.Rename(m.ctx, client.RenameRequest{User: "ann", File: "/v", Destination: path(i)}), "rename")
		}
		if n := m.countNotes("so it needs 1.0 MiB per replica in pool fast"); n != clones {
			t.Errorf("%d moves have stated their space: %q", n, m.notes)
		}
		m.awaitPool("fast", "to have what was stated", func(p client.Pool) bool { return p.Used == clones*mib })
		m.await("the purge of the old replicas", m.idle)
	})
}
