package transfer

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/internal/quote"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// exportPrefix starts the names of the snapshots that Export takes.
	exportPrefix = "export-"
	// exportHold is the duration of an export's hold, which is renewed. A killed export blocks the
	// deletion of its snapshot for that long.
	exportHold = 10 * time.Minute
	// exportAttempts is how many snapshots Export takes if they are deleted before it can hold them.
	exportAttempts = 3
)

// Export calls read with the named snapshot of a volume, which it holds meanwhile. If name is empty, it
// takes a temporary snapshot, and deletes those that killed exports have left. For an image volume, it takes the newest
// image instead.
func (c *Cluster) Export(ctx context.Context, volume, name string, read func(*Disk) error) error {
	v, err := c.volume(ctx, volume)
	if err != nil {
		return err
	}
	if c, err = c.reach(ctx); err != nil {
		return err
	}
	if name == "" && v.Image != nil {
		if name, err = newestImage(v); err != nil {
			return err
		}
	}
	if name != "" {
		return c.exportSnapshot(ctx, volume, name, read)
	}
	if v.ID == "" {
		return errOld
	}
	if err := c.checkTemporarySnapshot(ctx, v); err != nil {
		return err
	}

	if err := c.deleteUnheldExports(ctx, volume); err != nil {
		c.Log.Warn("cannot delete the snapshots of interrupted exports", "volume", volume, "err", err)
	}
	for attempt := 1; ; attempt++ {
		// Until it is held, a concurrent export can take the new snapshot for a leftover.
		if lost, err := c.exportVolume(ctx, volume, read); !lost || attempt == exportAttempts {
			return err
		}
	}
}

// checkTemporarySnapshot returns an error if a restore of the metadata keeps the cluster from taking a snapshot of v.
func (c *Cluster) checkTemporarySnapshot(ctx context.Context, v client.FileInfo) error {
	if v.Rescued {
		return fmt.Errorf("%s is open for a rescue, so it can have no new snapshot to export: copy it with an NBD client, such as nbdcopy", v.File)
	}
	if v.Mismatch != "" {
		return fmt.Errorf("%s is marked as %s since the restore of the metadata: to read what is left, run localsnap volume rescue %s",
			v.File, v.Mismatch, quote.Argument(v.File))
	}

	err := c.CheckAccepted(ctx)
	if errors.Is(err, ErrUnaccepted) {
		return fmt.Errorf("the export of %s needs a new snapshot, but the restore of the metadata is not accepted yet: "+
			"export one of its snapshots, or read it with localsnap attach --read-only", v.File)
	}
	return err
}

// exportVolume exports a temporary snapshot. It reports whether that was lost before read was called.
func (c *Cluster) exportVolume(ctx context.Context, volume string, read func(*Disk) error) (lost bool, err error) {
	name := exportPrefix + time.Now().UTC().Format("20060102-150405-") + uuid.NewString()[:8]
	defer func() { // also if the request failed, because it may have been applied
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTime)
		defer cancel()
		err := send(ctx, c, c.API.DeleteSnapshot, client.DeleteSnapshotRequest{User: c.User, File: volume, Name: name, Held: true})
		if err != nil && !client.Refused(err, client.NotExist) {
			c.Log.Warn("cannot delete the temporary snapshot; a later export deletes it", "snapshot", volume+"@"+name, "err", err)
		}
	}()
	err = c.Frozen(ctx, volume, func() error {
		brief, cancel := context.WithTimeoutCause(ctx, frozenTime, errFrozenTimeout)
		defer cancel()
		_, err := c.API.CreateSnapshot(brief, client.CreateSnapshotRequest{User: c.User, File: volume, Name: name, MadeBy: client.ByBackup, AnySize: true})
		return err
	})
	if err != nil {
		return false, err
	}
	started := false
	err = c.exportSnapshot(ctx, volume, name, func(d *Disk) error { started = true; return read(d) })
	return !started && errors.As(err, new(*client.Error)), err
}

func (c *Cluster) exportSnapshot(ctx context.Context, volume, name string, read func(*Disk) error) error {
	reply, err := get(ctx, c, c.API.GetFileSnapshotInfo, client.SnapshotInfoRequest{User: c.User, File: volume, Name: name})
	if err == nil && len(reply.Snapshots) != 1 {
		err = fmt.Errorf("%s has no snapshot %s", volume, name)
	}
	if err == nil {
		c = c.routeTo(ctx, "backup:"+reply.Snapshots[0].UUID)
		err = c.checkGatewayKnows(ctx, reply.Snapshots[0])
	}
	h := hold{Cluster: c, owner: "export " + uuid.NewString()[:8]}
	if err == nil {
		h.uuid = reply.Snapshots[0].UUID
		err = h.begin(ctx, exportHold)
	}
	if err != nil {
		return err
	}
	held, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for sleep.For(held, exportHold/5) == nil {
			if err := h.renew(held, exportHold); err != nil && held.Err() == nil {
				c.Log.Warn("cannot renew the hold on the snapshot", "err", err)
			}
		}
	}()
	export := volume + "@" + name
	if c.tunneled() { // the name may belong to another snapshot after a reconnect
		export = "backup:" + h.uuid
	}
	d := &Disk{cluster: c, device: c.open(export), volume: volume, size: int64(reply.Snapshots[0].FileLength)}
	err = read(d)
	d.device.close(true)
	stop()
	<-done
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTime)
	defer cancel()
	if err := h.release(ctx); err != nil {
		c.Log.Warn("cannot release the hold on the snapshot; it expires in ten minutes", "snapshot", volume+"@"+name, "err", err)
	}
	return err
}

// checkGatewayKnows verifies that the gateway serves a snapshot. The gateway of another cluster may have one
// with the same name, but not with the same UUID.
func (c *Cluster) checkGatewayKnows(ctx context.Context, s client.Snapshot) error {
	d := c.open("backup:" + s.UUID)
	err := d.do(ctx, func(*nbd.Remote) error { return nil })
	d.close(true)
	if errors.Is(err, nbd.ErrUnknownExport) { // that check finds out why
		return c.checkGatewayOf(ctx, s, "export")
	}
	return err
}

// deleteUnheldExports deletes the temporary snapshots of a volume that no running export holds.
func (c *Cluster) deleteUnheldExports(ctx context.Context, volume string) error {
	var leftovers []string
	for s, err := range client.All(func(p client.Page) ([]client.Snapshot, error) {
		reply, err := get(ctx, c, c.API.GetFileSnapshotInfo, client.SnapshotInfoRequest{User: c.User, File: volume, Made: true, Page: p})
		return reply.Snapshots, err
	}) {
		if err != nil {
			return err
		}
		if s.MadeBy == client.ByBackup && s.Status == client.SnapshotDone && strings.HasPrefix(s.Name, exportPrefix) {
			leftovers = append(leftovers, s.UUID)
		}
	}
	for _, id := range leftovers {
		err := send(ctx, c, c.API.DeleteSnapshot, client.DeleteSnapshotRequest{User: c.User, UUID: id})
		if err != nil && !client.Refused(err, client.SnapshotInUse) {
			return err
		}
	}
	return nil
}
