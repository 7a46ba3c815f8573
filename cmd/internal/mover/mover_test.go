package mover_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os/exec"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/cmd/internal/backup/transfer"
	"github.com/localsnap/localsnap/cmd/internal/mover"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// The tests in this file use real sockets. Package role has the model test and the scenarios in virtual time.

var benchMiB = flag.Int64("mib", 512, "data in the volume of BenchmarkMove")

// site is a cluster with a second pool.
type site struct {
	*transfer.Cluster
	t   testing.TB
	ctx context.Context
	// writes counts the writes during moves. Each block holds its number, so that no write repeats earlier data.
	writes uint64
}

func newSite(t testing.TB) *site {
	port, err := launch.FreePorts()
	if err != nil {
		t.Fatal(err)
	}
	d := &role.Dev{Dir: t.TempDir(), APIPort: port, NBDPort: port + 40, Version: "test"}
	if _, measured := t.(*testing.B); !measured {
		d.Store.SegmentBytes, d.Store.ReserveBytes = 4<<20, 1 // the defaults preallocate 128 MiB per chunkserver
	}
	launch.Ready(t, &d.Ready, d.Run)
	api, gateway := client.New(fmt.Sprint("127.0.0.1:", d.APIPort)), fmt.Sprint("127.0.0.1:", d.NBDPort)
	s := &site{t: t, ctx: t.Context(), Cluster: &transfer.Cluster{
		API: api, User: "root", Gateway: nbd.Client{Address: gateway}, Patience: 2 * time.Minute, Log: slog.New(slog.DiscardHandler),
		Frozen: func(_ context.Context, _ string, take func() error) error { return take() },
	}}
	polltest.Await(t, "the pool", func() bool { return api.CreatePool(s.ctx, client.CreatePoolRequest{Name: "fast"}) == nil })
	return s
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) open(export string) *nbd.Remote {
	d, err := s.Gateway.Open(s.ctx, export)
	s.must(err)
	s.t.Cleanup(func() { d.Close(true) })
	return d
}

// create creates /v with random data, and returns its open disk.
func (s *site) create(mib int64) *nbd.Remote {
	s.must(s.API.CreateFile(s.ctx, client.CreateFileRequest{User: "ann", File: "/v", Size: 16}))
	r, err := s.API.CreateReservation(s.ctx, client.CreateReservationRequest{User: "ann", File: "/v", Machine: "m", Device: "d"})
	s.must(err)
	disk, data, random := s.open(r.Export()), make([]byte, 1<<20), rand.NewChaCha8([32]byte{})
	for i := range mib {
		random.Read(data)
		s.must(disk.WriteAt(s.ctx, data, i<<20))
	}
	return disk
}

func (s *site) mover() *mover.Mover {
	return &mover.Mover{
		API: s.API, Patience: s.Patience, Note: func(text string) { s.t.Log(text) },
		Open: func(ctx context.Context, export string) (nbd.Device, error) { return s.Gateway.Open(ctx, export) },
	}
}

// moveUnderWriter moves /v while random blocks of its first bytes are overwritten, and checks them afterward.
// It returns the longest write.
func (s *site) moveUnderWriter(disk *nbd.Remote, first int64, pool string) (result mover.Result, longest time.Duration) {
	var stop atomic.Bool
	var writing sync.WaitGroup
	var failure error
	written := make(map[int64]uint64)
	random := rand.New(rand.NewPCG(1, 2)) // own seed: benchmarks compare runs
	write := func() {
		at, began := random.Int64N(first/4096)*4096, time.Now()
		s.writes++
		written[at] = s.writes
		failure = disk.WriteAt(s.ctx, numberedBlock(s.writes), at)
		longest = max(longest, time.Since(began))
	}
	write() // the volume changes even if the move ends before the writer starts
	writing.Go(func() {
		for failure == nil && !stop.Load() {
			write()
		}
	})
	result, err := s.mover().Run(s.ctx, "/v", pool)
	stop.Store(true)
	writing.Wait()
	s.must(errors.Join(err, failure))
	for at, number := range written {
		if got, err := disk.Read(s.ctx, at, 4096); err != nil || !bytes.Equal(got, numberedBlock(number)) {
			s.t.Fatalf("the last write at %d is lost: %v", at, err)
		}
	}
	return result, longest
}

func numberedBlock(number uint64) []byte {
	return bytes.Repeat(binary.BigEndian.AppendUint64(nil, number), 4096/8)
}

func TestBackupsContinueAfterAMove(t *testing.T) {
	tier.Full(t)
	const size, changed = 16 << 20, 256 << 10
	a, standby, place := newSite(t), newSite(t), new(placetest.Memory)
	a.must(backup.Init(a.ctx, place, nil))
	repository, err := backup.Open(a.ctx, place, nil, time.Minute, a.Log)
	a.must(err)
	disk := a.create(size >> 20)
	for i, pool := range []string{"", "fast", "default"} {
		if pool != "" {
			a.moveUnderWriter(disk, changed, pool)
		}
		var read, applied backup.Work
		_, err := a.BackupAll(a.ctx, "/", repository, &read)
		a.must(err)
		_, err = standby.RestoreAll(a.ctx, repository, transfer.RestoreAllOptions{Follow: true}, &applied)
		a.must(err)
		for what, w := range map[string]*backup.Work{"backup": &read, "update": &applied} {
			if _, done, _ := w.Progress(); done == 0 || i > 0 && done > size/4 {
				t.Errorf("%s %d has processed %d bytes", what, i, done)
			}
		}
	}
	want, err := disk.Read(a.ctx, 0, size)
	a.must(err)
	if got, err := standby.open("/v").Read(a.ctx, 0, size); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the standby volume differs: %v", err)
	}
}

// BenchmarkMove compares the copy of an idle volume with nbdcopy's, into the same pool. It then moves
// the volume back under a writer, and reports the pause.
func BenchmarkMove(b *testing.B) {
	testneed.Programs(b, "nbdcopy")
	s := newSite(b)
	disk := s.create(*benchMiB)
	_, err := s.API.CreateSnapshot(s.ctx, client.CreateSnapshotRequest{User: "ann", File: "/v", Name: "s"})
	s.must(err)
	s.must(s.API.CreateFile(s.ctx, client.CreateFileRequest{User: "ann", File: "/plain", Size: 16, PoolSet: "fast"}))
	time.Sleep(4 * time.Second) // the cluster becomes idle
	rate := func(began time.Time) float64 { return float64(*benchMiB) / time.Since(began).Seconds() }

	began, uri := time.Now(), fmt.Sprintf("nbd://%s/", s.Gateway.Address)
	s.must(exec.CommandContext(s.ctx, "nbdcopy", "--destination-is-zero", uri+"/v@s", uri+"/plain").Run())
	plain := rate(began)
	time.Sleep(4 * time.Second)

	m, moved := s.mover(), make(chan error, 1)
	began = time.Now()
	go func() {
		_, err := m.Run(s.ctx, "/v", "fast")
		moved <- err
	}()
	for done(m) < uint64(*benchMiB)<<20 && len(moved) == 0 {
		time.Sleep(5 * time.Millisecond)
	}
	copied := rate(began)
	s.must(<-moved)
	b.ReportMetric(rate(began), "move-MiB/s")
	b.ReportMetric(plain, "nbdcopy-MiB/s")
	b.ReportMetric(copied, "copy-MiB/s")
	b.ReportMetric(copied/plain, "copy/nbdcopy")

	result, longest := s.moveUnderWriter(disk, *benchMiB<<20, "default")
	b.ReportMetric(float64(result.Pause.Milliseconds()), "pause-ms")
	b.ReportMetric(float64(longest.Milliseconds()), "longest-write-ms")
}

// done returns the bytes that m has copied and compared.
func done(m *mover.Mover) uint64 {
	_, bytes := m.Progress()
	return bytes
}
