package replica

import (
	"cmp"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// errMoved refuses a request for a volume that has a tombstone. It matches [chunk.ErrDamaged], because that is the
// error that gateways of all versions take as final. But nothing is damaged, so it has its own text.
type errMoved struct{}

func (errMoved) Error() string {
	return "the volume has moved to another pool, and this is its old copy"
}
func (errMoved) Is(target error) bool { return target == chunk.ErrDamaged }

// Tombstones returns the tombstones in the history. Neither the core nor the caller changes the result.
func (c *Core) Tombstones() []chunk.Tombstone { return c.tombstones }

// moved reports whether a volume has a tombstone. Its blocks may have been purged, so clients can
// neither read nor write it.
func (c *Core) moved(volume chunk.VolumeID) bool {
	_, found := slices.BinarySearchFunc(c.tombstones, volume, func(t chunk.Tombstone, id chunk.VolumeID) int { return cmp.Compare(t.Volume, id) })
	return found
}
