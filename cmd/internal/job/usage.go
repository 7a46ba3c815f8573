package job

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// nearlyFull is the percentage from which a job warns of a full file system.
const nearlyFull = 90

// usage is the use of a file system's scarcest resource.
type usage struct {
	percent  float64
	resource string
}

// statfs is replaced in tests.
var statfs = unix.Statfs

// measure returns the usage of the file system at dir, or zero if that is unknown.
func measure(dir string) (u usage) {
	var fs unix.Statfs_t
	if statfs(dir, &fs) != nil {
		return u
	}

	consider := func(resource string, used, free uint64) {
		percent := 100 * float64(used) / float64(max(used+free, 1)) // btrfs reports no inodes
		if percent > u.percent {
			u = usage{percent, resource}
		}
	}
	consider("blocks", fs.Blocks-fs.Bfree, fs.Bavail) // as in df, the blocks that only root may use do not count
	consider("inodes", fs.Files-fs.Ffree, fs.Ffree)
	return u
}

func (u usage) String() string { return fmt.Sprintf("%.0f%% of its %s", u.percent, u.resource) }

func (u usage) warnIfFull(volume string, warn func(string)) {
	if u.percent >= nearlyFull {
		warn(fmt.Sprintf("the file system of %s uses %v: save it with a larger --size, begin empty with --fresh, or give a cache --fresh-at 80%%", volume, u))
	}
}
