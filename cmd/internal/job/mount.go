package job

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// setupTime is how long the holder may take to format and mount a disk, beyond an outage.
const setupTime = 10 * time.Minute

// shortestRequest is the time that a request gets when the job has none left. The next job repeats it.
const shortestRequest = 200 * time.Millisecond

// A mountedDisk is a claim with its disk.
type mountedDisk struct {
	claim
	stopTending func()
	noDraft     error // why a job with TrySave has only a private copy
}

// mountClaim gets a claim and mounts it. After an error, nothing of either is left, unless the cluster was out of
// reach. The next job then ends the claim.
func (h *Holder) mountClaim(ctx context.Context, get func(ctx context.Context, name string) (claim, error)) (_ *mountedDisk, err error) {
	name := newName()
	endIntent, err := intents.begin(h.intentOf(name))
	if err != nil {
		return nil, err
	}
	defer func() {
		hurried := err != nil && h.limit.reached()
		endIntent(!hurried && !errors.Is(err, client.ErrUnknownOutcome))
	}()

	c, err := get(ctx, name)
	if err != nil {
		return nil, err
	}

	if c.Encrypted { // such a job cannot do without its disk, so it waits for that
		h.encrypted = true
		h.limit.lift()
	}

	ctx, giveUp := context.WithCancelCause(ctx)
	d := &mountedDisk{claim: c, stopTending: h.tend(ctx, c)}
	overdue := time.AfterFunc(h.spec.Patience+setupTime, func() { giveUp(errors.New("the disk was not ready in time")) })
	defer overdue.Stop()

	if err := h.attach(ctx, c); err != nil {
		return nil, errors.Join(cmp.Or(context.Cause(ctx), err), h.abandon(ctx, d))
	}
	return d, nil
}

// abandon removes a disk that the job will not get.
func (h *Holder) abandon(ctx context.Context, d *mountedDisk) error {
	d.stopTending()
	if h.limit.reached() { // the disk and then the holder may each send a request
		h.Machine.Timeout = max(h.limit.cleanupTime()/2, shortestRequest)
	}
	return h.discard(ctx, d.claim)
}

// tend renews a claim and supervises its relay until stop is called. If ctx ends before that, tend fails the disk's I/O,
// on which the holder may be blocked.
func (h *Holder) tend(ctx context.Context, c claim) (stop func()) {
	tending, cancel := context.WithCancel(ctx)
	var done sync.WaitGroup
	if !h.spec.background() {
		done.Go(func() { h.renew(tending, c) })
	}
	if h.spec.Mount != "" {
		done.Go(func() {
			h.Disks.Supervise(tending, c.name)
			if ctx.Err() != nil {
				_ = h.Disks.Disconnect(context.WithoutCancel(ctx), c.name) // discard repeats this
			}
		})
	}
	return func() { cancel(); done.Wait() }
}

func (h *Holder) attach(ctx context.Context, c claim) error {
	spec := h.spec
	wish := disk.Wish{
		Volume: spec.Volume, Name: c.name, Reservation: c.UUID, Transient: !spec.background(),
		Patience: spec.Patience, Key: string(spec.Key), Fuse: h.fuse, Local: spec.Local,
	}
	if spec.background() {
		wish.Expires = time.Now().Add(spec.ExpiresIn)
	}
	if c.Draft {
		wish.FileSystem, wish.InheritsGuests = spec.Draft.FileSystem, len(spec.Draft.With) == 0
	}

	d, err := h.Disks.Attach(ctx, wish)
	if err != nil {
		return err
	}
	if !spec.writesLocally() {
		if err := h.Attached(); err != nil {
			return err
		}
	}

	// ext4 grows before the mount, and the other file systems only after it.
	mayGrow := c.Draft && spec.Draft.Bytes != 0 && !d.Formatted
	if mayGrow {
		if err := h.Disks.Grow(ctx, c.name); err != nil {
			return err
		}
	}
	if err := checkNoJobBelow(ctx, spec.Mount); err != nil { // another job may have begun during the wait for the draft
		return err
	}
	covered, _ := sitesOf(spec.Mount)
	if err := h.Disks.Mount(ctx, c.name, spec.Mount, "nosuid", "nodev"); err != nil {
		return err
	}
	if err := covered.checkReachesNoJob(ctx, spec.Mount); err != nil { // another job may have begun during the mount
		return err
	}

	switch {
	case d.Formatted:
		os.Remove(filepath.Join(spec.Mount, "lost+found")) // the user could not read it, and initdb wants an empty directory
		return os.Chown(spec.Mount, spec.UID, spec.GID)
	case mayGrow:
		return h.Disks.Grow(ctx, c.name)
	}
	return nil
}

// discard removes what is left of a claim and its disk.
func (h *Holder) discard(ctx context.Context, c claim) error {
	err := h.Disks.Detach(context.WithoutCancel(ctx), c.name, true)
	if errors.Is(err, disk.ErrNotAttached) { // the disk may never have had a record
		h.release(ctx, c)
		return nil
	}
	return err
}
