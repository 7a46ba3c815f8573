package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/internal/phrase"
)

// RestoreAll restores each volume as a standby volume (see [client.Restored]), in steps that each apply
// one backup: first those of the snapshots that have clones, then the latest. The cluster holds all
// progress, so any machine can resume.
//
// The Device of a step's reservation names its backup. Two processes therefore share a reservation only
// if they write the same data, and otherwise one fences the other. A fill is the first step of a new,
// empty volume. Since nothing else has written to that, it resumes by skipping the allocated ranges.
const (
	devicePrefix = "standby "
	fillDevice   = devicePrefix + "fill %s %d"
	updateDevice = devicePrefix + "update %s %d"
)

// step is the application of one backup.
type step struct {
	backup backup.Backup
	base   *baseEntry // nil unless the backup is of a snapshot with clones
}

// time returns the time of the snapshot that the step creates.
func (s step) time() time.Time {
	if s.base != nil {
		return s.base.Time
	}
	return s.backup.Time
}

func (s step) device(format string) string {
	return fmt.Sprintf(format, s.backup.ID, s.backup.Time.UnixMicro())
}

// landmark is a snapshot of this cluster together with a backup of the same content.
type landmark struct {
	snapshot string         // UUID
	backup   *backup.Backup // nil if it was pruned
}

// volumeRestore holds the state of the restore of one volume.
type volumeRestore struct {
	*clusterRestore
	entry  volumeEntry
	group  *groupRestore   // nil if it is in none
	file   client.FileInfo // of this cluster's volume; zero until that exists
	before client.FileInfo // the same, at the start
	latest backup.Backup   // that the volume is to have

	activatesLast bool // see settleParents

	outcome           Outcome
	notes             []string
	lags, lacksShares bool     // see Result
	lost              []string // the bases that are damaged, as VOLUME@SNAPSHOT
	err               error
}

// restoreVolume restores a volume and records the result. It returns an error only if that would fail
// the other volumes too.
func (job *clusterRestore) restoreVolume(ctx context.Context, v volumeEntry) error {
	r := &volumeRestore{clusterRestore: job, entry: v, group: job.groups[v.group()]}
	r.outcome, r.err = r.run(ctx)
	job.work.Finish(v.ID)

	job.mu.Lock()
	job.attempted = append(job.attempted, r)
	job.mu.Unlock()

	switch {
	case stopsAll(ctx, r.err):
		return r.err
	case r.group != nil:
		job.endGroupMember(ctx, r)
	default:
		job.results.add(r.result(), r.err)
	}
	return nil
}

func (r *volumeRestore) result() Result {
	volume, notes := cmp.Or(r.file.File, r.entry.Path), r.notes
	keepsOwner := r.outcome == Skipped || r.outcome == Unchanged && r.file.User != root
	if r.entry.formerOwner != "" && !keepsOwner {
		notes = append(slices.Clone(notes), formerOwnerNote(volume, r.entry.formerOwner))
	}

	return Result{
		Volume: volume, Outcome: r.outcome, Time: r.latest.Time.UTC(), Note: strings.Join(notes, "; "),
		Lags: r.lags, LacksShares: r.lacksShares,
	}
}

// noteOnce adds a note to the result, unless that has it.
func (r *volumeRestore) noteOnce(note string) {
	if !slices.Contains(r.notes, note) {
		r.notes = append(r.notes, note)
	}
}

// localPath returns the path of the volume that belongs to a catalog entry, or "".
func (job *clusterRestore) localPath(id string) string {
	job.mu.Lock()
	defer job.mu.Unlock()
	return job.paths[id]
}

// lookUp sets r.file, if the volume exists.
func (r *volumeRestore) lookUp(ctx context.Context) (err error) {
	if at := r.localPath(r.entry.ID); at != "" {
		r.file, err = r.volume(ctx, at)
	}
	return err
}

func (r *volumeRestore) run(ctx context.Context) (outcome Outcome, err error) {
	if err := r.lookUp(ctx); err != nil {
		return "", err
	}
	r.before = r.file
	if err := r.recordLiveSource(ctx); err != nil {
		return "", err
	}
	err = r.chooseContent(ctx)
	if stateOf(r.file) == client.Standby && r.related() { // even without a backup to apply
		err = errors.Join(err, r.endShares(ctx, r.entry, r.file))
	}
	if err != nil {
		return "", err
	}
	if r.rewinds() {
		if skip, err := r.checkRewind(); skip || err != nil {
			return Skipped, err
		}
	}
	if r.entry.Deleting { // a backup that is newer than the catalog may show that the deletion was canceled
		r.entry.Deleting = r.catalog.entryOf(r.latest, r.entry).Deleting
	}
	switch {
	case r.entry.Deleting && r.file.Deleting && r.related(): // it accepts no writes
		return Unchanged, nil
	case r.inServiceAndCurrent(), r.frozen() && !r.mirrors(r.file.User):
		return Unchanged, r.completeShares(ctx)
	case r.frozen():
		return Unchanged, r.restoreSettingsAndShares(ctx)
	}
	if err := r.checkStepBack(ctx); err != nil {
		return "", fmt.Errorf("it stays at its backup of %s: %w", timeText(micros(r.file.Restored.Time)), err)
	}
	if err := r.cancelConversion(ctx); err != nil {
		return "", err
	}
	if outcome, err = r.restoreData(ctx); err != nil {
		return outcome, r.explainConversion(err)
	}
	if err := r.noteConflicts(ctx); err != nil || r.staged() {
		return outcome, err
	}
	return outcome, r.finish(ctx)
}

// recordLiveSource tells the cluster if the volume's source, which was deleted, exists again.
func (r *volumeRestore) recordLiveSource(ctx context.Context) error {
	wasDeleted := stateOf(r.file) == client.Standby && r.file.Restored.SourceDeleted
	if !wasDeleted || !r.related() || r.rewinds() {
		return nil
	}
	return r.setSourceDeleted(ctx, r.file, false)
}

// chooseContent selects the backup and the image that the volume is to have.
func (r *volumeRestore) chooseContent(ctx context.Context) error {
	if err := r.choose(ctx); err != nil {
		return fmt.Errorf("find its latest backup: %w", err)
	}
	if err := r.chooseImage(ctx); err != nil {
		return fmt.Errorf("find the backup of its newest image: %w", err)
	}
	return nil
}

// checkStepBack fails if the volume would return to an older backup only because a listing omits the backup
// that the volume has. The volume may be the last copy of that content.
func (r *volumeRestore) checkStepBack(ctx context.Context) error {
	had := r.file.Restored
	if had == nil || had.Source != r.entry.ID || r.Overwrite {
		return nil
	}
	applied := backup.Backup{ID: had.Source, Time: micros(had.Time)}
	misdated := applied.Time.After(time.Now())
	if misdated || !applied.Time.After(r.latest.Time) {
		return nil
	}

	if b, err := r.from.At(ctx, applied.ID, applied.Time); err == nil && r.lags {
		return r.checkSetDeleted(ctx, b)
	}
	return r.from.CheckDeleted(ctx, applied)
}

// checkSetDeleted fails unless b was never in a set, or another backup of its set was deleted on purpose.
func (r *volumeRestore) checkSetDeleted(ctx context.Context, b backup.Backup) (reason error) {
	for _, id := range b.Members {
		err := r.from.CheckDeleted(ctx, backup.Backup{ID: id, Time: b.Time})
		if err == nil {
			return nil
		}
		if !errors.Is(reason, backup.ErrVanished) {
			reason = err
		}
	}
	return reason
}

// inServiceAndCurrent reports whether an earlier call has completed the restore of the volume.
func (r *volumeRestore) inServiceAndCurrent() bool {
	return stateOf(r.file) != client.Standby && r.current() && !r.Overwrite && !r.Follow
}

// frozen reports whether the volume is a read-only copy of its source. The content of neither can have changed.
func (r *volumeRestore) frozen() bool {
	f := r.file
	return f.Readonly && (f.ID == r.entry.Source || f.Restored != nil && f.Restored.Source == r.entry.ID)
}

// finish restores the settings of a volume whose data is complete, and activates it unless it follows.
func (r *volumeRestore) finish(ctx context.Context) error {
	if had := r.before.Restored; had != nil && had.Time != 0 && (!r.Follow || had.Source != r.entry.ID || !micros(had.Time).Equal(r.latest.Time)) {
		r.from.Unretain(ctx, backup.Backup{ID: had.Source, Time: micros(had.Time)}, r.holder())
	}
	if err := r.restoreSettingsAndShares(ctx); err != nil || r.Follow {
		return err
	}
	if r.entry.Deleting && len(r.clones[r.entry.ID]) > 0 {
		r.activatesLast = true
		r.notes = append(r.notes, deletingNote)
		return nil
	}
	return r.activate(ctx)
}

// restoreSettingsAndShares restores the shares last, because a new owner would end them.
func (r *volumeRestore) restoreSettingsAndShares(ctx context.Context) error {
	if err := r.restoreSettings(ctx, r.entry, r.file); err != nil {
		return err
	}
	if err := r.restoreKind(ctx, r.entry, r.file); err != nil {
		return err
	}
	return r.restoreShares(ctx)
}

func (r *volumeRestore) activate(ctx context.Context) error {
	return send(ctx, r.Cluster, r.API.ActivateStandby, client.ActivateStandbyRequest{User: r.User, File: r.file.File})
}

// holder identifies the standing pins of this cluster.
func (job *clusterRestore) holder() string { return "standby\n" + job.cluster }

// current reports whether the volume's last update is complete, and applied the latest backup.
func (r *volumeRestore) current() bool {
	had := r.file.Restored
	return had != nil && r.file.Mark == "" && had.Source == r.entry.ID && micros(had.Time).Equal(r.latest.Time)
}

// restoreData applies the backups that the volume lacks, and leaves it on standby.
func (r *volumeRestore) restoreData(ctx context.Context) (Outcome, error) {
	steps, err := r.missingBases(ctx)
	if err != nil {
		return "", err
	}
	outcome := Updated
	switch {
	case r.file.ID == "" || r.unfinished():
		outcome = Restored
	case len(steps) == 0 && r.current() && stateOf(r.file) == client.Standby:
		if written, err := r.written(ctx, r.file); err != nil || !written {
			return Unchanged, cmp.Or(err, r.retain(ctx))
		}
	}
	steps = append(steps, step{backup: r.latest})
	if steps, err = r.resumeFill(ctx, steps); err != nil {
		return "", err
	}
	if r.file.ID != "" {
		if _, err := r.needsSaving(ctx); err != nil { // reject early, without disturbing the volume's user
			return "", err
		}
		if err := r.checkImagesIdle(); err != nil {
			return "", err
		}
	}
	if r.group.includes(r.entry) && r.group.blocked != nil {
		return "", r.group.blocked
	}
	if r.file.ID != "" {
		if err := r.restoreOwner(ctx, r.entry, r.file); err != nil { // or the former owner could read the new one's data
			return "", err
		}
	}
	for i, s := range steps {
		pin, err := r.from.Pin(ctx, s.backup, "restore\n"+r.cluster)
		if err != nil {
			return "", err
		}
		if err = r.apply(ctx, s); err == nil && s.backup.Time.Equal(r.latest.Time) {
			err = r.retain(ctx)
		}
		if dispensable := i < len(steps)-1; dispensable && r.passesOver(s, err) {
			err = r.lookUp(ctx)
		}
		if err != nil {
			pin.Suspend()
			return "", err
		}
		pin.Release(ctx)
	}
	return outcome, nil
}

// retain pins the latest backup as the base of the next update.
func (r *volumeRestore) retain(ctx context.Context) error {
	if !r.Follow {
		return nil
	}
	return r.from.Retain(ctx, r.latest, r.holder())
}

// snapshots returns the complete snapshots of the volume at a path, which may be empty, oldest first.
func (c *Cluster) snapshots(ctx context.Context, volume string) (all []client.Snapshot, err error) {
	if volume == "" {
		return nil, nil
	}
	for s, err := range client.All(func(p client.Page) ([]client.Snapshot, error) {
		reply, err := get(ctx, c, c.API.GetFileSnapshotInfo, client.SnapshotInfoRequest{User: c.User, File: volume, Made: true, Page: p})
		return reply.Snapshots, err
	}) {
		if err != nil {
			return nil, err
		}
		if s.Status == client.SnapshotDone {
			all = append(all, s)
		}
	}
	return all, nil
}

// takenAt returns the UUID of the snapshot with a given time, or "". A restored snapshot keeps the time
// of the original, so equal times mean equal content.
func takenAt(snapshots []client.Snapshot, t time.Time) string {
	for _, s := range snapshots {
		if micros(s.Time).Equal(t) {
			return s.UUID
		}
	}
	return ""
}

// optional converts the result of looking up a backup that the restore can do without.
func (*volumeRestore) optional(b backup.Backup, err error) (*backup.Backup, error) {
	if errors.Is(err, backup.ErrNoBackup) || errors.Is(err, backup.ErrDamaged) {
		return nil, nil
	}
	return &b, err
}

// resumeFill prepends the step of an interrupted fill from an older backup. Finishing that and then
// updating is faster than comparing everything that it has written.
func (r *volumeRestore) resumeFill(ctx context.Context, steps []step) ([]step, error) {
	if r.file.Mark == "" {
		return steps, nil
	}
	found, err := r.reservations(ctx, r.file.File)
	for _, had := range found {
		var id string
		var at uint64
		if n, _ := fmt.Sscanf(had.Device, fillDevice, &id, &at); n != 2 || id != r.entry.ID || had.Device == steps[0].device(fillDevice) {
			continue
		}
		if b, err := r.optional(r.from.At(ctx, id, micros(at))); b != nil && err == nil {
			return slices.Insert(steps, 0, step{backup: *b}), nil
		}
	}
	return steps, err
}

// reservations returns the reservations that steps hold on a volume.
func (c *Cluster) reservations(ctx context.Context, volume string) ([]client.Reservation, error) {
	found, err := get(ctx, c, c.API.GetReservations, client.ReservationsRequest{User: c.User, File: volume, Page: client.Page{Limit: 1 << 16}})
	return slices.DeleteFunc(found.Reservations, func(r client.Reservation) bool { return !strings.HasPrefix(r.Device, devicePrefix) }), err
}

// written reports whether a restored volume may differ from the snapshot of its last update.
func (c *Cluster) written(ctx context.Context, f client.FileInfo) (bool, error) {
	if f.Restored == nil || f.Restored.Snapshot == "" {
		return true, nil
	}
	found, err := get(ctx, c, c.API.GetFileSnapshotInfo, client.SnapshotInfoRequest{User: c.User, UUID: f.Restored.Snapshot})
	if client.Refused(err, client.NotExist) {
		return true, nil
	}
	if err != nil || len(found.Snapshots) != 1 || found.Snapshots[0].Status != client.SnapshotDone || found.Snapshots[0].FileLength != f.FileLength {
		return true, err
	}

	request := client.ChangedRangesRequest{User: c.User, File: f.File, Base: f.Restored.Snapshot}
	if f.Image != nil {
		request.Name = f.Image.Newest
		if request.Name == "" {
			return true, nil
		}
	}
	for {
		page, err := get(ctx, c, c.API.GetChangedRanges, request)
		request.Offset = page.Next
		if err != nil || len(page.Ranges) > 0 || page.Next == 0 {
			return len(page.Ranges) > 0, err
		}
	}
}

// related reports whether the volume is that of the catalog entry or its source, or was restored from either.
func (r *volumeRestore) related() bool {
	matches := func(id string) bool { return id == r.entry.ID || id == r.entry.Source }
	return matches(r.file.ID) || stateOf(r.file) != "" && matches(r.file.Restored.Source)
}

// needsSaving reports whether the volume has content of its own. That is an error without Overwrite.
func (r *volumeRestore) needsSaving(ctx context.Context) (bool, error) {
	f, state := r.file, stateOf(r.file)
	related := r.related()
	var why string
	switch {
	case !related && f.User != r.entry.Owner:
		return false, fmt.Errorf("another volume, which belongs to %s, has this path: rename or delete it", f.User)
	case state == client.Standby && f.Mark == client.Restoring && (related || r.Overwrite):
		return false, nil
	case state == "" || !related:
		why = "it already exists, and does not follow these backups"
	case state == client.FailedOver:
		why = "it is in service after a failover"
	default:
		if written, err := r.written(ctx, f); err != nil || !written {
			return false, err
		}
		why = "it was written in this cluster, or the snapshot of its last update is gone"
	}
	if !r.Overwrite {
		return true, fmt.Errorf("%s: to snapshot and overwrite it, %s", why, phrase.Overwrite)
	}
	return true, nil
}

// apply performs one step.
func (r *volumeRestore) apply(ctx context.Context, s step) error {
	bytes, err := r.leastGrowth(ctx, s)
	if err != nil {
		return err
	}
	if r.file.Mark == "" { // otherwise an earlier run may have written a part
		if err := r.checkSpace(ctx, r.poolOfVolume(), bytes); err != nil {
			return err
		}
	}
	if err := r.makeOrdinary(ctx); err != nil {
		return err
	}
	var held client.Reservation
	if r.file.ID == "" {
		held, err = r.create(ctx, s)
	} else {
		held, err = r.reserveFor(ctx, s)
	}
	if err != nil {
		return err
	}
	to := &standbyTarget{target: target{r.openCopy(held)}, cluster: r.Cluster, volume: held.File}
	if err = r.begin(ctx, s, held, to); err == nil {
		err = r.claimSpace(ctx, held, bytes)
	}
	if err == nil {
		err = r.write(ctx, s, held, to)
	}
	to.close(true)
	if err != nil {
		return err
	}
	return r.commit(ctx, s, held)
}

// commit completes a step whose data is written.
func (r *volumeRestore) commit(ctx context.Context, s step, held client.Reservation) error {
	commit := client.CommitUpdateRequest{
		User: r.User, UUID: held.UUID, Time: uint64(s.time().UnixMicro()), Bytes: s.backup.Size, Readonly: r.entry.ReadOnly, Base: s.base != nil,
		Encrypted: s.backup.Encrypted,
		Deleting:  r.entry.Deleting,
		Stage:     r.group.includes(r.entry) && len(r.group.entries) > 1,
	}
	if s.base != nil && !s.base.System {
		commit.Name = s.base.Name
	}
	if r.entry.Image != nil && s.base == nil && s.backup.Time.Equal(r.latest.Time) {
		commit.ImageTime = uint64(r.entry.Image.Time.UnixMicro())
		if err := r.restoreShares(ctx); err != nil { // or a failover right after the commit would find no guests
			return err
		}
	}

	err := r.whileOccupied(ctx, func() error { _, err := get(ctx, r.Cluster, r.API.CommitUpdate, commit); return err })
	if err != nil {
		return err
	}
	r.file, err = r.volume(ctx, held.File)
	return err
}

func (r *volumeRestore) poolOfVolume() string {
	if r.file.ID == "" {
		return r.pool(r.entry.Pool)
	}
	return poolOf(r.file)
}

// leastGrowth returns a lower bound of the bytes that a step writes. Only the update itself finds out which
// blocks differ, and a guess that is too high would block an update that fits.
func (r *volumeRestore) leastGrowth(ctx context.Context, s step) (uint64, error) {
	had, data := r.file.Restored, s.backup.Data()
	switch {
	case r.file.ID == "" && r.localPath(r.entry.Parent) == "":
		return data, nil
	case r.file.ID == "": // it may become a clone
		return 0, nil
	case had != nil && had.Time != 0:
		last, err := r.optional(r.from.At(ctx, had.Source, micros(had.Time)))
		if last == nil || err != nil || had.State != client.Standby {
			return 0, err
		}
		return data - min(data, last.Data()), nil
	}
	found, err := r.reservations(ctx, r.file.File)
	if slices.ContainsFunc(found, func(held client.Reservation) bool { return held.Device == s.device(fillDevice) }) {
		return data, err
	}
	return 0, err
}

// create creates and reserves the volume, as a clone if its source is one.
func (r *volumeRestore) create(ctx context.Context, s step) (client.Reservation, error) {
	if err := r.checkOwnerRemains(ctx); err != nil {
		return client.Reservation{}, err
	}

	v := r.entry
	request := client.CreateStandbyRequest{
		User: r.User, File: v.Path, Owner: v.Owner, Cluster: r.catalog.Cluster, Source: v.ID, FromShare: v.FromShare,
		Bytes: s.backup.Size, StripeUnit: v.StripeUnit, StripeCount: v.StripeCount, Poolset: r.pool(v.Pool),
		Machine: r.machine, Device: s.device(fillDevice), Purpose: fitName(phrase.Restore + s.backup.String()),
	}
	parent, err := r.parent(ctx, min(s.backup.Size, r.latest.Size))
	if err != nil {
		return client.Reservation{}, err
	}
	if err := r.lacking[v.Pool]; err != nil && parent.snapshot == "" { // a clone is in the pool of its parent
		return client.Reservation{}, err
	}
	if v.implied {
		r.notes = append(r.notes, "not in the catalog, so it has default settings")
	}
	if parent.snapshot != "" {
		request.Parent, request.Device = parent.snapshot, s.device(updateDevice)
	} else if v.Parent != "" {
		r.notes = append(r.notes, "restored as an independent volume, without its parent")
	}
	held, err := get(ctx, r.Cluster, r.API.CreateStandby, request)
	if err == nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.paths[v.ID] = v.Path
	}
	return held, err
}

// parent returns the snapshot of at most size bytes that the volume should be a clone of, if any: the one
// that its source was cloned from, or else the last update of that snapshot's volume.
// A guest's clone never gets the latter, because the guest could read that content until the restore has replaced it.
func (r *volumeRestore) parent(ctx context.Context, size uint64) (landmark, error) {
	at := r.localPath(r.entry.Parent)
	if at == "" {
		return landmark{}, nil
	}
	f, err := r.volume(ctx, at)
	if err != nil {
		return landmark{}, err
	}
	have, err := r.snapshots(ctx, at)
	have = slices.DeleteFunc(have, func(s client.Snapshot) bool { return s.FileLength > size })
	times := []time.Time{r.entry.ParentTime}
	if f.Restored != nil && f.Restored.Source == r.entry.Parent && !r.entry.FromShare {
		times = append(times, micros(f.Restored.Time))
	}
	for _, t := range times {
		if id := takenAt(have, t); id != "" {
			b, err := r.optional(r.from.At(ctx, r.entry.Parent, t))
			return landmark{id, b}, err
		}
	}
	return landmark{}, err
}

// reserveFor reserves the existing volume. It takes over from an interrupted run of the same step, and
// fences any other step.
func (r *volumeRestore) reserveFor(ctx context.Context, s step) (held client.Reservation, err error) {
	found, err := r.reservations(ctx, r.file.File)
	if err != nil {
		return held, err
	}
	for _, had := range found {
		if !had.Doubtful && (had.Device == s.device(fillDevice) || had.Device == s.device(updateDevice)) {
			return had, nil
		}
		if err := r.unreserve(ctx, had); err != nil {
			return held, err
		}
	}
	reserve := func() (err error) {
		held, err = get(ctx, r.Cluster, r.API.CreateReservation, client.CreateReservationRequest{
			User: r.User, File: r.file.File, Mark: client.Restoring,
			Machine: r.machine, Device: s.device(updateDevice), Purpose: fitName(phrase.Restore + s.backup.String()),
		})
		return err
	}
	if len(found) > 0 || stateOf(r.file) == client.Standby && r.file.Mark != "" {
		return held, r.whileOccupied(ctx, reserve)
	}
	return held, reserve()
}

// begin marks the reserved volume as incomplete, after saving any content of its own. If it fails
// before that, it leaves the volume as it was.
func (r *volumeRestore) begin(ctx context.Context, s step, held client.Reservation, to *standbyTarget) (err error) {
	defer func() {
		if err != nil && held.Mark == "" {
			err = errors.Join(err, r.unreserve(ctx, held))
		}
	}()
	if err := r.checkGateway(ctx, to.device, held); err != nil {
		return err
	}
	if r.file, err = r.volume(ctx, held.File); err != nil {
		return err
	}
	if s.backup.Size > r.file.FileLength {
		to.close(true) // a connection keeps the size that it started with
	}
	save, err := r.needsSaving(ctx)
	if err != nil {
		return err
	}
	if save {
		name := "before-overwrite-" + time.Now().UTC().Format("20060102-150405.000")
		if _, err := get(ctx, r.Cluster, r.API.CreateSnapshot, client.CreateSnapshotRequest{User: r.User, File: held.File, Name: name}); err != nil {
			return fmt.Errorf("save its content before overwriting it: %w", err)
		}
		r.notes = append(r.notes, "its previous content is in snapshot "+name)
		if r.entry.Image != nil {
			r.notes = append(r.notes, "to roll back to that, first run localsnap image disable")
		}
	}
	return send(ctx, r.Cluster, r.API.BeginUpdate, client.BeginUpdateRequest{
		User: r.User, UUID: held.UUID, Cluster: r.catalog.Cluster, Source: r.entry.ID, Bytes: s.backup.Size, Overwrite: save,
	})
}

// write makes the content of the volume durably equal to the step's backup.
func (r *volumeRestore) write(ctx context.Context, s step, held client.Reservation, to *standbyTarget) (err error) {
	if held.Device == s.device(fillDevice) {
		return r.fill(ctx, s.backup, r.from, &to.target, r.work)
	}
	base, err := r.nearest(ctx)
	if err != nil {
		return err
	}
	to.since = base.snapshot
	if base.backup == nil {
		r.notes = append(r.notes, "compared in full, because the repository has no backup of its previous content")
	}
	if err := r.from.Update(ctx, base.backup, s.backup, to, int64(max(r.file.FileLength, s.backup.Size)), r.work); err != nil {
		return err
	}
	return to.do(ctx, func(remote *nbd.Remote) error { return remote.Flush(ctx) })
}

// nearest returns the landmark from which the volume has probably changed least, or none. Any landmark
// gives the right result, because the update also examines what has changed since its snapshot.
func (r *volumeRestore) nearest(ctx context.Context) (landmark, error) {
	have, err := r.snapshots(ctx, r.file.File)
	if err != nil {
		return landmark{}, err
	}
	own, err := r.optional(r.from.Latest(ctx, r.file.ID)) // of a volume that was in service here
	if err != nil {
		return landmark{}, err
	}
	for _, s := range slices.Backward(have) {
		var b *backup.Backup
		switch had := r.file.Restored; {
		case own != nil && own.Snapshot == s.UUID:
			b = own
		case had != nil && had.Snapshot == s.UUID:
			b, err = r.optional(r.from.At(ctx, had.Source, micros(had.Time)))
		case had != nil && had.Staged == s.UUID:
			b, err = r.optional(r.from.At(ctx, had.Source, micros(s.Time)))
		case r.entry.hasBase(micros(s.Time)) && !r.isFaultyImage(micros(s.Time)):
			b, err = r.optional(r.baseBackup(ctx, micros(s.Time)))
		}
		if b != nil || err != nil {
			return landmark{s.UUID, b}, err
		}
	}
	parent, err := r.parent(ctx, r.file.FileLength)
	if err != nil || parent.backup == nil {
		return landmark{}, err
	}
	_, err = get(ctx, r.Cluster, r.API.GetChangedRanges, client.ChangedRangesRequest{User: r.User, File: r.file.File, Base: parent.snapshot, Length: 4096})
	if client.Refused(err, client.NotSupported) { // the volume is not a clone of it
		return landmark{}, nil
	}
	return parent, err
}

// standbyTarget implements backup.UpdateTarget.
type standbyTarget struct {
	target
	cluster *Cluster
	volume  string
	since   string // UUID of the snapshot that equals the base of the update
}

func (t *standbyTarget) Read(ctx context.Context, off, n int64) (data []byte, err error) {
	err = t.do(ctx, func(r *nbd.Remote) (err error) { data, err = r.Read(ctx, off, n); return err })
	return data, err
}

func (t *standbyTarget) Zero(ctx context.Context, off, n int64) error {
	return t.do(ctx, func(r *nbd.Remote) error { return r.Zero(ctx, off, n, true) })
}

func (t *standbyTarget) Diverged(ctx context.Context, off, n int64) (ranges []backup.Range, err error) {
	for end := off + n; ; {
		found, err := get(ctx, t.cluster, t.cluster.API.GetChangedRanges, client.ChangedRangesRequest{
			User: t.cluster.User, File: t.volume, Base: t.since, Offset: uint64(off), Length: uint64(end - off),
		})
		for _, r := range found.Ranges {
			ranges = join(ranges, int64(r.Offset), int64(r.Length))
		}
		if off = int64(found.Next); err != nil || off == 0 {
			return ranges, err
		}
	}
}
