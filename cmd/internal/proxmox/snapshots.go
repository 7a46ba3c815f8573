package proxmox

import (
	"context"
	"fmt"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/sleep"
)

// snapshotOf parses the volume of a request that must name one of the guest's snapshots.
func (s *Storage) snapshotOf(r Request) (volume, error) {
	if r.Snapshot == "" || r.Snapshot == baseSnapshot {
		return volume{}, fmt.Errorf("invalid snapshot name %q: choose another", r.Snapshot)
	}
	return s.parse(r.Volume)
}

func (s *Storage) findSnapshot(ctx context.Context, v volume, name string) (client.Snapshot, error) {
	found, err := s.API.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: s.User, File: v.path, Name: name})
	if err != nil {
		return client.Snapshot{}, err
	}
	if len(found.Snapshots) != 1 {
		return client.Snapshot{}, fmt.Errorf("the server lists %d snapshots as %s", len(found.Snapshots), v.at(name))
	}
	return found.Snapshots[0], nil
}

func (s *Storage) snapshot(ctx context.Context, r Request) (none Reply, err error) {
	v, err := s.snapshotOf(r)
	if err != nil {
		return none, err
	}
	return none, s.createSnapshot(ctx, v, r.Snapshot)
}

// createSnapshot fails if the name exists, because a rollback would return to that older snapshot. It waits
// for a predecessor that is being deleted: container backups always use the same name.
func (s *Storage) createSnapshot(ctx context.Context, v volume, name string) error {
	deleting := false
	err := sleep.Poll(ctx, retryPause, func() (bool, error) {
		old, err := s.findSnapshot(ctx, v, name)
		switch {
		case missing(err):
			return true, nil
		case err != nil:
			return false, err
		case old.Status != client.SnapshotDeleting:
			return false, fmt.Errorf("%s %w: choose another name, or run localsnap snapshot delete if Proxmox does not list it", v.at(name), errExists)
		}
		deleting = true
		return false, nil
	})
	if deleting && ctx.Err() != nil {
		return fmt.Errorf("an earlier snapshot %s is still being deleted: retry later, or choose another name", v.at(name))
	}
	if err != nil {
		return err
	}
	_, err = s.API.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: s.User, File: v.path, Name: name})
	return err
}

// checkRollback runs for all disks while the guest is still up. They then roll back one by one, so a
// failure at that stage would leave them at different times.
func (s *Storage) checkRollback(ctx context.Context, r Request) (none Reply, err error) {
	v, err := s.snapshotOf(r)
	if err != nil {
		return none, err
	}
	if v.template {
		return none, fmt.Errorf("%s is a template, whose content is fixed: roll back a clone", v.path)
	}
	if err := s.API.CheckRecover(ctx, client.CheckRecoverRequest{User: s.User, File: v.path, Name: r.Snapshot}); err != nil {
		return none, err
	}
	_, err = s.planClear(ctx, v, only(""))
	return none, err
}

func (s *Storage) rollback(ctx context.Context, r Request) (none Reply, err error) {
	if _, err := s.checkRollback(ctx, r); err != nil {
		return none, err
	}
	v, err := s.parse(r.Volume)
	if err != nil {
		return none, err
	}
	if err := s.clear(ctx, v, only("")); err != nil {
		return none, err
	}
	var task string
	err = retry(ctx, vacateTime, occupied, func() (err error) {
		task, err = s.API.Recover(ctx, client.RecoverRequest{User: s.User, File: v.path, Name: r.Snapshot})
		return err
	})
	if err != nil {
		return none, err
	}
	// The rollback is complete even if its task cannot be read.
	found, _ := s.API.GetCloneTasks(ctx, client.CloneTasksRequest{User: s.User, UUID: task})
	if len(found.TaskInfos) == 1 && found.TaskInfos[0].Undo != "" {
		fmt.Fprintf(s.Notes, "the previous content is in the localsnap snapshot %s\n", v.at(found.TaskInfos[0].Undo))
	}
	return none, nil
}

func (s *Storage) deleteSnapshot(ctx context.Context, r Request) (none Reply, err error) {
	v, err := s.snapshotOf(r)
	if err != nil {
		return none, err
	}
	if err := s.checkNoClones(ctx, v, r.Snapshot); err != nil && !missing(err) {
		return none, err
	}
	if err := s.clear(ctx, v, only(r.Snapshot)); err != nil {
		return none, err
	}
	return none, s.API.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: s.User, File: v.path, Name: r.Snapshot})
}
