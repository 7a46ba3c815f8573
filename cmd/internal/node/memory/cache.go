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

// Usable returns the memory of the machine or of the process's cgroup, whichever is less, in bytes. It is 0 if unknown.
func Usable() uint64 {
	machine, _ := memlimit.FromSystem() // 0 if unknown
	cgroup, _ := memlimit.FromCgroup()  // 0 without a limit
	return usable(machine, cgroup)
}

func usable(machine, cgroup uint64) uint64 {
	if cgroup == 0 {
		return machine
	}
	return min(machine, cgroup)
}

func cacheSize(machine, cgroup uint64, stores int) int64 {
	size := min(machine/machineShare, usable(machine, cgroup)/processShare/uint64(max(1, stores)))
	return int64(max(size, MinCache))
}
