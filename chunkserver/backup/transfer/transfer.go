// Package transfer brings volumes of a cluster to a repository of backups, and back. It reaches the cluster as
// any user does: by the API, and by a gateway over NBD.
//
// A backup reads a snapshot, which is held meanwhile. The snapshot of the latest backup stays, so that the next
// one can ask what has changed since. A restore makes a new volume, which nobody else can use before it is
// whole.
package transfer

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/backup"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/sleep"
)

// Cluster is one as a user of it sees it.
type Cluster struct {
	API      *client.Client
	User     string
	Gateway  nbd.Client
	Patience time.Duration // how long to wait for a gateway or server that is away
	Log      *slog.Logger

	// Frozen calls take, which takes a snapshot of a volume, when all that this machine has written is on the
	// volume, and nothing more is written. Only backups need it.
	Frozen func(ctx context.Context, volume string, take func() error) error
}

const (
	// holdTime is how long the snapshot of a backup is held unless that is renewed, and baseTime how long it
	// stays for the next one.
	holdTime = 24 * time.Hour
	baseTime = 90 * 24 * time.Hour
	// endTime bounds what is to be put in order when a backup was broken off.
	endTime = 10 * time.Second
	// frozenTime bounds how long who writes to the volume is held up while no server answers.
	frozenTime = 10 * time.Second
)

// get makes a request, which has the time that servers may be away.
func get[Request, Reply any](ctx context.Context, c *Cluster, do func(context.Context, Request) (Reply, error), request Request) (Reply, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, c.Patience, fmt.Errorf("no server has answered for %v", c.Patience))
	defer cancel()
	return do(ctx, request)
}

// tell is get for a request without a reply.
func send[Request any](ctx context.Context, c *Cluster, do func(context.Context, Request) error, request Request) error {
	_, err := get(ctx, c, func(ctx context.Context, r Request) (struct{}, error) { return struct{}{}, do(ctx, r) }, request)
	return err
}

// errOld: servers of an earlier version can't say which volume one is.
var errOld = errors.New("the metadata servers are older than this program: upgrade them first")

// Backup makes a backup of a snapshot of a volume or, if that has no name, of the volume as it is now.
func (c *Cluster) Backup(ctx context.Context, volume, name string, to *backup.Repository, w *backup.Work) (made backup.Backup, err error) {
	v, err := c.volume(ctx, volume)
	if err != nil {
		return made, err
	}
	if v.ID == "" {
		return made, errOld
	}
	own := name == ""
	if own {
		if name, err = c.snapshot(ctx, volume, to); err != nil {
			return made, err
		}
	}
	reply, err := get(ctx, c, c.API.GetFileSnapshotInfo, client.SnapshotInfoRequest{User: c.User, File: volume, Name: name})
	if err == nil && len(reply.Snapshots) != 1 {
		err = fmt.Errorf("the server lists %d snapshots as %s@%s", len(reply.Snapshots), volume, name)
	}
	if err != nil {
		return made, err
	}
	s := reply.Snapshots[0]
	h := hold{c, s.UUID, fitName("backup to " + to.String())}
	if err := h.renew(ctx, holdTime); err != nil {
		return made, err
	}
	held, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() { defer close(done); h.keep(held) }()
	defer func() {
		stop()
		<-done
		// A failed cleanup does not fail the backup: holds expire, and the next backup deletes old snapshots.
		if err := c.finishSnapshot(ctx, h, s, to, own, err == nil); err != nil {
			c.Log.Warn("cannot clean up the backup's snapshot", "snapshot", volume+"@"+name, "error", err)
		}
	}()
	from := &snapshot{device: c.open(volume + "@" + name), cluster: c, volume: v, uuid: s.UUID}
	defer from.close(true)
	return to.Create(ctx, backup.Backup{
		Volume: volume, ID: v.ID, User: s.User, Size: s.FileLength, Time: time.UnixMicro(int64(s.Time)), Snapshot: s.UUID,
	}, from, w)
}

func (c *Cluster) volume(ctx context.Context, path string) (client.FileInfo, error) {
	found, err := get(ctx, c, c.API.ListFile, client.ListFileRequest{User: c.User, File: path})
	switch {
	case err != nil:
		return client.FileInfo{}, err
	case len(found.FileInfos) != 1 || found.FileInfos[0].Type != client.Volume:
		return client.FileInfo{}, fmt.Errorf("%s is no volume", path)
	}
	return found.FileInfos[0], nil
}

// prefix begins the names of the snapshots that are made for the backups in a repository.
func prefix(to *backup.Repository) string { return "backup-" + to.ID()[:8] + "-" }

// snapshot takes a snapshot for a backup and returns its name. While servers are away it tries again, and lets
// those write meanwhile who write to the volume.
func (c *Cluster) snapshot(ctx context.Context, volume string, to *backup.Repository) (name string, err error) {
	cleaned := false
	for began := time.Now(); ; {
		// Each try has a name of its own: what the last one has still made may be of a moment when nothing was frozen.
		name = prefix(to) + time.Now().UTC().Format("20060102-150405.000")
		err = c.Frozen(ctx, volume, func() error {
			brief, cancel := context.WithTimeoutCause(ctx, frozenTime, errSilent)
			defer cancel()
			_, err := c.API.CreateSnapshot(brief, client.CreateSnapshotRequest{User: c.User, File: volume, Name: name, MadeBy: client.ByBackup})
			return err
		})
		if client.Refused(err, client.InvalidStatus) && !cleaned {
			// A user over quota may have only a few backup snapshots, and killed backups leave theirs behind.
			cleaned = true
			if err := c.deleteOrphans(ctx, volume, to); err != nil {
				c.Log.Warn("cannot delete the snapshots of interrupted backups", "volume", volume, "error", err)
			}
			continue
		}
		if !errors.Is(err, errSilent) || time.Since(began) > c.Patience {
			return name, err
		}
		if _, err := c.volume(ctx, volume); err != nil { // which waits for a server
			return name, err
		}
	}
}

// errSilent: no server has said in time that there is a snapshot.
var errSilent = errors.New("no server has answered while the volume was frozen")

// settle decides what becomes of the snapshot of a backup that has ended. One that was made for the backup stays
// for the next one, if the backup is complete, and takes the place of earlier ones.
func (c *Cluster) finishSnapshot(ctx context.Context, h hold, s client.Snapshot, to *backup.Repository, own, complete bool) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), endTime)
	defer cancel()
	switch {
	case !own:
		return h.release(ctx)
	case !complete:
		return send(ctx, c, c.API.DeleteSnapshot, client.DeleteSnapshotRequest{User: c.User, UUID: s.UUID, Held: true})
	}
	if err := h.renew(ctx, baseTime); err != nil {
		return err
	}
	return c.deleteSnapshots(ctx, s.File, to, func(other client.Snapshot) bool { return other.SeqNum < s.SeqNum })
}

// deleteOrphans deletes the snapshots that were taken for a repository but belong to none of its backups.
func (c *Cluster) deleteOrphans(ctx context.Context, volume string, to *backup.Repository) error {
	all, err := to.List(ctx)
	if err != nil {
		return err
	}
	return c.deleteSnapshots(ctx, volume, to, func(s client.Snapshot) bool {
		return !slices.ContainsFunc(all, func(b backup.Backup) bool { return b.Snapshot == s.UUID })
	})
}

// deleteSnapshots deletes the obsolete ones among the snapshots of a volume that were taken for a repository.
func (c *Cluster) deleteSnapshots(ctx context.Context, volume string, to *backup.Repository, obsolete func(client.Snapshot) bool) error {
	for s, err := range client.All(func(p client.Page) ([]client.Snapshot, error) {
		reply, err := get(ctx, c, c.API.GetFileSnapshotInfo, client.SnapshotInfoRequest{User: c.User, File: volume, Made: true, Page: p})
		return reply.Snapshots, err
	}) {
		if err != nil {
			return err
		}
		if s.Status != client.SnapshotDone || !strings.HasPrefix(s.Name, prefix(to)) || !obsolete(s) {
			continue
		}
		if err := send(ctx, c, c.API.DeleteSnapshot, client.DeleteSnapshotRequest{User: c.User, UUID: s.UUID, Held: true}); err != nil {
			c.Log.Warn("cannot delete the snapshot of an earlier backup", "snapshot", s.File+"@"+s.Name, "error", err)
		}
	}
	return nil
}

// maxName is the API's limit, in bytes, for the owner of a hold and the purpose of a reservation.
const maxName = 255

// fitName makes text acceptable as such a name. Text that is too long or has unprintable characters
// is cleaned, shortened in the middle, and given a hash that keeps distinct texts distinct.
func fitName(text string) string {
	clean := strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return '?'
		}
		return r // invalid UTF-8 becomes U+FFFD
	}, text)
	if clean == text && len(text) <= maxName {
		return text
	}
	if half := (maxName - len("... (12345678)")) / 2; len(clean) > 2*half {
		clean = strings.ToValidUTF8(clean[:half]+"..."+clean[len(clean)-half:], "")
	}
	sum := sha256.Sum256([]byte(text))
	return fmt.Sprintf("%s (%x)", clean, sum[:4])
}

// hold keeps a snapshot from being deleted.
type hold struct {
	*Cluster
	uuid  string
	owner string
}

// renew holds the snapshot for some time from now on. Servers of an earlier version can't: there it is on the
// users not to delete the snapshot.
func (h hold) renew(ctx context.Context, d time.Duration) error {
	err := send(ctx, h.Cluster, h.API.HoldSnapshot, client.HoldSnapshotRequest{User: h.User, UUID: h.uuid, Owner: h.owner, Seconds: uint64(d.Seconds())})
	if unknown(err) {
		return nil
	}
	return err
}

func (h hold) release(ctx context.Context) error {
	err := send(ctx, h.Cluster, h.API.ReleaseSnapshot, client.ReleaseSnapshotRequest{User: h.User, UUID: h.uuid, Owner: h.owner})
	if unknown(err) {
		return nil
	}
	return err
}

// unknown reports whether a server refuses a request that it doesn't know, or not yet.
func unknown(err error) bool {
	return client.Refused(err, client.BadRequest) || client.Refused(err, client.NotSupported)
}

// keep renews the hold until ctx ends.
func (h hold) keep(ctx context.Context) {
	for sleep.For(ctx, holdTime/24) == nil {
		if err := h.renew(ctx, holdTime); err != nil && ctx.Err() == nil {
			h.Log.Warn("the snapshot is not held any longer", "error", err)
		}
	}
}
