package transfer

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/internal/quote"
)

// A restore recreates the newest image of an image volume as a base. The volume stays ordinary while it is on standby,
// because updates write to it. The cluster converts it at its activation. Each update names its image, so that the
// cluster does not mistake a newer snapshot for the volume's content.

// settingsOf returns the settings that a backup has recorded. They are zero if it has none.
func settingsOf(b backup.Backup) (v volumeEntry) {
	if json.Unmarshal(b.Settings, &v) != nil {
		return volumeEntry{}
	}
	return v
}

// chooseImage decides whether the volume becomes an image volume, and makes its image a base. The newer one of the
// catalog and the latest backup decides, but the catalog only if its image has a backup.
func (r *volumeRestore) chooseImage(ctx context.Context) error {
	recorded, image := settingsOf(r.latest), r.entry.Image
	backupIsNewer := r.latest.Time.After(cmp.Or(r.entry.listed, r.catalog.Time))
	switch {
	case backupIsNewer || r.entry.implied:
		image = recorded.Image
	case image != nil:
		stored, err := r.optional(r.from.At(ctx, r.entry.ID, image.Time))
		if err != nil {
			return err
		}
		if stored == nil {
			image = recorded.Image
		}
	}

	r.entry.Image, r.entry.imageChosen = image, true
	if image == nil {
		return nil
	}
	r.entry.addImageBase()
	if backupIsNewer {
		r.entry.hideWithdrawnImages(r.latest.Time)
	}

	// An older backup may name guests that were removed since. The guests of one owner are not those of another.
	guestsApply := backupIsNewer && r.latest.User == r.entry.Owner
	if guestsApply && recorded.Guests != nil {
		r.entry.setShare(image.Time, r.freed.presentGuests(*recorded.Guests, r.latest.Time))
	}
	return nil
}

// addImageBase makes v.Image a base with a name, even if the source has hidden that snapshot since.
func (v *volumeEntry) addImageBase() {
	v.Hidden = slices.DeleteFunc(slices.Clone(v.Hidden), v.isImage)
	v.Bases = slices.DeleteFunc(slices.Clone(v.Bases), func(b baseEntry) bool { return b.System && v.isImage(b.Time) })
	if !v.hasBase(v.Image.Time) {
		v.Bases = append(v.Bases, *v.Image)
	}
}

// hideWithdrawnImages hides the bases that the owner has deleted since the catalog was written. v.Image was the newest
// image at newestAt, so each image between those two times was gone by then. Only their clones still need them.
func (v *volumeEntry) hideWithdrawnImages(newestAt time.Time) {
	for i, base := range v.Bases {
		if !base.System && base.Time.After(v.Image.Time) && base.Time.Before(newestAt) {
			v.Bases[i] = baseEntry{Time: base.Time, System: true}
			v.Hidden = append(v.Hidden, base.Time)
			v.setShare(base.Time, shareEntry{})
		}
	}
}

// setShare replaces the guests of the base with a time.
func (v *volumeEntry) setShare(t time.Time, guests shareEntry) {
	v.Shares = slices.DeleteFunc(slices.Clone(v.Shares), func(e shareEntry) bool { return e.Time.Equal(t) })
	if guests.exists() {
		guests.Time = t
		v.Shares = append(v.Shares, guests)
	}
}

// awaitsGuests reports whether the guests of s are not known yet. The catalog cannot name those of an image that is
// newer than itself. Only the latest backup can, once chooseImage has read it.
func (v volumeEntry) awaitsGuests(s client.Snapshot) bool {
	return v.Image != nil && !v.imageChosen && micros(s.Time).After(v.listed)
}

// baseBackup returns a backup with the content of the base of a time. For the image, that is the latest backup,
// so that the restore depends on no other.
func (r *volumeRestore) baseBackup(ctx context.Context, t time.Time) (backup.Backup, error) {
	if r.latest.ImageTime.Equal(t) {
		return r.latest, nil
	}
	return r.from.At(ctx, r.entry.ID, t)
}

// isFaultyImage reports whether the base of a time is the image, and a backup has corrected its blocks since the
// volume's last update. The volume's copy of that image then has the wrong blocks.
func (r *volumeRestore) isFaultyImage(t time.Time) bool {
	had := r.before.Restored
	wasUpdated := had != nil && had.Time != 0
	return wasUpdated && r.latest.ImageTime.Equal(t) && r.latest.Healed.After(micros(had.Time))
}

// isOriginalImage reports whether s is an image that this site had before the other site took over. No restore has
// created it, so it stays, unless the other site has returned to an older image.
func (r *volumeRestore) isOriginalImage(s client.Snapshot) bool {
	beforeFailover := r.file.ID == r.entry.Source && !micros(s.Time).After(r.latest.SourceTime)
	return r.entry.Image != nil && beforeFailover && !micros(s.Time).After(r.entry.Image.Time)
}

// checkImagesIdle fails if the volume is an image volume that no restore can overwrite at present.
func (r *volumeRestore) checkImagesIdle() error {
	switch f := r.file; {
	case f.Image == nil:
	case f.Image.Doubtful:
		return fmt.Errorf("it is an image volume that awaits localsnap image confirm, so no snapshot can save its content; %s", r.restoreHint(r.latest))
	case f.Image.Draft != nil:
		return fmt.Errorf("a job on %s has a draft of it: wait for that job, or end its draft with localsnap reservation delete %s", f.Image.Draft.Machine, f.Image.Draft.Export())
	}
	return nil
}

// makeOrdinary converts an image volume that is about to be updated. It then has the content of its newest image.
func (r *volumeRestore) makeOrdinary(ctx context.Context) error {
	f := r.file
	if f.Image == nil {
		return nil
	}
	if f.Image.Newest != "" {
		if err := r.checkGatewayOf(ctx, client.Snapshot{File: f.File, Name: f.Image.Newest}, r.from.ID()); err != nil {
			return err
		}
	}

	err := r.whileOccupied(ctx, func() error {
		return send(ctx, r.Cluster, r.API.DisableImages, client.DisableImagesRequest{User: r.User, File: f.File})
	})
	if err == nil {
		r.file.Image = nil
	}
	return err
}

// explainConversion completes the error of an update that may have left an image volume ordinary.
func (r *volumeRestore) explainConversion(err error) error {
	if r.before.Image == nil || r.file.Image != nil {
		return err
	}
	return fmt.Errorf("%w; it keeps its images, but jobs cannot save to it until its restore is complete: repeat the command", err)
}

func (v volumeEntry) hasBase(t time.Time) bool {
	return slices.ContainsFunc(v.Bases, func(b baseEntry) bool { return b.Time.Equal(t) })
}

// isImage reports whether the base of a time must be a user snapshot, so that jobs can start from it.
func (v volumeEntry) isImage(t time.Time) bool { return v.Image != nil && v.Image.Time.Equal(t) }

// restoreKind tells the cluster whether the standby volume f becomes an image volume at its activation.
func (job *clusterRestore) restoreKind(ctx context.Context, v volumeEntry, f client.FileInfo) error {
	switch wanted := v.Image != nil; {
	case stateOf(f) != client.Standby || wanted == f.ImagesPending:
		return nil
	case !wanted:
		return send(ctx, job.Cluster, job.API.DisableImages, client.DisableImagesRequest{User: job.User, File: f.File})
	}

	_, err := get(ctx, job.Cluster, job.API.EnableImages, client.EnableImagesRequest{User: job.User, File: f.File, AtActivation: true})
	return err
}

// cancelConversion runs before the content of an ordinary volume is written to a standby volume. If the conversion were
// still pending after that update, a failover would make an older image the volume's content.
func (r *volumeRestore) cancelConversion(ctx context.Context) error {
	getsUpdate := r.file.ImagesPending && (r.Overwrite || r.related())
	if !getsUpdate || r.entry.Image != nil {
		return nil
	}
	return r.restoreKind(ctx, r.entry, r.file)
}

// keepWritesAsImage takes a snapshot of a standby volume if its activation will make it an image volume. An image
// volume keeps its content only in snapshots, so it would otherwise lose the writes since its last update.
func (c *Cluster) keepWritesAsImage(ctx context.Context, f client.FileInfo) error {
	if !f.ImagesPending {
		return nil
	}

	name := "written-after-" + micros(f.Restored.Time).Format("20060102-150405.000")
	request := client.CreateSnapshotRequest{User: c.User, File: f.File, Name: name}
	_, err := get(ctx, c, c.API.CreateSnapshot, request)
	if client.Refused(err, client.Exists) { // an interrupted failover has taken it, and it may lack later writes
		request.Name = "written-until-" + time.Now().UTC().Format("20060102-150405.000")
		_, err = get(ctx, c, c.API.CreateSnapshot, request)
	}
	if err != nil {
		return fmt.Errorf("save the writes since its last update: %w; to activate it as an ordinary volume, run localsnap image disable %s", err, quote.Argument(f.File))
	}
	return nil
}

// convertRestored makes a volume an image volume, if it was restored from the backup of one.
func (c *Cluster) convertRestored(ctx context.Context, volume string, b backup.Backup) error {
	image := settingsOf(b).Image
	if image == nil {
		return nil
	}

	err := c.whileOccupied(ctx, func() error {
		_, err := get(ctx, c, c.API.EnableImages, client.EnableImagesRequest{User: c.User, File: volume, Name: image.Name})
		return err
	})
	if err != nil {
		return fmt.Errorf("%w; the data is restored, but %s is an ordinary volume: convert it with localsnap image enable %s", err, volume, quote.Argument(volume))
	}
	return nil
}
