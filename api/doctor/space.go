package doctor

import (
	"fmt"
	"slices"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/bytesize"
)

const (
	// lowSpace is the free fraction of a disk below which a warning is given.
	lowSpace = 0.10
	// littleData is the free space that a chunkserver reserves, in bytes. If a full chunkserver
	// stores less than this, its disk is too small or is filled by other data.
	littleData = 1 << 30
)

func checkSpace(e *Evidence, found *findings) {
	const why = "Writes skip the replicas on a full chunkserver, and fail once too few replicas have space."
	do := []Action{free(), add("start another chunkserver; replicas move to it automatically").or()}
	files := append(slices.Clone(do), hand("find what uses the inodes of its file system: df -i").or())
	for _, c := range e.Fleet.Chunkservers {
		switch {
		case !c.Connected:
		case c.Full && c.Files > 0 && c.FreeFiles == 0:
			found.add(Problem, e.name(c)+" is full: its file system has no inodes left", why, files...)
		case c.Full && c.Used < littleData:
			found.add(Problem, fmt.Sprintf("%s is full, although it stores only %s", e.name(c), bytesize.About(c.Used)), why,
				handAt(c, "check what else fills its disk, and that the disk holds at least 1.2 GiB: df -h"))
		case c.Full:
			found.add(Problem, e.name(c)+" is full", why, do...)
		case c.Crowded > 0:
			found.add(Problem, fmt.Sprintf("%s has too little space to resync %s", e.name(c), english.Plural(c.Crowded, "copyset", "")), "They stay degraded until the missing data fits.", do...)
		case float64(c.Free) < lowSpace*float64(c.Used+c.Free):
			found.add(Warning, fmt.Sprintf("%s has only %s free", e.name(c), bytesize.About(c.Free)), why, do...)
		case float64(c.FreeFiles) < lowSpace*float64(c.Files):
			found.add(Warning, fmt.Sprintf("%s has only %s", e.name(c), english.Plural(int(c.FreeFiles), "free inode", "")), why, files...)
		}
	}
}
