// Package memory keeps a role responsive on a machine that is low on memory.
//
// When a machine serves its own disks, the kernel frees dirty pages by writing them through
// the roles. The roles' heaps cannot be reclaimed, so whatever they grow by under that load
// comes out of the page cache, which also holds their code. Once the code is evicted, every
// request takes major page faults and writeback stalls. Reclaim keeps finding those same
// clean pages, so the OOM killer does not step in for minutes.
//
// [LockProgram] keeps the code resident, and [Watch] keeps the heap small.
package memory

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// Memory becomes scarce when less than lowWater bytes are available, and stays so until
	// more than highWater are. The gap covers what the roles free in between.
	lowWater  = 256 << 20
	highWater = 384 << 20

	// scarceGCPercent replaces GOGC while memory is scarce.
	scarceGCPercent = 25

	// Each poll wakes the process. While memory is ample, an idle process therefore polls only every calmInterval.
	pollInterval = 250 * time.Millisecond
	calmInterval = time.Second

	// ampleMemory is more than programs usually fill within calmInterval.
	ampleMemory = 4 << 30
)

// mlockOnFault is MLOCK_ONFAULT of mlock2(2).
const mlockOnFault = 1

// LockProgram locks the pages of the executable in memory as they are first used. Processes
// that run the same file share these pages. It needs CAP_IPC_LOCK, or an RLIMIT_MEMLOCK of at
// least the executable's size.
//
// Unlike mlockall it leaves out the heap, which the runtime could no longer release.
func LockProgram() error {
	program, err := os.Readlink("/proc/self/exe")
	if err != nil {
		return err
	}
	maps, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		return err
	}
	for line := range strings.Lines(string(maps)) {
		if !strings.HasSuffix(line, " "+program+"\n") {
			continue
		}
		var start, end uintptr
		if _, err := fmt.Sscanf(line, "%x-%x", &start, &end); err != nil {
			return fmt.Errorf("parse /proc/self/maps: %w", err)
		}
		if _, _, errno := unix.Syscall(unix.SYS_MLOCK2, start, end-start, mlockOnFault); errno != 0 {
			return fmt.Errorf("lock %s in memory: %w", program, errno)
		}
	}
	return nil
}

// Watch polls the machine's available memory until ctx ends. While memory is scarce, it sets
// [buffer.Scarce] and makes the garbage collector run more often. Otherwise it makes a busy process
// collect less often (ballast.go). It returns an error if it cannot read /proc/meminfo.
func Watch(ctx context.Context) error {
	meminfo, err := os.Open("/proc/meminfo")
	if err != nil {
		return err
	}
	defer meminfo.Close()
	var g governor
	limit := processLimit()
	b := ballast{headroom: func() int64 { return headroomBelow(limit) }}
	defer g.setScarce(false)
	head := make([]byte, 256) // MemAvailable is the third line
	interval := pollInterval
	for {
		n, err := meminfo.ReadAt(head, 0)
		if n == 0 {
			return err
		}
		available, err := parseAvailable(head[:n])
		if err != nil {
			return err
		}

		// When memory becomes scarce, the governor returns all garbage to the kernel. The ballast must be garbage by then.
		b.observe(allocatedBytes(), interval, g.scarce || available < lowWater)
		g.observe(available)

		interval = nextInterval(available, b.busy())
		select {
		case <-time.After(sleep.UntilNext(interval)):
		case <-ctx.Done():
			return nil
		}
	}
}

// nextInterval returns the interval until the next poll.
func nextInterval(available int64, busy bool) time.Duration {
	if busy || available <= ampleMemory {
		return pollInterval
	}
	return calmInterval
}

// parseAvailable returns MemAvailable, in bytes.
func parseAvailable(meminfo []byte) (int64, error) {
	_, rest, _ := bytes.Cut(meminfo, []byte("MemAvailable:"))
	var kib int64
	if _, err := fmt.Fscanf(bytes.NewReader(rest), "%d kB", &kib); err != nil {
		return 0, errors.New("/proc/meminfo has no valid MemAvailable line")
	}
	return kib << 10, nil
}

// A governor switches the process between normal and low-memory operation.
type governor struct {
	scarce    bool
	gcPercent int // to restore when memory is no longer scarce
}

func (g *governor) observe(available int64) {
	g.setScarce(available < lowWater || g.scarce && available <= highWater)
}

func (g *governor) setScarce(on bool) {
	if on == g.scarce {
		return
	}
	g.scarce = on
	buffer.SetScarce(on)
	if !on {
		debug.SetGCPercent(g.gcPercent)
		return
	}
	g.gcPercent = debug.SetGCPercent(scarceGCPercent)
	if 0 <= g.gcPercent && g.gcPercent < scarceGCPercent {
		debug.SetGCPercent(g.gcPercent)
	}
	debug.FreeOSMemory()
}
