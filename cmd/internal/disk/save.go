package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// SaveOptions say how long a save waits.
type SaveOptions struct {
	// CopyWait is how long the save waits for other mount namespaces to drop their copies of the disk's mount, as the
	// sandbox of another job does when it ends. The minimum is two seconds.
	CopyWait time.Duration
	// StallLimit, unless it is zero, makes the save fail after that long without progress. Otherwise the save waits
	// for the disk's Patience.
	StallLimit time.Duration
}

// Save is SaveWith with the default options.
func (m *Machine) Save(ctx context.Context, name string) (client.Snapshot, error) {
	return m.SaveWith(ctx, name, SaveOptions{})
}

// SaveWith trims, unmounts and flushes the disk of a draft, and uploads its local writes, if any. It then makes the
// content the newest image, which it returns. If the trim fails, the save fails if the image would have guests.
// Otherwise it warns.
//
// After ErrInUse, the disk is still mounted and watched. After any other error it is gone, and so is the draft. A save
// succeeds only if the mount that Mount has created still exists, no other disk shares its directory, the kernel has
// found no error in the file system, no write has failed, and each step of the flush has succeeded.
// After [client.ErrUnknownOutcome], the cluster has either the complete new image or none.
func (m *Machine) SaveWith(ctx context.Context, name string, o SaveOptions) (client.Snapshot, error) {
	if !m.host().isRoot() {
		return client.Snapshot{}, ErrNoRights
	}
	if err := m.reviveRelay(ctx, name); err != nil {
		return client.Snapshot{}, err
	}
	r, err := m.open(ctx, name, false)
	if err != nil {
		return client.Snapshot{}, err
	}
	defer r.close()
	if r.disk.kind() != draft {
		return client.Snapshot{}, fmt.Errorf("the disk of %s is not a draft, so it cannot be saved", r.disk.Volume)
	}

	image, err := m.save(ctx, r, o)
	isUnsaved := err != nil && !errors.Is(err, client.ErrUnknownOutcome)
	if cause := r.disk.storedCause(); isUnsaved && cause != nil {
		err = cause // any other error is only its effect
	}
	if retryable, ok := errors.AsType[retryableError](err); ok {
		return image, retryable.error
	}

	if o.StallLimit != 0 { // the save may have used up the caller's time
		m = m.hurried()
	}
	if err != nil {
		return image, errors.Join(saveError(r.disk.Volume, err), m.discard(context.WithoutCancel(ctx), r))
	}

	if err := m.discard(context.WithoutCancel(ctx), r); err != nil { // only the relay, the keeper and the record are left
		m.log().Warn("the draft is saved, but the remains of its disk are not removed", "volume", r.disk.Volume, "err", err)
	}
	return image, nil
}

// saveError describes a save that has not returned an image.
func saveError(volume string, err error) error {
	if errors.Is(err, client.ErrUnknownOutcome) {
		return fmt.Errorf("%s may have been saved, so check localsnap snapshot list %s: %w", volume, quote.Argument(volume), err)
	}
	return fmt.Errorf("cannot save %s: %v", volume, err) // hides ErrInUse, because no retry can succeed
}

func (m *Machine) save(ctx context.Context, r *record, o SaveOptions) (client.Snapshot, error) {
	if cause := r.disk.storedCause(); cause != nil {
		return client.Snapshot{}, cause
	}
	if r.find() == nil {
		d := r.disk
		d.awaitsCopies = true
		if err := d.checkUnused(ctx); err != nil {
			return client.Snapshot{}, retryableError{err}
		}
	}

	// By default, a save outlasts an outage, as the disk's I/O does.
	patient := *m
	patient.Timeout = cmp.Or(o.StallLimit, max(m.timeout(), r.disk.Patience))

	reserved, err := patient.reservation(ctx, r.disk)
	if errors.Is(err, ErrReplaced) {
		return client.Snapshot{}, errors.New(r.disk.expiry())
	} else if err != nil {
		return client.Snapshot{}, err
	}
	trimErr, err := m.closeDraft(ctx, r.disk.Name, o)
	if err != nil {
		return client.Snapshot{}, err
	}
	if ctx.Err() != nil {
		return client.Snapshot{}, context.Cause(ctx)
	}

	request := client.SaveDraftRequest{User: m.User, UUID: r.disk.Reservation, Uploaded: r.disk.writesLocally(), Untrimmed: trimErr != nil}
	reply, err := call(ctx, &patient, m.API.SaveDraft, request)
	clusterCannotCheck := request.Untrimmed && client.Refused(err, client.NotSupported)
	if clusterCannotCheck && patient.getsNoGuests(ctx, r.disk, reserved.File) {
		request.Untrimmed = false
		reply, err = call(ctx, &patient, m.API.SaveDraft, request)
	}

	switch {
	case err != nil && trimErr != nil:
		return client.Snapshot{}, fmt.Errorf("its trim has failed (%v): %w", trimErr, err)
	case err != nil:
		return client.Snapshot{}, err
	case len(reply.Snapshots) != 1:
		return client.Snapshot{}, fmt.Errorf("the server returned %d images, want one", len(reply.Snapshots))
	case trimErr != nil:
		m.log().Warn(fmt.Sprintf("cannot trim %s, so do not share its new image, which may have the content of deleted files: %v", r.disk.Volume, trimErr))
	}
	return reply.Snapshots[0], nil
}

// getsNoGuests reports whether the image of a draft of the volume at a path will certainly have no guests. A cluster
// that 0.14.0 still serves does not check that for an untrimmed save.
func (m *Machine) getsNoGuests(ctx context.Context, d Disk, path string) bool {
	if !d.InheritsGuests {
		return false
	}

	request := client.SnapshotInfoRequest{User: m.User, File: path, Made: true, Page: client.Page{Limit: math.MaxInt32}}
	reply, err := call(ctx, m, m.API.GetFileSnapshotInfo, request)
	isShared := func(s client.Snapshot) bool { return s.SharedWithAll || len(s.SharedWith) > 0 }
	return err == nil && !slices.ContainsFunc(reply.Snapshots, isShared)
}
