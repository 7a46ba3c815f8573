package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/moby/sys/mountinfo"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// A job with TrySave uses a cache, and can do without it. It gets the draft, or else a private copy, or else runs in
// the plain directory.

// maxCleanup is the most that a job with TrySave keeps of its timeout, to remove a disk that is not ready in time.
const maxCleanup = 6 * time.Second

// A setupLimit ends the search for a disk, so that the command begins within the timeout. The zero value has no limit.
type setupLimit struct {
	timer    *time.Timer
	deadline time.Time
	cleanup  time.Duration
}

// limitSetup returns a context that ends when the job should do without a disk, unless the limit is lifted before.
func (h *Holder) limitSetup(ctx context.Context) context.Context {
	if h.spec.Saving != TrySave || len(h.spec.Key) > 0 {
		return ctx
	}

	timeout := h.Machine.Timeout
	cleanup := min(maxCleanup, timeout/3)
	ctx, giveUp := context.WithCancelCause(ctx)
	timer := time.AfterFunc(timeout-cleanup, func() { giveUp(fmt.Errorf("the disk was not ready in time for the --timeout of %v", timeout)) })
	h.limit = setupLimit{timer, time.Now().Add(timeout - cleanup), cleanup}
	return ctx
}

// lift ends the limit, unless it has been reached. It reports whether it has done so.
func (l *setupLimit) lift() bool {
	if l.timer != nil && !l.timer.Stop() {
		return false
	}
	*l = setupLimit{}
	return true
}

// shorten returns a wait that ends at the limit at the latest.
func (l *setupLimit) shorten(wait time.Duration) time.Duration {
	if l.timer == nil {
		return wait
	}
	return min(wait, time.Until(l.deadline))
}

// cleanupTime returns what is left of the time for the cleanup.
func (l *setupLimit) cleanupTime() time.Duration { return time.Until(l.deadline.Add(l.cleanup)) }

func (l *setupLimit) reached() bool { return l.timer != nil && !time.Now().Before(l.deadline) }

// tryDisks mounts the best disk that a job with TrySave can get. It returns nil if the job has to do without one.
func (h *Holder) tryDisks(ctx context.Context) (*mountedDisk, error) {
	d, noDraft := h.mountClaim(ctx, h.claimDraft)
	if noDraft == nil {
		return h.renewIfFull(ctx, d)
	}
	if ctx.Err() != nil || h.limit.reached() {
		return nil, h.fallBack(ctx, noDraft)
	}

	d, err := h.mountClaim(ctx, h.claimCopy)
	wrongFlags := client.Refused(noDraft, client.InvalidArgument) || client.Refused(noDraft, client.BadRequest)
	if runsAnyway := err == nil || client.Refused(err, client.NotExist); runsAnyway && wrongFlags {
		h.Warn("the cluster refuses a draft with these flags, so no such job will save")
	}

	switch {
	case err == nil:
		d.noDraft = noDraft
		return h.renewIfFull(ctx, d)
	case client.Refused(err, client.NotExist) && (h.encrypted || len(h.spec.Key) > 0):
		return nil, h.fallBack(ctx, noDraft) // which refuses the plain directory
	case client.Refused(err, client.NotExist):
		h.Note(fmt.Sprintf("this job gets no disk, because %s has no image for it, and saves nothing: %s", h.spec.Volume, h.Explain(noDraft)))
		return nil, checkVacant(h.Disks, h.spec.Mount)
	case wrongFlags:
		return nil, noDraft
	}
	return nil, h.fallBack(ctx, err)
}

// renewIfFull replaces a disk that is fuller than Draft.FreshAt by an empty draft, or by no disk.
func (h *Holder) renewIfFull(ctx context.Context, d *mountedDisk) (*mountedDisk, error) {
	used, threshold := measure(h.spec.Mount), h.spec.Draft.FreshAt
	tooFull := threshold > 0 && used.percent > float64(threshold)
	beganEmpty := d.Draft && d.Base == ""
	needsCopy := !d.Draft && h.encrypted // the plain directory is not encrypted
	if !tooFull || beganEmpty || needsCopy {
		return d, nil
	}

	if err := h.abandon(ctx, d); err != nil {
		return nil, err
	}
	full := fmt.Sprintf("the newest image of %s uses %v, which exceeds --fresh-at", h.spec.Volume, used)
	if !d.Draft {
		h.Note("this job gets no disk, and saves nothing: " + full)
		return nil, nil
	}

	h.Note(full)
	h.spec.Draft.Fresh = true
	return h.tryDisks(ctx)
}

// fallBack lets a job run in the plain directory after it has failed to get a disk. It returns an error if the job
// must not do that.
func (h *Holder) fallBack(ctx context.Context, cause error) error {
	if h.spec.Saving != TrySave || errors.Is(context.Cause(ctx), errAborted) {
		return cause
	}
	if h.mayBeEncrypted(ctx) {
		return fmt.Errorf("%w; the job does not run in the plain directory, because its disk has a key", cause)
	}
	if mounted, err := mountinfo.Mounted(h.spec.Mount); mounted || err != nil { // it may be the disk of another job
		return errors.Join(cause, cmp.Or(err, fmt.Errorf("a file system is mounted at %s: use another directory", h.spec.Mount)))
	}

	if errors.Is(cause, disk.ErrMountFailed) {
		cause = fmt.Errorf("%w; a job with --fresh replaces that image", cause)
	}
	h.Warn("this job gets no disk, and saves nothing: " + h.Explain(cause))
	return nil
}

// mayBeEncrypted reports whether the job's files belong on an encrypted disk. If the cluster cannot tell, a key for the
// volume on this machine decides.
func (h *Holder) mayBeEncrypted(ctx context.Context) bool {
	if h.encrypted || len(h.spec.Key) > 0 {
		return true
	}
	if images, err := listImages(ctx, h.Machine, h.spec.Volume); err == nil {
		return slices.ContainsFunc(images, func(image client.Snapshot) bool { return image.Encrypted })
	}

	_, err := disk.FindKey(h.Machine.Keys, h.spec.Volume)
	return !errors.Is(err, disk.ErrNoKey)
}

// makePlainDirectory creates the job's directory if the user could not, and gives it to the user.
func (s Spec) makePlainDirectory() error {
	_, err := os.Lstat(s.Mount)
	missing := errors.Is(err, fs.ErrNotExist)

	if err := os.MkdirAll(s.Mount, 0o755); err != nil || !missing {
		return err
	}
	return os.Lchown(s.Mount, s.UID, s.GID)
}
