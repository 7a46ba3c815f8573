package measure

import (
	"cmp"
	"fmt"

	"github.com/localsnap/localsnap/fsm"
)

// FileID returns the ID of a volume in replies. The number alone repeats in other clusters.
func FileID(v fsm.Volume) string { return fmt.Sprintf("%d-%d", v.FirstID(), v.Time) }

// OriginOf returns [client.FileInfo.Origin].
func OriginOf(s *fsm.State, v fsm.Volume) string {
	if v.Root == v.ID || v.Status() == fsm.VolumeUnflattened {
		return ""
	}

	root, err := s.VolumeByID(v.Root)
	if err != nil || root.Superseded() {
		return fmt.Sprint(v.Root)
	}
	return FileID(root)
}

// nameOf returns the path of a volume, or describes the target of a move, which has none.
func nameOf(s *fsm.State, v fsm.Volume) string {
	if !v.IsTarget() {
		return v.Path
	}
	source, _ := s.VolumeByID(v.TargetOf)
	return "the unfinished copy of " + cmp.Or(source.Path, "a deleted volume")
}
