package disk

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/disktool"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/loopdevice"
)

// countingGateway is a fake gateway that counts the reads and the block status queries of its exports.
type countingGateway struct {
	exports
	old            bool // it does not know the option no-status, like version 0.9.0
	reads, queries atomic.Int64
}

func (g *countingGateway) Stat(ctx context.Context, name string) (nbd.Info, error) {
	info, err := g.exports.Stat(ctx, name)
	info.NoStatus = strings.HasSuffix(name, "//no-status")
	if info.NoStatus && g.old {
		return nbd.Info{}, nbd.ErrUnknownExport
	}
	return info, err
}

func (g *countingGateway) Open(ctx context.Context, name string) (nbd.Device, error) {
	info, err := g.Stat(ctx, name)
	return countingDevice{device{info: info}, g}, err
}

type countingDevice struct {
	device
	gateway *countingGateway
}

func (d countingDevice) Read(ctx context.Context, off, n int64) ([]byte, error) {
	d.gateway.reads.Add(1)
	return d.device.Read(ctx, off, n)
}

func (d countingDevice) Extents(_ context.Context, _, n int64, _ int) ([]nbd.Extent, error) {
	d.gateway.queries.Add(1)
	return []nbd.Extent{{Length: n}}, nil
}

// connectFuse connects a new Fuse disk to a gateway.
func connectFuse(t *testing.T, gateway string) Disk {
	t.Helper()
	m := new(Machine)

	r := &record{disk: Disk{Name: "fuse", ID: uuid.NewString(), Reservation: uuid.NewString(), Patience: time.Hour, Fuse: true, Gateway: gateway}}
	t.Cleanup(func() { fuse{}.disconnect(r.disk) })
	if err := m.connect(t.Context(), r); err != nil {
		t.Fatal(err)
	}
	return r.disk
}

func TestFuseReadsWithoutBlockStatus(t *testing.T) {
	needFuse(t)
	t.Parallel()
	const blocks = 50
	gateway := new(countingGateway)
	d := connectFuse(t, serve(t, gateway))

	if _, err := disktool.Run(t.Context(), nil, "dd", "if="+d.Device, "of=/dev/null", "iflag=direct", "bs=4096", fmt.Sprint("count=", blocks)); err != nil {
		t.Fatal(err)
	}
	if reads, queries := gateway.reads.Load(), gateway.queries.Load(); reads < blocks || queries > 0 {
		t.Errorf("%d blocks took %d reads and %d block status queries", blocks, reads, queries)
	}
}

func TestFuseRestoresTheReadAhead(t *testing.T) {
	needFuse(t)
	t.Parallel()
	d := connectFuse(t, serve(t, exports{-1}))
	check := func(when, want string) {
		t.Helper()
		text, err := os.ReadFile(filepath.Join(blockdevice.Sysfs, filepath.Base(d.Device), "queue/read_ahead_kb"))
		if got := strings.TrimSpace(string(text)); err != nil || got != want {
			t.Errorf("the read-ahead %s is %s KiB, %v, want %s", when, got, err, want)
		}
	}
	check("of the disk", "1024")

	held, err := os.Open(d.Device) // no other test gets the loop device while it is open
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()
	if err := (fuse{}).disconnect(d); err != nil {
		t.Fatal(err)
	}
	check("after the disconnect", "128")
}

func TestFuseLeavesNoSocket(t *testing.T) {
	needFuse(t)
	t.Parallel()
	d := connectFuse(t, serve(t, exports{-1}))
	server := mustRun(t, "pgrep", "-f", "^qemu-nbd .*"+d.Reservation)
	inode := mustRun(t, "stat", "-Lc", "%i", "/proc/"+server+"/fd/3")
	_, socket, _ := strings.Cut(mustRun(t, "grep", " "+inode+" /", "/proc/net/unix"), inode+" ")

	if _, err := os.Stat(filepath.Dir(socket)); err == nil {
		t.Errorf("the directory of %s is left", socket)
	}
}

// Not parallel: it replaces /dev in the mount namespace of the tests.
func TestFuseCreatesAMissingNode(t *testing.T) {
	needFuse(t)
	needOwnMounts(t)
	gateway, dev := serve(t, exports{-1}), t.TempDir()
	mountTmpfs(t, dev)
	mustRun(t, "cp", "-a", "/dev/null", "/dev/urandom", "/dev/fuse", "/dev/loop-control", dev)
	must(t, os.Mkdir(dev+"/shm", 0o755))
	must(t, unix.Mount("/dev/shm", dev+"/shm", "", unix.MS_BIND, "")) // TMPDIR may be there
	must(t, unix.Mount(dev, "/dev", "", unix.MS_BIND|unix.MS_REC, ""))
	t.Cleanup(func() { unix.Unmount("/dev", unix.MNT_DETACH) })

	_, err := connectFuse(t, gateway).Size()
	must(t, err)
}

func TestLoopDeviceOfAnotherUserStays(t *testing.T) {
	_, d, _ := loopDisk(t, "ext4")
	must(t, loopdevice.Detach(d.Device, func() bool { return false }))
	_, err := d.driver().find(d)
	must(t, err)
}
