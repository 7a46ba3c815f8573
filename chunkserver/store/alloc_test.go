package store

import (
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/race"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A small write does not allocate, apart from amortized growth.
func TestSmallWritesCostNoMemory(t *testing.T) {
	tier.Full(t)
	if race.Enabled {
		t.Skip("the race detector changes allocation counts")
	}
	opts := full()
	opts.ReserveBytes = 64 << 20 // else it looks each time how full the disk is
	// The count includes all goroutines. On a busy machine, the writes last long enough to include many periodic
	// checkpoints, and many probes of a drive whose medium is unknown.
	opts.FreeEvery, opts.Medium = time.Hour, inventory.SSD
	c := &client{Store: mustOpen(t, t.TempDir(), opts)}
	entries, written := make([]chunk.Entry, 1), make(chan error, 1)
	done := func(err error) { written <- err }
	op := writeOp(ref10, 1, 0, filled(1, 7))
	write := func() {
		c.lsn++
		entries[0] = chunk.Entry{LSN: c.lsn, Commit: c.lsn - 1, Op: op}
		entries[0].Op.Off = uint32(c.lsn%64) * chunk.BlockSize
		must(t, c.Append(t.Context(), entries, done))
		must(t, <-written)
	}
	for range 100 {
		write()
	}
	if n := testing.AllocsPerRun(1000, write); n != 0 {
		t.Errorf("%v allocations", n)
	}
}
