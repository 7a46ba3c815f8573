package doctor

import (
	"fmt"

	"github.com/localsnap/localsnap/api/client"
)

// portableBlockSize is the largest block size of a file system that every kernel can mount, in bytes.
const portableBlockSize = 4096

// checkBlockSizes reports the drives and journal devices whose file systems depend on the machine's page size.
func checkBlockSizes(e *examination) {
	for _, n := range e.Nodes.Nodes {
		for _, d := range n.Drives {
			// A drive on the system's file system has its own note, with the same advice.
			if d.BlockSize > portableBlockSize && d.State.Works() && !d.System {
				e.add(largeBlocks(key("block-size", d.Name), driveName(d), d.BlockSize, replaceDrive(n, d)))
			}
		}

		hasLargeBlocks := func(d client.Drive) bool { return d.Journal.BlockSize > portableBlockSize && d.State.Works() }
		for _, g := range journalGroups(n, hasLargeBlocks) {
			e.add(largeBlocks(g.key("journal-block-size"), g.name(), g.BlockSize, g.command("", "DEVICE")))
		}
	}
}

func largeBlocks(key, device string, blockSize int, replace Action) Finding {
	return Finding{
		Key: key, Severity: Note, What: fmt.Sprintf("%s has a file system with blocks of %d KiB", device, blockSize>>10),
		Why:     "A kernel with smaller pages, as on amd64, may be unable to mount it. Replace it before you change the kernel or the machine.",
		Actions: steps(replace),
	}
}
