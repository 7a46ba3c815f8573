package memory

import "runtime/metrics"

// The garbage collector runs whenever the heap has doubled. A metadata server has a heap of about 10 MiB, so under
// load it would collect dozens of times a second. While a process allocates that fast, it holds an unused block,
// which adds its size to the interval between collections. A higher GOGC would instead multiply a large heap too.
const (
	ballastBytes = 32 << 20

	// A process is busy for busyPolls polls after it has allocated busyBytes between two polls.
	busyBytes = 4 << 20
	busyPolls = 40
)

// A ballast holds the block while the process is busy, unless memory is scarce.
type ballast struct {
	block     []byte
	allocated uint64 // by the process, as of the last poll
	pollsLeft int
}

func (b *ballast) observe(allocated uint64, scarce bool) {
	busy := b.allocated > 0 && allocated-b.allocated >= busyBytes
	b.allocated = allocated
	b.pollsLeft = max(0, b.pollsLeft-1)
	if busy {
		b.pollsLeft = busyPolls
	}

	switch {
	case scarce || b.pollsLeft == 0:
		b.block = nil
	case b.block == nil:
		b.block = make([]byte, ballastBytes)
	}
}

// allocatedBytes returns the sum of the process's heap allocations.
func allocatedBytes() uint64 {
	sample := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}
