package backup

import (
	"context"
	"errors"
	"fmt"
)

// The first line of the marker names the repository's format. The second line is the repository's UUID.
// An encrypted repository has a third line with the key's fingerprint.
//
// Format 1 holds only volumes of whole GiB, because the programs that know no other format truncate
// the size at a restore. Format 2 holds any size, and those programs reject its marker.
const (
	format1 = "localsnap backups, format 1\n"
	format2 = "localsnap backups, format 2\n"
)

// exactPrefix starts the manifest of a backup that needs format 2. An older program cannot parse such a
// manifest, even if it opened the repository before the upgrade, or has replaced a lost marker.
const exactPrefix = "format 2 "

// errOldFormat means that a repository needs [Repository.Upgrade] before it can store a volume.
var errOldFormat = errors.New("has format 1, which stores only volumes of whole GiB")

func needsFormat2(size uint64) bool { return size%regionSize != 0 }

// formatFor returns the format of a new marker. One that replaces a lost marker must not lock out
// the older programs that can read the existing backups.
func formatFor(existing []Backup) string {
	for _, b := range existing {
		if needsFormat2(b.Size) {
			return format2
		}
	}
	if len(existing) > 0 {
		return format1
	}
	return format2
}

// CheckSize returns errOldFormat if the repository cannot store a volume of size bytes.
func (r *Repository) CheckSize(size uint64) error {
	if needsFormat2(size) && !r.upgraded.Load() {
		return fmt.Errorf("%v %w: upgrade all programs that use it, and then run localsnap backup upgrade", r, errOldFormat)
	}
	return nil
}

// Upgrade raises the repository to the newest format, and reports whether it had an older one. Older
// programs cannot open it afterward. It replaces only the marker, in one atomic write.
func (r *Repository) Upgrade(ctx context.Context) (changed bool, err error) {
	if r.upgraded.Load() {
		return false, nil
	}
	if err := r.backend.Put(ctx, marker, []byte(format2+r.id+"\n"+r.key.markerLine())); err != nil {
		return false, err
	}
	r.upgraded.Store(true)
	return true, nil
}
