// Package transfer copies volumes between a cluster and a backup repository. It is an ordinary client
// of the cluster: it uses the HTTP API, and reads and writes through a gateway over NBD.
//
// A backup reads from a snapshot, on which it places a hold. The snapshot of the latest backup is retained
// as the base from which the next backup computes the changed ranges. A restore creates a new volume,
// which other clients cannot use until it is complete.
//
// [Cluster.BackupAll] also writes a catalog of the volumes and their settings (catalog.go), which
// [Cluster.RestoreAll] recreates or follows in another cluster (standby.go).
//
// A run uploads shared data a few times at most. It compares a base with the volume's backup that is nearest in time,
// and a new clone with its own base. If it cannot save that base, as with an owner's token, it compares the new clones
// of a volume with each other. It compares a flattened clone's first backup with that of a relative, and the drives
// report which blocks the two still share.
//
// A backup of an image records its guests. A restore uses them only if the backup is newer than the catalog, and has
// the same owner. Otherwise it uses the catalog's shares.
package transfer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/internal/paths"
	"github.com/localsnap/localsnap/internal/phrase"
	"github.com/localsnap/localsnap/internal/quote"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Cluster is a user's connection to a cluster.
type Cluster struct {
	API      *client.Client
	User     string
	Gateway  nbd.Client
	Patience time.Duration // how long to retry while a gateway or metadata server is unreachable
	Log      *slog.Logger

	// Remote means that the token of API may open data. Import and Export then use Gateway only if that has an address
	// and belongs to the same cluster. Otherwise they reach the data through the metadata servers.
	Remote bool

	// Note, if set, receives what the operator should know about a restore, beside its results.
	Note func(text string)

	// Job is the name of the backup job that the backups belong to, if any.
	Job string

	// Fill lets a restore or an import fill its pool up to the margin. Otherwise it stops at 90% of the fullest
	// drive while other volumes are open for writing.
	Fill bool

	// FirstPatience, if it is not 0, replaces Patience for the gateway until that has responded once.
	// A wrong address then fails quickly.
	FirstPatience time.Duration

	// Frozen flushes this machine's writes to a volume, blocks further writes, and calls take, which
	// creates the snapshot. Only Backup uses it.
	Frozen func(ctx context.Context, volume string, take func() error) error

	readTimeout time.Duration              // for each read of a backup; 0 for none
	siblings    siblings                   // see chainSiblings and chainFlattened
	parents     map[string]backup.Relative // by the ID of a clone, its parent when the run began
	reached     uint32                     // 1 once the gateway has responded; accessed atomically, and copied with the Cluster
}

const (
	// holdTime is the duration of the hold while a backup runs; it is renewed. baseTime is the duration
	// of the hold that retains the snapshot for the next backup.
	holdTime = 24 * time.Hour
	baseTime = 90 * 24 * time.Hour
	// cleanupTime bounds a cleanup that runs even if its command was canceled.
	cleanupTime = 10 * time.Second
	// frozenTime bounds how long the volume's writers are blocked while no metadata server responds.
	frozenTime = 10 * time.Second
)

// get sends an API request with c.Patience as its timeout.
func get[Request, Reply any](ctx context.Context, c *Cluster, do func(context.Context, Request) (Reply, error), request Request) (Reply, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, c.Patience, fmt.Errorf("no metadata server responded within %v", c.Patience))
	defer cancel()
	return do(ctx, request)
}

// send is get for a request without a result.
func send[Request any](ctx context.Context, c *Cluster, do func(context.Context, Request) error, request Request) error {
	_, err := get(ctx, c, func(ctx context.Context, r Request) (struct{}, error) { return struct{}{}, do(ctx, r) }, request)
	return err
}

// errOld means that the servers do not report volume IDs.
var errOld = errors.New("the metadata servers are older than this program: upgrade them first")

// Backup backs up the named snapshot of a volume. If name is empty, it takes a new snapshot. If the
// volume is in a group, it then backs up all members from the same instant, and fails if one of them does.
func (c *Cluster) Backup(ctx context.Context, volume, name string, to *backup.Repository, w *backup.Work) (made backup.Backup, err error) {
	v, err := c.volume(ctx, volume)
	if err != nil {
		return made, err
	}
	if v.ID == "" {
		return made, errOld
	}
	if name == "" {
		return c.backUpWithGroup(ctx, v, to, w)
	}

	w.Expect(v.ID, c.estimate(ctx, v, to, w))
	defer w.Finish(v.ID)
	return c.backUpSnapshot(ctx, v, name, reason{}, to, w)
}

// A reason says why a snapshot is backed up. It is zero for an explicit backup of a user's snapshot.
type reason struct {
	own  bool          // the snapshot was taken for this backup
	set  []string      // the IDs of the volumes of a group that were snapshotted together
	base *backup.Claim // the catalog that needs the snapshot as a base

	// image means that the snapshot is the newest image, and stands for the volume's content at the time now.
	image bool
	now   time.Time // set by backUpSnapshot
}

// backUpSnapshot backs up a snapshot of v.
func (c *Cluster) backUpSnapshot(ctx context.Context, v client.FileInfo, name string, why reason, to *backup.Repository, w *backup.Work) (made backup.Backup, err error) {
	volume, own := v.File, why.own
	who, err := c.identify(ctx)
	if err != nil {
		return made, err
	}
	reply, err := get(ctx, c, c.API.GetFileSnapshotInfo, client.SnapshotInfoRequest{User: c.User, File: volume, Name: name})
	if err == nil && len(reply.Snapshots) != 1 {
		err = fmt.Errorf("the server lists %d snapshots as %s@%s", len(reply.Snapshots), volume, name)
	}
	if err != nil {
		return made, err
	}
	s := reply.Snapshots[0]
	switch {
	case why.image:
		why.now, err = c.checkGatewayAndClock(ctx, s, to.ID())
	case !own: // another cluster may have a snapshot of the same name
		err = c.checkGatewayOf(ctx, s, to.ID())
	}
	if err != nil {
		return made, err
	}
	h := hold{c, s.UUID, fitName(phrase.BackupHold + to.String())}
	if err := h.begin(ctx, holdTime); err != nil {
		return made, err
	}
	held, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() { defer close(done); h.keep(held) }()
	defer func() {
		stop()
		<-done
		// A failed cleanup does not fail the backup: holds expire, and the next backup deletes old snapshots.
		if err := c.finishSnapshot(ctx, h, v, s, to, why, err == nil); err != nil {
			c.Log.Warn("cannot clean up the backup's snapshot", "snapshot", volume+"@"+name, "err", err)
		}
	}()
	if err := c.checkPath(ctx, v); err != nil { // or s may be of another volume
		return made, err
	}
	v.Deleting = v.Deleting && (own || why.image) // an earlier snapshot may be from before the deletion
	made, err = c.upload(ctx, who.cluster, v, s, why, to, w)
	if errors.Is(err, nbd.ErrUnknownExport) {
		err = cmp.Or(c.checkGatewayOf(ctx, s, to.ID()), err)
	}
	if err != nil {
		return made, err
	}
	record := client.RecordBackupRequest{User: c.User, UUID: s.UUID}
	if !made.Healed.IsZero() {
		record.Healed = uint64(made.Healed.UnixMicro())
	}
	err = send(ctx, c, c.API.RecordBackup, record)
	retired := (s.Shared() || v.Image != nil) && snapshotGone(err) // its owner has deleted it meanwhile
	if err != nil && !retired {
		c.Log.Warn("the backup is complete, but the cluster could not record it", "backup", made, "err", err)
	}
	return made, nil
}

// upload stores the snapshot s of v in a repository, together with the volume's settings.
func (c *Cluster) upload(ctx context.Context, cluster string, v client.FileInfo, s client.Snapshot, why reason, to *backup.Repository, w *backup.Work) (backup.Backup, error) {
	entry := describeVolume(v)
	if v.Image != nil {
		entry.Image, entry.Guests = imageEntry(s), guestsEntry(s)
	}
	settings, err := encode(entry)
	if err != nil {
		return backup.Backup{}, err
	}
	b := backup.Backup{
		Volume: v.File, ID: v.ID, User: s.User, Size: s.FileLength, Encrypted: s.Encrypted,
		Time: micros(s.Time).Local(), Snapshot: s.UUID, Cluster: cluster, Job: c.Job,
		Group: entry.Group, Members: why.set, Pool: poolOf(v), Settings: settings,
	}
	if why.image {
		b.Time, b.ImageTime = why.now.Local(), micros(s.Time)
	}
	if had := v.Restored; had != nil && had.State != client.Standby {
		b.Source, b.SourceTime = had.Source, micros(had.Time)
	}

	from := c.openSnapshot(v, s)
	defer from.close(true)
	if why.base != nil {
		return to.CreateBase(ctx, b, *why.base, from, w)
	}
	return to.Create(ctx, b, from, w)
}

func (c *Cluster) volume(ctx context.Context, path string) (client.FileInfo, error) {
	found, err := get(ctx, c, c.API.ListFile, client.ListFileRequest{User: c.User, File: path})
	switch {
	case err != nil:
		return client.FileInfo{}, err
	case len(found.FileInfos) != 1 || found.FileInfos[0].Type != client.Volume:
		return client.FileInfo{}, fmt.Errorf("%s is not a volume", path)
	}
	return found.FileInfos[0], nil
}

// checkPath fails unless a volume still has its path.
func (c *Cluster) checkPath(ctx context.Context, v client.FileInfo) error {
	now, err := c.volume(ctx, v.File)
	if err == nil && now.ID != v.ID {
		return fmt.Errorf("another volume has taken the path %s: repeat the backup", v.File)
	}
	return err
}

// errDeleted means that a volume was deleted after it was listed.
var errDeleted = errors.New("deleted meanwhile")

// current returns the present state of a volume that was listed earlier, under whatever path it has now.
func (c *Cluster) current(ctx context.Context, listed client.FileInfo) (client.FileInfo, error) {
	found, err := get(ctx, c, c.API.ListFile, client.ListFileRequest{User: c.User, ID: listed.ID, File: listed.File})
	if client.Refused(err, client.NotExist) {
		return listed, errDeleted
	}
	if err != nil {
		return listed, err
	}
	if len(found.FileInfos) != 1 || found.FileInfos[0].ID != listed.ID {
		return listed, errors.New("another volume has taken its path")
	}
	f := found.FileInfos[0]
	deferredSince := f.Deleting && !listed.Deleting
	if deferredSince || paths.Within(f.File, client.RecycleBin) {
		return listed, errDeleted
	}
	return f, nil
}

// prefix returns the name prefix of the snapshots taken for a repository.
func prefix(to *backup.Repository) string { return SnapshotPrefix(to.ID()) }

// SnapshotPrefix returns the name prefix of the snapshots that backups take for the repository with an ID.
func SnapshotPrefix(repositoryID string) string { return fmt.Sprintf("backup-%.8s-", repositoryID) }

// snapshot takes a snapshot for a backup and returns its name.
func (c *Cluster) snapshot(ctx context.Context, volume string, to *backup.Repository) (string, error) {
	return c.snapshotWith(ctx, []string{volume}, to, func(ctx context.Context, name string) error {
		_, err := c.API.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: c.User, File: volume, Name: name, MadeBy: client.ByBackup, AnySize: true})
		return err
	})
}

// snapshotWith calls create to snapshot volumes for a backup, and returns the name of the snapshots. While no
// server responds it retries, and thaws the volumes between attempts.
func (c *Cluster) snapshotWith(ctx context.Context, volumes []string, to *backup.Repository, create func(ctx context.Context, name string) error) (name string, err error) {
	take := func() error {
		brief, cancel := context.WithTimeoutCause(ctx, frozenTime, errFrozenTimeout)
		defer cancel()
		return create(brief, name)
	}
	for _, volume := range slices.Sorted(slices.Values(volumes)) { // Frozen takes a lock, and a fixed order prevents deadlock
		inner := take
		take = func() error { return c.Frozen(ctx, volume, inner) }
	}
	cleaned := false
	for began := time.Now(); ; {
		// Each attempt uses a new name: a request that timed out may have been applied after the thaw.
		name = prefix(to) + time.Now().UTC().Format("20060102-150405.000")
		err = take()
		if client.Refused(err, client.InvalidStatus) && !cleaned {
			// A user over quota may have only a few backup snapshots, and killed backups leave theirs behind.
			cleaned = true
			for _, volume := range volumes {
				if err := c.deleteOrphans(ctx, volume, to); err != nil {
					c.Log.Warn("cannot delete the snapshots of interrupted backups", "volume", volume, "err", err)
				}
			}
			continue
		}
		if !errors.Is(err, errFrozenTimeout) || time.Since(began) > c.Patience {
			return name, err
		}
		if _, err := c.volume(ctx, volumes[0]); err != nil { // blocks until a server responds
			return name, err
		}
	}
}

var errFrozenTimeout = errors.New("no metadata server responded while the volume was frozen")

// finishSnapshot cleans up after a backup. A user's snapshot is released. A snapshot taken for the backup
// is deleted if the backup failed; otherwise it replaces the earlier ones as the next base.
func (c *Cluster) finishSnapshot(ctx context.Context, h hold, v client.FileInfo, s client.Snapshot, to *backup.Repository, why reason, complete bool) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTime)
	defer cancel()
	newestImage := isNewestImage(v, s) && why.base == nil // a save may have replaced a base since v was read
	switch {
	case newestImage && complete:
		return c.keepImage(ctx, h, v)
	case newestImage: // an earlier backup may need the hold, which now expires sooner
		return nil
	case !why.own:
		return h.release(ctx)
	case !complete:
		return send(ctx, c, c.API.DeleteSnapshot, client.DeleteSnapshotRequest{User: c.User, UUID: s.UUID, Held: true})
	}
	if err := h.renew(ctx, baseTime); err != nil {
		return err
	}
	v, err := c.current(ctx, v) // its old path may be another volume's by now
	if err != nil {
		return err
	}
	return c.deleteSnapshots(ctx, v.File, to, func(other client.Snapshot) bool { return other.SeqNum < s.SeqNum })
}

// deleteOrphans deletes the snapshots that were taken for a repository but belong to none of its backups.
// It requests each backup by name, because a listing may omit some.
func (c *Cluster) deleteOrphans(ctx context.Context, volume string, to *backup.Repository) error {
	v, err := c.volume(ctx, volume)
	if err != nil {
		return err
	}
	return c.deleteSnapshots(ctx, volume, to, func(s client.Snapshot) bool {
		return to.CheckDeleted(ctx, backup.Backup{ID: v.ID, Time: micros(s.Time)}) == nil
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
		if s.Status == client.SnapshotDeleting || !strings.HasPrefix(s.Name, prefix(to)) || !obsolete(s) {
			continue
		}
		if err := send(ctx, c, c.API.DeleteSnapshot, client.DeleteSnapshotRequest{User: c.User, UUID: s.UUID, Held: true}); err != nil {
			c.Log.Warn("cannot delete the snapshot of an earlier backup", "snapshot", s.File+"@"+s.Name, "err", err)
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
		if !quote.Visible(r) {
			return '?'
		}
		return r // invalid UTF-8 becomes U+FFFD
	}, strings.TrimSpace(text))
	if clean == text && len(text) <= maxName {
		return text
	}
	if half := (maxName - len("... (12345678)")) / 2; len(clean) > 2*half {
		clean = strings.ToValidUTF8(clean[:half]+"..."+clean[len(clean)-half:], "")
	}
	sum := sha256.Sum256([]byte(text))
	return fmt.Sprintf("%s (%x)", clean, sum[:4])
}

// hold protects a snapshot from deletion.
type hold struct {
	*Cluster
	uuid  string
	owner string
}

// begin is the first renew. A snapshot that has the maximum number of holds is read without another.
func (h hold) begin(ctx context.Context, d time.Duration) error {
	err := h.renew(ctx, d)
	if client.Refused(err, client.InvalidStatus) {
		h.Log.Warn("cannot hold the snapshot; do not delete it before this command ends", "err", err)
		return nil
	}
	return err
}

// renew holds the snapshot for d from now.
func (h hold) renew(ctx context.Context, d time.Duration) error {
	return send(ctx, h.Cluster, h.API.HoldSnapshot, client.HoldSnapshotRequest{User: h.User, UUID: h.uuid, Owner: h.owner, Seconds: uint64(d.Seconds()), AnySize: true})
}

func (h hold) release(ctx context.Context) error {
	return send(ctx, h.Cluster, h.API.ReleaseSnapshot, client.ReleaseSnapshotRequest{User: h.User, UUID: h.uuid, Owner: h.owner})
}

// keep renews the hold until ctx ends.
func (h hold) keep(ctx context.Context) {
	for sleep.For(ctx, holdTime/24) == nil {
		if err := h.renew(ctx, holdTime); err != nil && ctx.Err() == nil {
			h.Log.Warn("cannot renew the hold on the snapshot", "err", err)
		}
	}
}
