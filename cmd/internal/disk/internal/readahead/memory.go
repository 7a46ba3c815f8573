package readahead

import "github.com/KimMachineGun/automemlimit/memlimit"

const (
	// The cache takes at most these fractions of the machine's memory and of its cgroup's limit. A machine runs
	// several jobs, each with its own cache, and a cgroup's limit was chosen for the job itself.
	machineShare = 32
	cgroupShare  = 16

	maxMemory = 512 << 20
	// minMemory is the smallest useful cache. In a smaller one, the fetches in flight would evict the stored blocks.
	minMemory = 2 * maxFetches * BlockSize
)

// Memory returns the size, in bytes, that this process should give its cache, or 0 if it should have none.
func Memory() int64 {
	machine, _ := memlimit.FromSystem() // 0 if unknown
	cgroup, _ := memlimit.FromCgroup()  // 0 without a limit
	return memoryWithin(machine, cgroup)
}

func memoryWithin(machine, cgroup uint64) int64 {
	size := min(machine/machineShare, maxMemory)
	if cgroup != 0 {
		size = min(size, cgroup/cgroupShare)
	}

	if size < minMemory {
		return 0
	}
	return int64(size)
}
