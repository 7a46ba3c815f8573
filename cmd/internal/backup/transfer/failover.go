package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/api/client"
)

// Failover puts the standby volumes below dir into service. It stops their updates, and rolls those
// that were interrupted back to the last completed one. It needs neither the repository nor a gateway.
// A volume that fails does not stop the others, but causes an error.
//
// A group fails over as a whole, including its members outside dir. It is an error if they do not end up
// at the same instant.
//
// The volumes whose source is deleted stay on standby. It is an error if no volume is in service then.
func (c *Cluster) Failover(ctx context.Context, dir string) ([]Result, error) {
	return c.FailoverWith(ctx, dir, FailoverOptions{})
}

// FailoverOptions controls [Cluster.FailoverWith].
type FailoverOptions struct {
	IncludeDeleted bool // also activate the volumes whose source is deleted
}

// FailoverWith is Failover with options. Its path may also be that of a volume.
func (c *Cluster) FailoverWith(ctx context.Context, dir string, o FailoverOptions) ([]Result, error) {
	var all results
	files, err := c.filesAt(ctx, dir, all.unlisted)
	if err != nil {
		return nil, err
	}
	if files, err = c.withGroups(ctx, files); err != nil {
		return nil, err
	}
	if !o.IncludeDeleted {
		files = leaveDeleted(files, &all)
	}

	instants := make(map[groupKey][]Result)
	for _, f := range files {
		if stateOf(f) == client.FailedOver {
			all.add(Result{Volume: f.File, Outcome: Unchanged, Note: "already in service"}, nil)
		}
	}
	for _, members := range standbyGroups(files) {
		c.failOver(ctx, members)
		if ctx.Err() != nil {
			return all.end(ctx.Err())
		}

		for _, m := range members {
			all.add(m.Result, m.err)
			if m.group.name != "" && m.err == nil {
				instants[m.group] = append(instants[m.group], m.Result)
			}
		}
	}
	if len(all.all) == 0 {
		return nil, fmt.Errorf("%s has no standby volumes: check --servers", dir)
	}
	return all.end(errors.Join(checkInstants(files, instants), checkInService(dir, files, all.all)))
}

// filesAt is walk for a path that may also be that of a volume.
func (c *Cluster) filesAt(ctx context.Context, at string, unlisted func(dir string, err error)) ([]client.FileInfo, error) {
	files, err := c.walk(ctx, at, unlisted)
	if _, rejected := errors.AsType[*client.Error](err); rejected {
		if f, again := c.volume(ctx, at); again == nil {
			return []client.FileInfo{f}, nil
		}
	}
	return files, err
}

// leaveDeleted reports the standby volumes whose source is deleted, and returns the other files.
func leaveDeleted(files []client.FileInfo, report *results) (others []client.FileInfo) {
	for _, f := range files {
		if stateOf(f) != client.Standby || !f.Restored.SourceDeleted {
			others = append(others, f)
			continue
		}

		r := Result{Volume: f.File, Outcome: Skipped, Note: "deleted at the source, so it stays on standby", SourceDeleted: true}
		if f.Restored.Time != 0 {
			r.Time = micros(f.Restored.Time)
		}
		report.add(r, nil)
	}
	return others
}

// checkInService returns an error if a failover has skipped all volumes, and no restored volume was in service before.
func checkInService(dir string, files []client.FileInfo, results []Result) error {
	attempted := slices.ContainsFunc(results, func(r Result) bool { return !r.SourceDeleted })
	if attempted || slices.ContainsFunc(files, func(f client.FileInfo) bool { return stateOf(f) == client.Active }) {
		return nil
	}
	return fmt.Errorf("no volume in %s is in service, because all were deleted at the source", dir)
}

// withGroups adds the other members of the groups that have a standby volume among files.
func (c *Cluster) withGroups(ctx context.Context, files []client.FileInfo) ([]client.FileInfo, error) {
	listed, seen := make(map[string]bool), make(map[groupKey]bool)
	for _, f := range files {
		listed[f.ID] = true
	}
	for _, f := range files {
		group := groupKey{f.User, f.Group}
		if f.Group == "" || stateOf(f) != client.Standby || seen[group] {
			continue
		}
		seen[group] = true
		members, err := c.members(ctx, f.File)
		if err != nil {
			return nil, err
		}
		files = append(files, slices.DeleteFunc(members, func(m client.FileInfo) bool { return listed[m.ID] })...)
	}
	return files, nil
}

// checkInstants returns an error for each group whose activated members differ in their time, from each other
// or from the members among files that were restored and in service before.
func checkInstants(files []client.FileInfo, activated map[groupKey][]Result) (err error) {
	for _, f := range files {
		group := groupKey{f.User, f.Group}
		if state := stateOf(f); activated[group] != nil && state != "" && state != client.Standby && !f.Readonly {
			activated[group] = append(activated[group], Result{Volume: f.File, Time: micros(f.Restored.Time)})
		}
	}
	for group, members := range activated {
		first := members[0]
		if i := slices.IndexFunc(members, func(r Result) bool { return !r.Time.Equal(first.Time) }); i >= 0 {
			err = errors.Join(err, fmt.Errorf("group %s is in service, but not from one instant: %s is from %s, and %s from %s; check the application's data",
				group.name, first.Volume, timeText(first.Time), members[i].Volume, timeText(members[i].Time)))
		}
	}
	return err
}

// A volumeFailover is the progress of one standby volume.
type volumeFailover struct {
	Result
	group groupKey
	err   error
}

// standbyGroups returns the standby volumes among files, by group. A volume without a group is alone in its list.
func standbyGroups(files []client.FileInfo) (groups [][]*volumeFailover) {
	positions := make(map[groupKey]int)
	for _, f := range files {
		if stateOf(f) != client.Standby {
			continue
		}

		m := &volumeFailover{Result: Result{Volume: f.File, Outcome: Activated}, group: groupKey{f.User, f.Group}}
		i, seen := positions[m.group]
		if !seen || f.Group == "" {
			i, positions[m.group] = len(groups), len(groups)
			groups = append(groups, nil)
		}
		groups[i] = append(groups[i], m)
	}
	return groups
}

// failOver activates the members of a group, and records their outcomes. It prepares all members before it activates
// one, because the cluster may activate a protected group only as a whole.
func (c *Cluster) failOver(ctx context.Context, members []*volumeFailover) {
	const attempts = 5 // a follower that is still running can begin another update at any moment
	for range attempts {
		var prepared []*volumeFailover
		for _, m := range members {
			if m.err = c.prepareFailover(ctx, &m.Result); m.err == nil {
				prepared = append(prepared, m)
			}
		}

		members = nil
		for _, m := range prepared {
			m.err = send(ctx, c, c.API.ActivateStandby, client.ActivateStandbyRequest{User: c.User, File: m.Volume, Failover: true})
			if client.Refused(m.err, client.InvalidStatus) {
				members = append(members, m)
			}
		}
	}
}

// prepareFailover returns the volume of r to its last completed update, and adds that update's time to r.
func (c *Cluster) prepareFailover(ctx context.Context, r *Result) error {
	f, interrupted, err := c.discardUpdate(ctx, r.Volume)
	if err != nil {
		return err
	}

	if interrupted {
		r.Note = "an interrupted update was discarded"
	} else if err := c.keepWrites(ctx, f, r); err != nil {
		return err
	}
	if f.Restored != nil && f.Restored.Time != 0 {
		r.Time = micros(f.Restored.Time)
	}
	return nil
}

// keepWrites ensures that the writes to a standby volume since its last update survive its activation, and notes them in r.
func (c *Cluster) keepWrites(ctx context.Context, f client.FileInfo, r *Result) error {
	switch written, err := c.written(ctx, f); {
	case err != nil && f.ImagesPending:
		r.Note = "its content could not be compared with that backup, so it becomes a new image"
	case err == nil && written:
		r.Note = "it keeps what was written here since that backup"
	default:
		return nil
	}
	return c.keepWritesAsImage(ctx, f)
}

// discardUpdate fences the update of a standby volume, and rolls the volume back if that had begun.
func (c *Cluster) discardUpdate(ctx context.Context, volume string) (f client.FileInfo, interrupted bool, err error) {
	err = c.whileOccupied(ctx, func() error {
		if f, err = c.volume(ctx, volume); err != nil || stateOf(f) != client.Standby {
			return err
		}
		if f.Mark == client.Restoring && f.Restored.Snapshot == "" { // leave the reservation, so that the restore can resume
			return errors.New("no update of it has completed: finish its restore with localsnap backup restore --all, or delete it")
		}
		found, err := c.reservations(ctx, volume)
		for _, r := range found {
			err = errors.Join(err, c.unreserve(ctx, r))
		}
		if err == nil && len(found) > 0 { // the update may have begun or ended meanwhile
			f, err = c.volume(ctx, volume)
		}
		if err != nil || stateOf(f) != client.Standby || f.Mark != client.Restoring {
			return err
		}
		interrupted = true
		f, err = c.rollBack(ctx, f)
		return err
	})
	return f, interrupted, err
}

// rollBack returns a standby volume to its last completed update. A staged update has no reservation to fence,
// so it may complete until the rollback takes effect.
func (c *Cluster) rollBack(ctx context.Context, f client.FileInfo) (client.FileInfo, error) {
	_, refusal := get(ctx, c, c.API.Recover, client.RecoverRequest{User: c.User, Source: f.Restored.Snapshot, Destination: f.File, Undo: new(uint64)})
	now, err := c.volume(ctx, f.File)
	if err == nil && stateOf(now) == client.Standby && now.Restored.Snapshot != f.Restored.Snapshot {
		return c.rollBack(ctx, now)
	}
	return f, cmp.Or(refusal, err)
}
