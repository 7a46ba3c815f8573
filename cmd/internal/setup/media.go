package setup

import (
	"cmp"
	"fmt"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/quote"
)

// mixedClassWarning returns a warning if a drive that was added from path mixes hard disks and SSDs in its
// class, or else "".
func mixedClassWarning(cluster client.NodesReply, added client.Drive, path string) string {
	other := FindDrive(cluster, func(_ string, d client.Drive) bool {
		return d.Class == added.Class && d.Medium != "" && d.Medium != added.Medium && d.State != client.DriveRemoving
	})
	if added.Medium == "" || other == nil {
		return ""
	}
	kinds := map[string]string{inventory.HardDisk: "a hard disk", inventory.SSD: "an SSD"}
	class := added.Medium
	if class == added.Class {
		class = "NAME"
	}
	fault := fmt.Sprintf("drive %s is %s, but %s in the same class %s is %s",
		added.Name, kinds[added.Medium], other.Name, cmp.Or(added.Class, fsm.DefaultClass), kinds[other.Medium])
	steps := fmt.Sprintf("localsnap drive remove %s, and then localsnap drive add %s --wipe --class %s",
		quote.Argument(added.Name), quote.Argument(path), quote.Argument(class))
	return fmt.Sprintf("warning: %s. Writes wait for the slowest replica. To give the drive a class of its own, run %s\n", fault, steps)
}
