package transfer

import (
	"context"
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/api/client"
)

// Failover puts the standby volumes below dir into service. It stops their updates, and rolls those
// that were interrupted back to the last completed one. It needs neither the repository nor a gateway.
// A volume that fails does not stop the others, but causes an error.
func (c *Cluster) Failover(ctx context.Context, dir string) ([]Result, error) {
	var all results
	files, err := c.walk(ctx, dir, all.unlisted)
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		switch stateOf(f) {
		case client.Standby:
			r, err := c.failOver(ctx, f.File)
			if ctx.Err() != nil {
				return all.end(ctx.Err())
			}
			all.add(r, err)
		case client.FailedOver:
			all.add(Result{Volume: f.File, Outcome: Unchanged, Note: "already in service"}, nil)
		}
	}
	if len(all.all) == 0 {
		return nil, fmt.Errorf("%s has no standby volumes: check --servers", dir)
	}
	return all.end(nil)
}

func (c *Cluster) failOver(ctx context.Context, volume string) (Result, error) {
	r := Result{Volume: volume, Outcome: Activated}
	const attempts = 5 // a follower that is still running can begin another update at any moment
	for attempt := 1; ; attempt++ {
		f, interrupted, err := c.discardUpdate(ctx, volume)
		if err != nil {
			return r, err
		}
		if interrupted {
			r.Note = "an interrupted update was discarded"
		} else if written, err := c.written(ctx, f); written && err == nil {
			r.Note = "it keeps what was written here since that backup"
		}
		if f.Restored != nil && f.Restored.Time != 0 {
			r.Time = micros(f.Restored.Time)
		}
		err = send(ctx, c, c.API.ActivateStandby, client.ActivateStandbyRequest{User: c.User, File: volume, Failover: true})
		if !client.Refused(err, client.InvalidStatus) || attempt == attempts {
			return r, err
		}
	}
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
		_, err = get(ctx, c, c.API.Recover, client.RecoverRequest{User: c.User, Source: f.Restored.Snapshot, Destination: volume, Undo: new(uint64)})
		return err
	})
	return f, interrupted, err
}
