package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// The current content of an image volume may be a job's unsaved work, so a backup takes no snapshot of it. It stores
// the newest image instead, and holds that image, so that the next backup can be incremental. The backup has the time
// of its run, even if the image has not changed. restoreimage.go restores it.

// errNoImage means that an image volume has no content yet.
var errNoImage = errors.New("it has no image yet")

// errLastImageDeleted means that an image volume has content, but no image that a backup could store.
var errLastImageDeleted = errors.New("its last image was deleted: to use the content that it keeps, run localsnap image disable")

// newestImage returns the name of the image that stands for the content of the image volume v.
func newestImage(v client.FileInfo) (string, error) {
	switch {
	case v.Image.Doubtful:
		return "", fmt.Errorf("the metadata was restored, so the images of %s may have lost their data: its owner must confirm one with localsnap image confirm", v.File)
	case v.Image.Kept:
		return "", fmt.Errorf("%s: %w", v.File, errLastImageDeleted)
	case v.Image.Newest == "":
		return "", fmt.Errorf("%s: %w", v.File, errNoImage)
	}
	return v.Image.Newest, nil
}

// backUpImage backs up the newest image of v.
func (c *Cluster) backUpImage(ctx context.Context, v client.FileInfo, to *backup.Repository, w *backup.Work) (backup.Backup, error) {
	const attempts = 3 // a save can delete the image before the backup holds it
	for attempt := 1; ; attempt++ {
		name, err := newestImage(v)
		if err != nil {
			return backup.Backup{}, err
		}

		made, err := c.backUpSnapshot(ctx, v, name, reason{image: true}, to, w)
		if !snapshotGone(err) || attempt == attempts {
			return made, err
		}

		now, lookErr := c.current(ctx, v)
		if lookErr != nil || now.Image == nil {
			return made, err
		}
		v = now
	}
}

func isNewestImage(v client.FileInfo, s client.Snapshot) bool {
	return v.Image != nil && s.Name != "" && s.Name == v.Image.Newest
}

// keepImage holds the image that a backup has just stored, and releases those of earlier backups to the same repository.
func (c *Cluster) keepImage(ctx context.Context, h hold, v client.FileInfo) error {
	if err := h.renew(ctx, baseTime); err != nil {
		return err
	}

	images, err := c.snapshots(ctx, v.File)
	for _, s := range images {
		held := slices.ContainsFunc(s.Holds, func(other client.Hold) bool { return other.Owner == h.owner })
		if held && s.MadeBy == client.ByUser && s.UUID != h.uuid {
			err = errors.Join(err, hold{c, s.UUID, h.owner}.release(ctx))
		}
	}
	return err
}

// imageEntry returns the entry by which a restore recreates s as an image.
func imageEntry(s client.Snapshot) *baseEntry {
	at := micros(s.Time)
	return &baseEntry{Name: cmp.Or(s.Name, timeText(at)), Time: at}
}

// guestsEntry returns volumeEntry.Guests for the image s. It returns nil if the names are so long that the manifest
// would have no space for the settings. The catalog then decides.
func guestsEntry(s client.Snapshot) *shareEntry {
	const maxText = 24 << 10 // bytes
	guests := shareOf(s)
	if text, err := encode(guests); err != nil || len(text) > maxText {
		return nil
	}
	return &guests
}

// imagesSince returns the times of the images of v that were backed up since the previous catalog, which may be nil.
// No catalog may have named them, but a standby site may have restored them.
func (job *clusterBackup) imagesSince(ctx context.Context, v volumeEntry, previous *catalog) []time.Time {
	if v.Image == nil || previous == nil {
		return nil
	}

	images, err := job.to.ImagesSince(ctx, v.ID, previous.Time)
	if err != nil {
		job.Log.Warn("cannot read the recent backups, so a standby site may keep their images", "volume", v.Path, "err", err)
	}
	return images
}
