package role

import (
	"context"
	"fmt"
	"math"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/gateway"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/fsm"
)

// BenchmarkGrowth measures costs at one size and at ten times that size. A linear cost may
// grow twelvefold, and a constant one may double. To run one row: -bench 'Growth/idle'.
func BenchmarkGrowth(b *testing.B) {
	const withTheWork, notAtAll = 12, 2
	for _, c := range []struct {
		name  string
		n     int
		limit float64
		cost  func(b *testing.B, n int) float64 // in seconds, cores, or files
	}{
		{"delete the snapshots of 1000 volumes", 100, withTheWork, deletions},
		{"files after 300 snapshots of which 3 are kept", 30, notAtAll, rotations},
		{"snapshot a volume of 10 TiB", 1024, notAtAll, viewChange((*growth).snapshot)},
		{"clone a volume of 10 TiB", 1024, notAtAll, viewChange((*growth).cloneFirst)},
		{"roll back a volume of 10 TiB", 1024, notAtAll, viewChange((*growth).rollBackToFirst)},
		{"flatten 5000 nearly empty chunks", 500, withTheWork, flattening},
		{"map 20 TiB with a block per GiB", 2048, withTheWork, mapping},
		{"have 2000 volumes open over NBD", 200, withTheWork, connections},
		{"list 2000 exports", 200, withTheWork, listing},
		{"delete a volume when 2000 are in the recycle bin", 200, notAtAll, recycling},
		{"CPU of an idle chunkserver among 80", 8, notAtAll, idleness},
	} {
		b.Run(c.name, func(b *testing.B) {
			for range b.N {
				once := c.cost(b, c.n)
				tenfold := c.cost(b, 10*c.n)
				b.Logf("%d: %.3g, %d: %.3g", c.n, once, 10*c.n, tenfold)
				b.ReportMetric(tenfold/once, "x-of-a-tenth-of-the-size")
				b.ReportMetric(c.limit, "limit")
			}
		})
	}
}

const (
	gib     = 1 << 30
	largest = 20480 * gib // of a volume, as clusters begin
)

// growth is a cluster that is measured.
type growth struct {
	*fleet
	b   *testing.B
	ctx context.Context
}

func newGrowth(b *testing.B) *growth {
	return &growth{startFleet(b, nil), b, b.Context()}
}

func (g *growth) must(err error) {
	g.b.Helper()
	if err != nil {
		g.b.Fatal(err)
	}
}

// each does something n times, some of them at once, and returns how long all took.
func (g *growth) each(n int, do func(i int) error) float64 {
	g.b.Helper()
	began := time.Now()
	var group errgroup.Group
	group.SetLimit(16)
	for i := range n {
		group.Go(func() error { return do(i) })
	}
	g.must(group.Wait())
	return time.Since(began).Seconds()
}

// create makes a volume of the largest size, and writes a block to each of some chunks.
func (g *growth) create(path string, chunks ...int) error {
	if err := g.users.CreateFile(g.ctx, client.CreateFileRequest{User: "ann", File: path, Size: largest / gib}); err != nil {
		return err
	}
	v, err := g.session.Attach(g.ctx, wire.Open{Path: path})
	if err != nil {
		return err
	}
	var writes errgroup.Group
	writes.SetLimit(16)
	for _, i := range chunks {
		writes.Go(func() error { return v.WriteAt(g.ctx, block(uint64(i)+1), uint64(i)*chunk.Size) })
	}
	if err := writes.Wait(); err != nil {
		return err
	}
	return v.Close(g.ctx)
}

// createEmpty makes n volumes without data, which path names.
func (g *growth) createEmpty(n int) {
	g.b.Helper()
	g.each(n, func(i int) error {
		return g.users.CreateFile(g.ctx, client.CreateFileRequest{User: "ann", File: path(i), Size: 1})
	})
}

func path(i int) string { return fmt.Sprint("/v", i) }

func (g *growth) snapshot(path, name string) error {
	_, err := g.users.CreateSnapshot(g.ctx, client.CreateSnapshotRequest{User: "ann", File: path, Name: name})
	return err
}

func deletions(b *testing.B, n int) float64 {
	g := newGrowth(b)
	g.each(n, func(i int) error {
		if err := g.create(path(i), 0); err != nil {
			return err
		}
		return g.snapshot(path(i), "s")
	})
	began := time.Now()
	g.each(n, func(i int) error {
		return g.users.DeleteSnapshot(g.ctx, client.DeleteSnapshotRequest{User: "ann", File: path(i), Name: "s"})
	})
	g.await("the snapshots to go", g.idle)
	return time.Since(began).Seconds()
}

func rotations(b *testing.B, n int) float64 {
	g := newGrowth(b)
	const kept = 3
	name := func(i int) string { return fmt.Sprint("s", i) }
	g.must(g.create("/v", 0))
	v, err := g.session.Attach(g.ctx, wire.Open{Path: "/v"})
	g.must(err)
	for i := range n {
		g.must(v.WriteAt(g.ctx, block(uint64(i)), uint64(i%1000)*chunk.BlockSize))
		g.must(g.snapshot("/v", name(i)))
		if i >= kept {
			g.must(g.users.DeleteSnapshot(g.ctx, client.DeleteSnapshotRequest{User: "ann", File: "/v", Name: name(i - kept)}))
		}
	}
	g.await("the snapshots to go", g.idle)
	g.must(v.Close(g.ctx))
	return float64(len(g.files()))
}

// viewChange returns the shortest time of a request on a volume of n GiB that has the snapshot "first".
// Each request gets an unused name.
func viewChange(request func(g *growth, path, name string) error) func(*testing.B, int) float64 {
	return func(b *testing.B, n int) float64 {
		g := newGrowth(b)
		g.must(g.users.CreateFile(g.ctx, client.CreateFileRequest{User: "ann", File: "/v", Size: uint64(n)}))
		v, err := g.session.Attach(g.ctx, wire.Open{Path: "/v"})
		g.must(err)
		for _, at := range scattered(uint64(n)) {
			g.must(v.WriteAt(g.ctx, block(at+1), at))
		}
		g.must(v.Close(g.ctx))
		g.must(g.snapshot("/v", "first"))
		least := math.Inf(1)
		for i := range 20 {
			began := time.Now()
			g.must(request(g, "/v", fmt.Sprint("s", i)))
			least = min(least, time.Since(began).Seconds())
		}
		return least
	}
}

func (g *growth) cloneFirst(path, name string) error {
	_, err := g.users.Clone(g.ctx, client.CloneRequest{User: "ann", File: path, Name: "first", Destination: "/" + name})
	return err
}

func (g *growth) rollBackToFirst(path, _ string) error {
	_, err := g.users.Recover(g.ctx, client.RecoverRequest{User: "ann", File: path, Name: "first"})
	return err
}

func flattening(b *testing.B, n int) float64 {
	g := newGrowth(b)
	chunks := make([]int, n)
	for i := range chunks {
		chunks[i] = i
	}
	g.must(g.create("/v", chunks...))
	g.must(g.snapshot("/v", "s"))
	_, err := g.users.Clone(g.ctx, client.CloneRequest{User: "ann", File: "/v", Name: "s", Destination: "/c"})
	g.must(err)
	began := time.Now()
	g.must(g.users.Flatten(g.ctx, client.FlattenRequest{User: "ann", File: "/c"}))
	g.await("the clone to be flattened", g.idle)
	return time.Since(began).Seconds()
}

// mapping has an NBD client ask where a sparse volume has data, as nbdinfo --map does.
func mapping(b *testing.B, n int) float64 {
	const (
		apart = gib / chunk.Size
		most  = 4*gib - chunk.BlockSize // that can be asked about at once
	)
	g := newGrowth(b)
	chunks := make([]int, n)
	for i := range chunks {
		chunks[i] = i * apart
	}
	g.must(g.create("/v", chunks...))
	clients, least := g.serveNBD(), math.Inf(1)
	for range 3 { // a moment of the machine's counts for much in so short a time
		r, err := clients.Open(g.ctx, "/v")
		g.must(err)
		began, found := time.Now(), 0
		for off, size := int64(0), int64(n)*gib; off < size; {
			extents, err := r.Extents(g.ctx, off, min(size-off, most), nbd.MaxExtents)
			g.must(err)
			for _, e := range extents {
				off += e.Length
				if !e.Hole {
					found++
				}
			}
		}
		least = min(least, time.Since(began).Seconds())
		if found != n {
			b.Errorf("%d runs of data were found, of %d", found, n)
		}
		g.must(r.Close(true))
	}
	return least
}

func connections(b *testing.B, n int) float64 {
	g := newGrowth(b)
	g.createEmpty(n)
	clients, open := g.serveNBD(), make([]*nbd.Remote, n)
	took := g.each(n, func(i int) (err error) {
		open[i], err = clients.Open(g.ctx, path(i))
		return err
	})
	g.each(n, func(i int) error { return open[i].Close(true) })
	return took
}

// listing measures the server side of nbdinfo --list: the names and the details of each
// export. It uses several clients, because each reply waits for disk I/O.
func listing(b *testing.B, n int) float64 {
	g := newGrowth(b)
	g.createEmpty(n)
	volumes, root := gateway.New(g.session, 0), gateway.Client{User: fsm.Root}
	began := time.Now()
	names, err := volumes.List(g.ctx, root)
	g.must(err)
	if len(names) != n {
		b.Errorf("%d exports are listed, of %d", len(names), n)
	}
	g.each(len(names), func(i int) error {
		_, err := volumes.Stat(g.ctx, root, names[i])
		return err
	})
	return time.Since(began).Seconds()
}

// recycling deletes volumes like localsnap volume delete, which also looks up their paths in
// the recycle bin.
func recycling(b *testing.B, n int) float64 {
	const more = 100
	g := newGrowth(b)
	g.createEmpty(n + more)
	remove := func(i int) error {
		return g.users.DeleteFile(g.ctx, client.DeleteFileRequest{User: "ann", File: path(i)})
	}
	g.each(n, func(i int) error { return remove(more + i) })
	return g.each(more, func(i int) error {
		found, err := g.users.ListFile(g.ctx, client.ListFileRequest{User: "ann", File: path(i)})
		if err != nil {
			return err
		}
		if err := remove(i); err != nil {
			return err
		}
		number, _, _ := strings.Cut(found.FileInfos[0].ID, "-")
		kept := fmt.Sprintf("%s%s-%s", fsm.RecycleBin, path(i), number)
		_, err = g.users.ListFile(g.ctx, client.ListFileRequest{User: "ann", File: kept})
		return err
	})
}

// idleness returns which part of a core each of n chunkservers takes while nothing happens.
func idleness(b *testing.B, n int) float64 {
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		b.Fatal(err)
	}
	if needed := 3 * n * n; files.Cur < uint64(needed) { // each has a connection to each other, with two ends here
		b.Skipf("%d chunkservers in one process need %d file descriptors", n, needed)
	}
	g := &growth{startServers(b, Server{Gather: 5 * time.Second}, nil), b, b.Context()}
	before := g.burnt()
	small := fleetStore
	small.SegmentBytes = 1 << 20
	opened := make([]*Chunkserver, n)
	g.each(n, func(i int) error {
		opened[i] = &Chunkserver{
			Dir: g.chunkserverDir(i), Listen: address.HostPort{Host: fmt.Sprint("127.0.1.", i+1), Port: g.first.Port},
			Servers: g.addresses, Host: "this machine", Store: small, // on one machine, the copysets wait for all of them
		}
		return opened[i].open()
	})
	for _, c := range opened {
		g.chunkservers = append(g.chunkservers, start(nil, c.serve))
	}
	g.await("copysets", func() bool { return len(g.copysets()) > 0 })
	taken := max(0, g.burnt()-before) / float64(n)
	g.each(n, func(i int) error { // at once, as each waits for disks
		g.stop(&g.chunkservers[i])
		return nil
	})
	return taken
}

// burnt returns the number of cores that this process uses in a typical second. That ignores
// startup peaks and seconds in which it was starved of CPU.
func (g *growth) burnt() float64 {
	spent := func() time.Duration {
		var u syscall.Rusage
		g.must(syscall.Getrusage(syscall.RUSAGE_SELF, &u))
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	taken := make([]float64, 5)
	for i := range taken {
		before, began := spent(), time.Now()
		time.Sleep(2 * time.Second)
		taken[i] = float64(spent()-before) / float64(time.Since(began))
	}
	slices.Sort(taken)
	return taken[len(taken)/2]
}

// serveNBD serves the volumes to NBD clients until the benchmark ends.
func (f *fleet) serveNBD() nbd.Client {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		f.t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	s := nbd.Server{ExportsOf: gateway.New(f.session, 0).ExportsOf}
	go func() { ended <- s.Serve(ctx, l) }()
	f.t.Cleanup(func() {
		stop()
		if err := <-ended; err != nil {
			f.t.Error(err)
		}
	})
	return nbd.Client{Address: l.Addr().String()}
}
