package journal

import (
	"fmt"
	"path"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Revive undoes the release of the segments from first on, if all their files are still spares. A drive can lose a
// checkpoint but keep the release after it, and the previous checkpoint then needs those segments again. Revive changes
// nothing in any other case. The whole journal must be in fs.
func Revive(fs vfs.FS, first uint64) error {
	names, err := fs.List(Dir)
	if err != nil {
		return fmt.Errorf("list journal: %w", err)
	}
	exists := func(name string) bool { return slices.Contains(names, path.Base(name)) }

	end := first
	for ; !exists(SegmentName(end)); end++ {
		if !exists(freeName(end)) {
			return nil
		}
	}

	for ; end > first; end-- { // backward, so that the next call can continue after a crash
		if err := fs.Rename(freeName(end-1), SegmentName(end-1)); err != nil {
			return fmt.Errorf("revive journal segment: %w", err)
		}
		if err := fs.SyncDir(Dir); err != nil {
			return fmt.Errorf("revive journal segment: %w", err)
		}
	}
	return nil
}
