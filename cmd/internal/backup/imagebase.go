package backup

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// The content of an image volume is its newest image, which can be much older than a backup of it. That backup has
// the time of its run, like any other, so that retention and @latest treat both kinds of volumes alike.
//
// A catalog names an image by the time of its snapshot. A run pins the image under that time, and a restore looks for it
// there once the latest backup has another image. So Create also stores a base at that time, the image base, which
// references the same pieces. Prune keeps an image base as long as it retains a backup of that image.
//
// Versions up to 0.13.0 have also given each image base a standing pin. Prune ignores that pin, and removes it together
// with the base.

// imageHolder identifies the pins of image bases.
const imageHolder = "image base"

// needsImageBase reports whether b is the backup of an earlier image. An image that is dated in the future gets no
// base, because that would hide the volume's latest backup.
func (b Backup) needsImageBase() bool { return !b.ImageTime.IsZero() && b.ImageTime.Before(b.Time) }

// storeImageBase stores the image base of b, whose pieces are stored. A backup that already has the image's
// time serves instead, and gets the content of b only if b has repaired blocks. The caller holds the volume's lock.
func (r *Repository) storeImageBase(ctx context.Context, l *lock, b Backup, repaired bool) error {
	base, err := r.load(ctx, r.object(backups, Backup{ID: b.ID, Time: b.ImageTime}))
	missing := isDamage(err)
	if err != nil && !missing {
		return err
	}

	if missing {
		base = b
		base.Time, base.ImageTime = b.ImageTime, time.Time{}
		base.kind, base.Sent = baseKind, 0
	}
	if missing || repaired && base.Snapshot == b.Snapshot {
		base.lists, base.avoids = b.lists, b.avoids
		if err := r.publish(ctx, l, base); err != nil {
			return fmt.Errorf("store the base %v: %w", base, err)
		}
	}
	return nil
}

// pinsImageBase reports whether a pin is one of those standing pins.
func (r *Repository) pinsImageBase(pin storedPin) bool {
	return pin.object.Name == r.pinObject(pin.backup, imageHolder)
}

// retainImageBases adds the image bases of a volume's retained backups to retained.
func retainImageBases(volume []*entry, retained map[*entry]bool) {
	needed := make(map[int64]bool) // by time, in microseconds
	for _, e := range slices.Backward(volume) {
		if needed[e.Time.UnixMicro()] {
			retained[e] = true
		}
		if retained[e] && e.needsImageBase() {
			needed[e.ImageTime.UnixMicro()] = true
		}
	}
}

// ImagesSince returns the ImageTime of each readable backup that the volume with an ID has received after t.
func (r *Repository) ImagesSince(ctx context.Context, id string, t time.Time) (images []time.Time, err error) {
	listed, err := r.listVolume(ctx, id)
	if err != nil {
		return nil, err
	}

	for _, e := range entriesOf(listed) {
		if !e.Time.After(t) {
			continue
		}
		b, err := r.load(ctx, e.object.Name)
		if err != nil && !isDamage(err) {
			return nil, err
		}
		if !b.ImageTime.IsZero() {
			images = append(images, b.ImageTime)
		}
	}
	return images, nil
}
