package replica

import (
	"cmp"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Tombstones returns the tombstones in the history. Neither the core nor the caller changes the result.
func (c *Core) Tombstones() []chunk.Tombstone { return c.tombstones }

// moved reports whether a volume has a tombstone. Its blocks may have been purged, so clients can
// neither read nor write it.
func (c *Core) moved(volume chunk.VolumeID) bool {
	_, found := slices.BinarySearchFunc(c.tombstones, volume, func(t chunk.Tombstone, id chunk.VolumeID) int { return cmp.Compare(t.Volume, id) })
	return found
}
