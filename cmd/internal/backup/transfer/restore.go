package transfer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/internal/phrase"
	"github.com/localsnap/localsnap/internal/quote"
)

// Choose selects the backup to restore to volume. It returns the candidate that an interrupted
// restore on this machine started with, if any, and otherwise the last one. Repeating a restore
// therefore resumes it, even if a newer backup exists by then.
func (c *Cluster) Choose(ctx context.Context, candidates []backup.Backup, volume string) (backup.Backup, error) {
	latest := candidates[len(candidates)-1]
	machine, err := os.Hostname()
	if err != nil {
		return latest, err
	}
	reserved, err := get(ctx, c, c.API.GetReservations, client.ReservationsRequest{User: c.User, File: volume})
	if err != nil && !client.Refused(err, client.NotExist) {
		return latest, err
	}
	for _, r := range reserved.Reservations {
		i := slices.IndexFunc(candidates, func(b backup.Backup) bool { return r.Machine == machine && r.Device == deviceName(b) })
		if i >= 0 {
			return candidates[i], nil
		}
	}
	c.warnIfReplaced(ctx, latest)
	if len(latest.Members) > 1 {
		c.Log.Warn("restoring only one volume of a group; localsnap group restore restores all from the same instant", "backup", latest, "group", latest.Group)
	}
	return latest, nil
}

// Find is [backup.Repository.FindFor] for this cluster.
func (c *Cluster) Find(ctx context.Context, from *backup.Repository, text string) ([]backup.Backup, error) {
	who, err := c.identify(ctx)
	if err != nil {
		return nil, err
	}

	path, _ := chunk.SplitSnapshot(text)
	if f, err := c.volume(ctx, path); err == nil { // the restore needs no such volume
		from = from.Knowing(backup.VolumeName{Volume: f.File, ID: f.ID, User: f.User})
	}
	return from.FindFor(ctx, who.cluster, text)
}

// warnIfReplaced warns if b has data that a site wrote or saved after this cluster took over from it.
func (c *Cluster) warnIfReplaced(ctx context.Context, b backup.Backup) {
	f, err := c.volume(ctx, b.Volume)
	if err == nil && stateOf(f) == client.FailedOver && f.Restored.Source == b.ID && b.Time.After(micros(f.Restored.Time)) {
		c.Log.Warn("this backup is of the site from which this cluster took over, and lacks what was written here", "backup", b)
	}
}

// deviceName returns the Device of the reservation that a restore of b holds.
func deviceName(b backup.Backup) string {
	return fmt.Sprintf("restore %s %d", b.ID, b.Time.UnixMicro())
}

// Restore creates a volume from a backup, which it pins meanwhile. The volume cannot be used until it
// is complete. Repeating an interrupted restore on the same machine resumes it. The volume belongs to
// c.User, unless that is root and may administer the cluster: it then gets the owner of the backup, unless that
// user was purged since.
//
// If the backup is damaged, Restore writes the intact data, leaves the volume incomplete, and returns
// a [backup.DamageError].
func (c *Cluster) Restore(ctx context.Context, b backup.Backup, from *backup.Repository, volume string, w *backup.Work) error {
	_, err := c.RestoreWith(ctx, b, from, volume, RestoreOptions{}, w)
	return err
}

// RestoreOptions controls [Cluster.RestoreWith].
type RestoreOptions struct {
	Pool    string // of the new volume; empty for the default
	Partial bool   // complete the volume even if the backup is damaged; the missing ranges read as zeros
	Machine string // restores with the same name resume each other; empty for the host name

	group string // that the volume joins before it is complete
}

// RestoreWith is Restore with options. It returns a DamageError as its first result only for a partial restore.
func (c *Cluster) RestoreWith(ctx context.Context, b backup.Backup, from *backup.Repository, volume string, o RestoreOptions, w *backup.Work) (*backup.DamageError, error) {
	machine, err := os.Hostname()
	if err != nil {
		return nil, err
	}
	machine = cmp.Or(o.Machine, machine)
	if err := c.checkReplicas(ctx); err != nil {
		return nil, err
	}
	owner, formerOwner, err := c.chooseOwner(ctx, b, from)
	if err != nil {
		return nil, err
	}
	spec := volumeSpec{size: b.Size, pool: o.Pool, owner: owner}
	request := client.CreateReservationRequest{
		User: c.User, File: volume, Machine: machine, Device: deviceName(b), Purpose: fitName(phrase.Restore + b.String()), Mark: client.Restoring,
	}
	state, err := c.targetState(ctx, request)
	if err != nil {
		return nil, err
	}
	if state == resumable && formerOwner != "" {
		if err := c.checkResumedOwner(ctx, volume, formerOwner); err != nil {
			return nil, err
		}
	}
	if err := c.reachGateway(ctx); err != nil {
		return nil, err
	}
	if state == absent {
		if err := c.checkSpace(ctx, o.Pool, b.Data()); err != nil {
			return nil, err
		}
	}
	// The gateway's address distinguishes restores to the same path in different clusters.
	pin, err := from.Pin(ctx, b, machine+"\n"+c.Gateway.Address+"\n"+volume)
	if err != nil {
		return nil, err
	}
	defer pin.Suspend() // after a failure, the backup must remain so that the restore can be resumed
	r, err := c.reserve(ctx, request, state, spec)
	if err != nil {
		if _, rejected := errors.AsType[*client.Error](err); (rejected || errors.Is(err, errWrongGateway)) && state != resumable {
			pin.Release(ctx) // there is nothing to resume
		}
		return nil, err
	}
	to := &target{c.openCopy(r)}
	if err = c.claimSpace(ctx, r, b.Data()); err == nil {
		err = c.fill(ctx, b, from, to, w)
	}
	damage, damaged := errors.AsType[*backup.DamageError](err)
	if err != nil && !(damaged && o.Partial) {
		to.close(false)
		resume := "repeat the command to resume, or discard it"
		if errors.Is(err, backup.ErrDeleted) {
			pin.Release(ctx)
			resume = "discard it"
		}
		return nil, fmt.Errorf("%w; %s is incomplete: %s with localsnap reservation delete %s && localsnap volume delete %s", err, volume, resume, r.Export(), quote.Argument(volume))
	}
	err = c.complete(ctx, r, volume, o.group, b)
	to.close(err == nil)
	if err == nil {
		err = send(ctx, c, c.API.DeleteReservation, client.DeleteReservationRequest{User: c.User, UUID: r.UUID})
	}
	if err != nil {
		return nil, fmt.Errorf("%w; the data is written, but %s may still be reserved: repeat the command to finish", err, volume)
	}
	pin.Release(ctx)
	if formerOwner != "" {
		c.note(formerOwnerNote(volume, formerOwner))
	}
	if damage != nil { // jobs must not start from an image with gaps
		return damage, nil
	}
	return nil, c.convertRestored(ctx, volume, b)
}

// chooseOwner returns the user that gets the volume of b. If root gets it in place of a purged user, it also returns that name.
func (c *Cluster) chooseOwner(ctx context.Context, b backup.Backup, from *backup.Repository) (owner, formerOwner string, err error) {
	if c.User != root {
		return c.User, "", nil
	}
	who, err := c.identify(ctx)
	if err != nil || !who.admin || b.User == root {
		return root, "", err
	}

	freed, _, err := c.freedAnywhere(ctx, who, from)
	if owner = freed.ownerOf(b); owner != b.User {
		formerOwner = b.User
	}
	return owner, formerOwner, err
}

// checkResumedOwner fails if an interrupted restore has given its volume to a user whose purge was recorded since.
func (c *Cluster) checkResumedOwner(ctx context.Context, volume, formerOwner string) error {
	f, err := c.volume(ctx, volume)
	if err == nil && f.User == formerOwner {
		return fmt.Errorf("the incomplete volume %s belongs to %s, and the backup is of an earlier user with that name: "+
			"discard the volume with localsnap reservation delete and localsnap volume delete, and repeat the command", volume, formerOwner)
	}
	return err
}

// complete makes a restored volume usable.
func (c *Cluster) complete(ctx context.Context, r client.Reservation, volume, group string, b backup.Backup) error {
	if group != "" {
		if err := send(ctx, c, c.API.GroupFile, client.GroupFileRequest{User: c.User, File: volume, Group: group}); err != nil {
			return err
		}
	}
	if b.Encrypted {
		if err := send(ctx, c, c.API.SetEncrypted, client.SetEncryptedRequest{User: c.User, File: volume, Encrypted: true}); err != nil {
			return err
		}
	}
	return send(ctx, c, c.API.MarkFile, client.MarkFileRequest{User: c.User, UUID: r.UUID})
}

// volumeSpec describes the volume that a restore creates.
type volumeSpec struct {
	size        uint64 // bytes
	pool, owner string
}

// create creates a volume as c.User or, if the quota of c.User forbids that, as its owner. An interrupted
// restore may already have given it to its owner.
func (c *Cluster) create(ctx context.Context, volume string, spec volumeSpec) error {
	request := client.CreateFileRequest{User: c.User, File: volume, Bytes: spec.size, PoolSet: spec.pool}
	err := send(ctx, c, c.API.CreateFile, request)
	if client.Refused(err, client.InvalidStatus) && spec.owner != c.User {
		request.User = spec.owner
		if send(ctx, c, c.API.CreateFile, request) == nil {
			return nil
		}
	}
	if client.Refused(err, client.Exists) {
		if f, again := c.volume(ctx, volume); again == nil && f.User == spec.owner && f.FileLength == spec.size && poolOf(f) == cmp.Or(spec.pool, defaultPool) {
			return nil
		}
	}
	return err
}

// giveTo changes the owner of a volume that c.User has created.
func (c *Cluster) giveTo(ctx context.Context, volume, owner string) error {
	if owner == c.User {
		return nil
	}
	return send(ctx, c, c.API.ChangeOwner, client.ChangeOwnerRequest{File: volume, Owner: owner})
}

// reserve creates the volume if necessary, reserves it, and marks it as being restored.
func (c *Cluster) reserve(ctx context.Context, request client.CreateReservationRequest, state targetState, spec volumeSpec) (r client.Reservation, err error) {
	volume := request.File
	if state == abandoned {
		state, err = c.deleteAbandoned(ctx, request)
		if err != nil {
			return r, err
		}
	}
	if state == absent {
		request.File = tempName(request)
		if err := c.create(ctx, request.File, spec); err != nil {
			return r, err
		}
		if err := c.giveTo(ctx, request.File, spec.owner); err != nil {
			return r, err
		}
	}
	if r, err = get(ctx, c, c.API.CreateReservation, request); err != nil {
		return r, err
	}
	discard := func() error {
		return errors.Join(send(ctx, c, c.API.DeleteReservation, client.DeleteReservationRequest{User: c.User, UUID: r.UUID}),
			c.whileOccupied(ctx, func() error {
				return send(ctx, c, c.API.DeleteFile, client.DeleteFileRequest{User: c.User, File: request.File})
			}))
	}
	d := c.open(r.Export())
	err = c.checkGateway(ctx, d, r)
	d.close(true)
	if err != nil && state == absent && ctx.Err() == nil {
		err = errors.Join(err, discard())
	}
	if err != nil {
		return r, err
	}
	err = send(ctx, c, c.API.MarkFile, client.MarkFileRequest{User: c.User, UUID: r.UUID, Mark: client.Restoring})
	if client.Refused(err, client.InvalidStatus) && state == resumable {
		// The interrupted restore had already cleared the mark. It may have been a partial one, so
		// the caller must still check for missing ranges.
		return r, nil
	}
	if err != nil || state != absent {
		return r, err
	}
	err = send(ctx, c, c.API.Rename, client.RenameRequest{User: c.User, File: request.File, Destination: volume})
	if _, rejected := errors.AsType[*client.Error](err); rejected { // the path is invalid, or taken by now
		return r, errors.Join(err, discard())
	}
	return r, err
}

// deleteAbandoned moves an abandoned target to the recycle bin, and returns the new state. Reusing it would
// be unsafe: it may have another size, and a resumed restore would take its data for its own.
func (c *Cluster) deleteAbandoned(ctx context.Context, r client.CreateReservationRequest) (state targetState, err error) {
	err = c.whileOccupied(ctx, func() error {
		state, err = c.targetState(ctx, r) // another restore may have taken it meanwhile
		if err != nil || state != abandoned {
			return err
		}
		state = absent
		return send(ctx, c, c.API.DeleteFile, client.DeleteFileRequest{User: c.User, File: r.File})
	})
	return state, err
}

// tempName returns the path that a new volume has until it is marked as being restored, so that an
// empty volume never appears under the final path. The name is deterministic, so a repeated restore
// reuses the volume.
func tempName(r client.CreateReservationRequest) string {
	sum := sha256.Sum256([]byte(r.Machine + "\n" + r.Device + "\n" + r.File))
	return beside(r.File, fmt.Sprintf("restore-%x", sum[:16]))
}

// targetState describes what a restore finds at its target path.
type targetState int

const (
	absent    targetState = iota
	resumable             // a volume from an interrupted run of the same restore
	abandoned             // a volume from a restore, possibly of another backup, whose reservation was deleted
)

// targetState returns an error if the path is in use by anything else.
func (c *Cluster) targetState(ctx context.Context, r client.CreateReservationRequest) (targetState, error) {
	found, err := get(ctx, c, c.API.ListFile, client.ListFileRequest{User: c.User, File: r.File})
	if client.Refused(err, client.NotExist) {
		return absent, nil
	}
	if err != nil {
		return absent, err
	}
	reserved, err := get(ctx, c, c.API.GetReservations, client.ReservationsRequest{User: c.User, File: r.File})
	if err != nil {
		return absent, err
	}
	for _, other := range reserved.Reservations {
		if other.Machine == r.Machine && other.Device == r.Device {
			return resumable, nil
		}
		if other.Mark == client.Restoring {
			return absent, fmt.Errorf("%s is reserved for %s on %s: resume it there, or cancel it with localsnap reservation delete %s",
				r.File, other.Purpose, other.Machine, other.Export())
		}
	}
	if len(found.FileInfos) == 1 && found.FileInfos[0].Mark == client.Restoring {
		return abandoned, nil
	}
	return absent, fmt.Errorf("%s already exists: restore to another name", r.File)
}

// fill writes a backup to a volume and flushes it. It returns a backup.DamageError only if the intact data is
// durable.
func (c *Cluster) fill(ctx context.Context, b backup.Backup, from *backup.Repository, to *target, w *backup.Work) error {
	err := from.Restore(ctx, b, to, w)
	if _, damaged := errors.AsType[*backup.DamageError](err); err != nil && !damaged {
		return err
	}
	return cmp.Or(to.do(ctx, func(r *nbd.Remote) error { return r.Flush(ctx) }), err)
}
