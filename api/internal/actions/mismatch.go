package actions

import (
	"fmt"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// maxRestoreEffects bounds each list of client.RestoreEffects.
const maxRestoreEffects = 1000

func rescue(p *params) operation {
	return just(fsm.Rescue{User: p.required("User"), Path: p.required("File"), Name: p.optional("Name")})
}

func probeRescue(_ Metadata, s *fsm.State, p *params) string {
	path := usedParameter(p, "File")
	v, _ := s.Volume(fsm.Root, path)
	n, _ := s.Snapshot(fsm.Root, path, usedParameter(p, "Name"))
	return fmt.Sprint(v.Rescued, n.Rescued)
}

// restoreEffects lists the objects that a restore of the metadata has affected.
func restoreEffects(s *fsm.State) client.RestoreEffects {
	page := fsm.Page{Limit: maxRestoreEffects}
	volumes, volumeCount := s.MismatchedVolumes(page)
	snapshots, snapshotCount := s.SnapshotsInError(page)
	kept, keptCount := s.KeptTrash(page)
	effects := client.RestoreEffects{Unverified: s.CountUnverified(), VolumeCount: volumeCount, SnapshotCount: snapshotCount, KeptCount: keptCount}

	for _, v := range volumes {
		effects.Volumes = append(effects.Volumes, client.MismatchedVolume{File: v.Path, Mismatch: client.Mismatch(v.Mismatch)})
	}
	for _, n := range snapshots {
		effects.Snapshots = append(effects.Snapshots, n.Path+"@"+n.Name)
	}
	for _, v := range kept {
		effects.Kept = append(effects.Kept, v.Path)
	}
	return effects
}
