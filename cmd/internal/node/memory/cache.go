package memory

import "github.com/KimMachineGun/automemlimit/memlimit"

const (
	// machineShare is the inverse of the fraction of a machine's memory that one store uses as its
	// cache. A machine may run a dozen chunkservers, and needs a page cache too.
	machineShare = 32
	// processShare is the inverse of the fraction that all stores of a process use together, of the
	// machine's memory or of the cgroup's limit.
	processShare = 4

	// MinCache is the smallest useful cache, in bytes.
	MinCache = 32 << 20
)

// DefaultCache returns the default cache size, in bytes, for each of a process's stores.
func DefaultCache(stores int) int64 {
	machine, _ := memlimit.FromSystem() // 0 if unknown
	cgroup, _ := memlimit.FromCgroup()  // 0 without a limit
	return cacheSize(machine, cgroup, stores)
}

func cacheSize(machine, cgroup uint64, stores int) int64 {
	available := machine
	if cgroup != 0 {
		available = min(machine, cgroup)
	}
	size := min(machine/machineShare, available/processShare/uint64(max(1, stores)))
	return int64(max(size, MinCache))
}
