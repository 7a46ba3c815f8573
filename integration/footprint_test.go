package integration

import (
	"context"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// A footprint has the bytes of all that would grow if deleted volumes left something behind. Of several processes of one
// role, it has the largest, because the leader changes.
type footprint map[string]int64

func (f footprint) add(what string, bytes int64) { f[what] = max(f[what], bytes) }

// restTime outlasts what a cluster keeps for a fixed time. The leader keeps the counters of an attachment for 30 s, until its
// next sample. A drive keeps the tokens until the next pass of range fences, and the deleted chunks until a checkpoint.
const restTime = 45 * time.Second

// footprint measures the cluster, once it has purged its deleted volumes.
func (r *roles) footprint(ctx context.Context) footprint {
	r.await(ctx, "the purges", func() (bool, error) {
		metrics, err := run(ctx, r.dir, "curl", "-fsS", "http://"+r.address(r.leader(ctx))+"/metrics")
		return noPurges.MatchString(metrics), err
	})

	time.Sleep(restTime)

	f := footprint{"heap of the gateway": r.liveHeap(ctx, filepath.Join(r.dir, "gateway"))}
	for i := range chunkservers {
		f.add("heap of a chunkserver", r.liveHeap(ctx, r.chunks(i)))
		f.add("index.db", r.allocated(filepath.Join(r.chunks(i), "index.db")))
	}
	for i := range r.servers {
		f.add(serverHeap, r.liveHeap(ctx, filepath.Join(r.dir, fmt.Sprint("server", i))))
	}

	backup := filepath.Join(r.t.TempDir(), "metadata")
	if _, err := run(ctx, r.dir, binary, "cluster", "backup", backup, "--servers="+r.address(0)); err != nil {
		r.t.Fatal(err)
	}
	f.add("metadata", r.allocated(backup))
	return f
}

var (
	noPurges  = regexp.MustCompile(`(?m)^localsnap_job_volumes\{.*"purge".*\} 0$`)
	heapAlloc = regexp.MustCompile(`# HeapAlloc = (\d+)`)
)

// liveHeap returns the live bytes of the process that has a directory. It takes three collections to empty the pools.
func (r *roles) liveHeap(ctx context.Context, dir string) int64 {
	least := int64(math.MaxInt64)
	for range 3 {
		profile, err := run(ctx, dir, "curl", "-fsS", "--unix-socket", "admin.sock", "http://admin/debug/pprof/heap?gc=1&debug=1")
		if err != nil {
			r.t.Fatal(err)
		}

		bytes, _ := strconv.ParseInt(heapAlloc.FindStringSubmatch(profile)[1], 10, 64)
		if holdsBallast := strings.Contains(profile, fmt.Sprintf("\n1: %d [", ballastBytes)); holdsBallast {
			bytes -= ballastBytes
		}
		least = min(least, bytes)
	}
	return least
}

// ballastBytes is the unused block that a process holds for some seconds after it was busy; see package memory.
const ballastBytes = 32 << 20

func (r *roles) allocated(path string) int64 {
	info, err := os.Stat(path)
	if err != nil {
		r.t.Fatal(err)
	}
	return info.Sys().(*syscall.Stat_t).Blocks * 512
}

const serverHeap = "heap of a server"

// expectLevel allows each part to exceed an earlier footprint by a tenth and one MiB. A server gets three more MiB, for
// two bounded structures: the hashes of its recent commands, and its pooled connections with buffers of 256 KiB.
func (f footprint) expectLevel(t *testing.T, early footprint) {
	for _, what := range slices.Sorted(maps.Keys(f)) {
		limit := early[what]*11/10 + 1<<20
		if what == serverHeap {
			limit += 3 << 20
		}

		t.Logf("%s: %d KiB, and %d KiB at the end", what, early[what]>>10, f[what]>>10)
		if f[what] > limit {
			t.Errorf("%s has grown beyond %d KiB", what, limit>>10)
		}
	}
}
