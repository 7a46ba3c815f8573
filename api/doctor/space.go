package doctor

import (
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/api/client"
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
	files := append(slices.Clone(do), hand("provide more inodes, since each layer of a chunk is a file: use XFS, or mkfs.ext4 -i 16384").or())
	for _, c := range e.Fleet.Chunkservers {
		switch {
		case !c.Connected:
		case c.Full && c.Files > 0 && c.FreeFiles == 0:
			found.add(Problem, name(c)+" is full: its file system has no inodes left", why, files...)
		case c.Full && c.Used < littleData:
			found.add(Problem, fmt.Sprintf("%s is full, although it stores only %s", name(c), bytesize.About(c.Used)), why,
				handAt(c, "check what else fills its disk, and that the disk holds at least 1.2 GiB: df -h"))
		case c.Full:
			found.add(Problem, name(c)+" is full", why, do...)
		case c.Crowded > 0:
			found.add(Problem, fmt.Sprintf("%s has too little space to resync %d copysets", name(c), c.Crowded), "They stay degraded until the missing data fits.", do...)
		case float64(c.Free) < lowSpace*float64(c.Used+c.Free):
			found.add(Warning, fmt.Sprintf("%s has only %s free", name(c), bytesize.About(c.Free)), why, do...)
		case float64(c.FreeFiles) < lowSpace*float64(c.Files):
			found.add(Warning, fmt.Sprintf("%s has only %d free inodes", name(c), c.FreeFiles), why, files...)
		}
	}
	if text, over := Overpromised(e.Fleet); over {
		found.add(Note, text, "Volumes are thin-provisioned. Writes fail when the disks are full.", add("add a chunkserver before they fill up: localsnap chunkserver list"))
	}
}

// Overpromised reports whether the provisioned size of all volumes exceeds the cluster's
// capacity, and if so describes it. Thin provisioning allows this, but users should know.
func Overpromised(r client.ChunkserversReply) (text string, over bool) {
	usable, known := capacity(r.Chunkservers)
	if !known || r.Promised <= usable {
		return "", false
	}
	return fmt.Sprintf("%s is provisioned, but the disks hold only %s with three replicas", bytesize.About(r.Promised), bytesize.About(usable)), true
}

// capacity returns how many bytes, used and free, fleet can store with three replicas.
// known is false if a disk's size is unknown or there are fewer than three. A disk
// shared by several chunkservers is counted once for each.
func capacity(fleet []client.Chunkserver) (bytes uint64, known bool) {
	var disks []uint64
	for _, c := range fleet {
		switch {
		case c.Connected && c.Used+c.Free == 0, !c.Connected && c.Copysets > 0:
			return 0, false
		case c.Connected && !c.Draining:
			disks = append(disks, c.Used+c.Free)
		}
	}
	if len(disks) < 3 {
		return 0, false
	}
	slices.Sort(disks)
	// Each replica of a chunk needs its own chunkserver, so if one or two disks are
	// much larger than the rest, the smaller disks set the limit.
	var total uint64
	for _, size := range disks {
		total += size
	}
	largest, second := disks[len(disks)-1], disks[len(disks)-2]
	return min(total/3, (total-largest)/2, total-largest-second), true
}
