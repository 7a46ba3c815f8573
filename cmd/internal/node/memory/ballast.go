package memory

import (
	"fmt"
	"math"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// The garbage collector runs whenever the heap has doubled. A metadata server has a heap of about 10 MiB, so under
// load it would collect dozens of times a second. While a process allocates that fast, it holds an unused block,
// which adds its size to the interval between collections. A higher GOGC would instead multiply a large heap too.
const (
	ballastBytes = 32 << 20

	// A process is busy for busyPolls polls after it has allocated busyBytes per pollInterval.
	busyBytes = 4 << 20
	busyPolls = 40
)

// A ballast holds the block while the process is busy, unless memory is scarce or the process is near its limit.
type ballast struct {
	headroom  func() int64 // returns the bytes by which the process may still grow
	block     []byte
	allocated uint64 // by the process, as of the last poll
	pollsLeft int
}

// observe takes or drops the block. interval is the time since the last poll, a multiple of pollInterval.
func (b *ballast) observe(allocated uint64, interval time.Duration, scarce bool) {
	threshold := busyBytes * uint64(interval/pollInterval)
	busy := b.allocated > 0 && allocated-b.allocated >= threshold
	b.allocated = allocated
	b.pollsLeft = max(0, b.pollsLeft-1)
	if busy {
		b.pollsLeft = busyPolls
	}

	switch {
	case scarce || !b.busy() || b.nearLimit():
		b.block = nil
	case b.block == nil:
		b.block = make([]byte, ballastBytes)
	}
}

func (b *ballast) busy() bool { return b.pollsLeft > 0 }

// nearLimit reports whether the process has too little headroom for the block. Taking the block needs more
// than keeping it, so that the heap's growth after that does not drop it again.
func (b *ballast) nearLimit() bool {
	if b.block == nil {
		return b.headroom() < highWater
	}
	return b.headroom() < lowWater
}

// processLimit returns the smaller of GOMEMLIMIT and the cgroup's limit, or math.MaxInt64 if neither is set.
func processLimit() int64 {
	limit := debug.SetMemoryLimit(-1) // a negative value only reads it
	if cgroup, err := memlimit.FromCgroup(); err == nil {
		limit = int64(min(uint64(limit), cgroup))
	}
	return limit
}

// headroomBelow returns how far the resident memory is below a limit, or 0 if that is unknown. Unlike the runtime's
// own figures, the resident memory includes the memory files of a metadata server.
func headroomBelow(limit int64) int64 {
	if limit == math.MaxInt64 {
		return limit
	}

	statm, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		return 0
	}
	var mapped, resident int64 // pages
	if _, err := fmt.Sscan(string(statm), &mapped, &resident); err != nil {
		return 0
	}
	return limit - resident*int64(os.Getpagesize())
}

// allocatedBytes returns the sum of the process's heap allocations.
func allocatedBytes() uint64 {
	sample := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}
