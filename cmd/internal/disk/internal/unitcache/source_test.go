package unitcache

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/localdir"
)

func TestMain(m *testing.M) {
	buffer.Spoil(true)
	m.Run()
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A volume is a Source of any size behind a simulated link.
type volume struct {
	versions  map[int64]int // by unit; a negative version is all zeros
	roundTrip time.Duration
	rate      float64 // in bits per second; 0 is unlimited
	isOld     bool    // never reports same

	mu        sync.Mutex
	fault     func(ctx context.Context, index int64) error // of a fetch
	busyUntil time.Time
	traffic   traffic
}

type traffic struct{ fetches, transfers, inFlight, peak, readBytes int }

// bytesAt returns content in which each sector begins with its own offset and its unit's version.
func (v *volume) bytesAt(off, n int64) []byte {
	data := buffer.Take(int(n))
	clear(data)
	for sector := off / 512 * 512; sector < off+n; sector += 512 {
		if version := v.versions[sector/unitSize]; version >= 0 {
			var stamp [8]byte
			binary.LittleEndian.PutUint64(stamp[:], ^uint64(sector+int64(version)))
			copy(data[max(sector-off, 0):], stamp[min(max(off-sector, 0), 8):])
		}
	}
	return data
}

func (v *volume) locked(change func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	change()
}

// takeTraffic returns the traffic since its last call.
func (v *volume) takeTraffic() (t traffic) {
	v.locked(func() { t, v.traffic = v.traffic, traffic{inFlight: v.traffic.inFlight} })
	return t
}

// transmit waits for a reply of n bytes, which queues behind the earlier ones.
func (v *volume) transmit(n int64) {
	delay := v.roundTrip
	if v.rate > 0 {
		v.locked(func() {
			delay = max(delay, time.Until(v.busyUntil)) + time.Duration(float64(8*n)/v.rate*1e9)
			v.busyUntil = time.Now().Add(delay)
		})
	}
	time.Sleep(delay)
}

func (v *volume) Read(ctx context.Context, off, n int64) ([]byte, error) {
	v.locked(func() { v.traffic.readBytes += int(n) })
	v.transmit(n)
	return v.bytesAt(off, n), ctx.Err()
}

func (v *volume) Fetch(ctx context.Context, off, n int64, have *hash) ([]byte, bool, error) {
	var fault func(context.Context, int64) error
	v.locked(func() {
		fault = v.fault
		v.traffic.fetches++
		v.traffic.inFlight++
		v.traffic.peak = max(v.traffic.peak, v.traffic.inFlight)
	})
	defer v.locked(func() { v.traffic.inFlight-- })
	if fault != nil {
		if err := fault(ctx, off/unitSize); err != nil {
			return nil, false, err
		}
	}

	data := v.bytesAt(off, n)
	canCompare := have != nil && !v.isOld
	switch {
	case canCompare && *have == sha256.Sum256(data):
		buffer.Give(data)
		v.transmit(64)
		return nil, true, nil
	case isZero(data):
		v.transmit(64)
	default:
		v.locked(func() { v.traffic.transfers++ })
		v.transmit(n)
	}
	return data, false, nil
}

// A runner runs jobs on one volume.
type runner struct {
	volume
	t       testing.TB
	path    string
	dir     *localdir.Dir
	options Options
}

func newRunner(t testing.TB, limit int64) *runner {
	r := &runner{t: t, path: t.TempDir(), options: Options{User: "../user", Volume: "/a/b", Size: 20 << 40}}
	r.versions = make(map[int64]int)
	r.openDir(limit)
	return r
}

func (r *runner) openDir(limit int64) {
	dir, err := localdir.Open(r.path, limit, nil)
	check(r.t, err)
	r.t.Cleanup(func() { dir.Close() })
	r.dir = dir
}

func (r *runner) open() *Cache {
	c := Open(r.dir, &r.volume, r.options)
	r.t.Cleanup(c.Close)
	return c
}

// read compares a range of the cache with the volume.
func (r *runner) read(c *Cache, off, n int64) {
	got, want := buffer.Take(int(n)), r.bytesAt(off, n)
	if err := c.ReadAt(context.Background(), got, off); err != nil || !bytes.Equal(got, want) {
		r.t.Errorf("wrong read of length %d at %d: %v", n, off, err)
	}
	buffer.Give(got)
	buffer.Give(want)
}

// isolated is a stride at which reads form no cluster.
const isolated = 3 * zoneUnits

// scan reads 4 KiB of each of count units, and returns the time that it has taken.
func (r *runner) scan(c *Cache, first, count, stride int64) time.Duration {
	began := time.Now()
	for i := range count {
		r.read(c, (first+i*stride)*unitSize, 4096)
	}
	return time.Since(began)
}

// job runs a scan in a new cache.
func (r *runner) job(first, count, stride int64) (time.Duration, traffic) {
	c := r.open()
	elapsed := r.scan(c, first, count, stride)
	c.Close()
	return elapsed, r.takeTraffic()
}

func (r *runner) files() []string {
	var files []string
	_ = filepath.WalkDir(r.path, func(path string, e os.DirEntry, err error) error {
		if err == nil && e.Type().IsRegular() {
			files = append(files, path)
		}
		return nil
	})
	return files
}
