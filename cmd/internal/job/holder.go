package job

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/signal"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/internal/quote"
)

// The holder reads a line with the Spec, and writes a line with the Kind once the disk is ready. It then reads a line
// with the verdict, carries that out, and exits. If its input ends earlier, it discards the disk.

type verdict string

const (
	discardDisk verdict = "discard"
	saveDisk    verdict = "save"
	keepDisk    verdict = "keep" // for a background job
)

var errAborted = errors.New("the job was aborted")

// Disks is the part of disk.Machine that gives a job its device and its mount. Tests use a fake.
type Disks interface {
	RemoveOrphans(ctx context.Context) error
	RemoveEnded(ctx context.Context, name, dir string) error
	DiskAt(dir string) (disk.Disk, error)

	CheckLocal(ctx context.Context, store disk.LocalStore, withDevice bool) error
	Attach(ctx context.Context, w disk.Wish) (disk.Disk, error)
	Grow(ctx context.Context, name string) error
	Mount(ctx context.Context, name, dir string, options ...string) error
	Supervise(ctx context.Context, name string)

	DiscardIfFailed(ctx context.Context, name string) error
	SaveWith(ctx context.Context, name string, o disk.SaveOptions) (client.Snapshot, error)
	Disconnect(ctx context.Context, name string) error
	Detach(ctx context.Context, name string, force bool) error
}

// A Holder is the side of a job that has its disk.
type Holder struct {
	// Machine has a timeout. Connect gives it the cluster's client, the user and the route to the data.
	Machine *disk.Machine
	Disks   Disks
	Connect func(context.Context) error
	// UsesFuse chooses the driver of a disk that does not write locally.
	UsesFuse func(context.Context) bool
	// Attached is called when such a disk has got its device.
	Attached func() error
	// Note and Warn show a message to the user.
	Note, Warn func(string)
	// Explain returns the text of an error for such a message.
	Explain func(error) string
	// Saved shows a new image to the user.
	Saved func(client.Snapshot)

	spec      Spec
	fuse      bool
	limit     setupLimit
	encrypted bool        // the cluster has granted an encrypted disk
	ending    atomic.Bool // the holder itself is ending the claim
}

// Run serves one job. It ignores signals, because it has to outlive the job.
func (h *Holder) Run(input io.Reader, output io.Writer) error {
	signal.Notify(notify(), syscall.SIGPIPE) // signal.Ignore would extend to the programs that serve the disk
	lines := bufio.NewReader(input)
	line, err := lines.ReadBytes('\n')
	if err != nil {
		return errAborted
	}
	if err := json.Unmarshal(line, &h.spec); err != nil {
		return err
	}

	ctx, abort := context.WithCancelCause(context.Background())
	verdicts := make(chan verdict, 1)
	go func() { // ends with the process
		defer abort(errAborted)
		if line, err := lines.ReadString('\n'); err == nil {
			verdicts <- verdict(strings.TrimSpace(line))
			_, _ = lines.ReadByte()
		}
	}()
	await := func(kind Kind) verdict {
		fmt.Fprintln(output, kind)
		select {
		case v := <-verdicts:
			return v
		case <-ctx.Done():
			return discardDisk
		}
	}

	if h.spec.Mount != "" {
		return h.mount(ctx, await)
	}

	err = h.connect(ctx)
	switch {
	case h.spec.Socket == "": // an empty Spec only removes what dead jobs have left
		return h.removeRemains(ctx)
	case err != nil:
		return err
	}
	return h.serve(ctx, await)
}

// connect prepares the access to the cluster. After an error, each request fails at once.
func (h *Holder) connect(ctx context.Context) (err error) {
	if h.spec.NoCluster == "" {
		err = h.Connect(ctx)
	} else {
		err = errors.New(h.spec.NoCluster)
	}
	if err == nil {
		err = h.chooseDriver(ctx)
	}

	if err != nil {
		h.Machine.API = client.New()
	}
	return err
}

// chooseDriver decides how the disk is served. That precedes the claim, which tells the cluster of local writes.
func (h *Holder) chooseDriver(ctx context.Context) error {
	hasDevice := h.spec.Mount != ""
	if h.spec.writesLocally() {
		err := h.Disks.CheckLocal(ctx, h.spec.Local, hasDevice)
		if !errors.Is(err, disk.ErrNoLocalWrites) {
			return err
		}
		h.Warn(err.Error())
		h.spec.Local = disk.LocalStore{}
	}

	h.fuse = hasDevice && h.UsesFuse(ctx)
	return nil
}

// An awaitVerdict tells run that the disk is ready, and returns when the job has ended.
type awaitVerdict func(Kind) verdict

// mount serves a job that has a directory.
func (h *Holder) mount(ctx context.Context, await awaitVerdict) error {
	setup := h.limitSetup(ctx)
	held, err := holdDirectory(ctx, h.spec.Mount)
	if err != nil {
		return cmp.Or(checkVacant(h.Disks, h.spec.Mount), err) // the first can name the other job's volume
	}
	defer held.release()

	d, err := h.prepare(setup)
	if err != nil {
		return err
	}
	if d == nil {
		terms := backgroundTerms{HeldUntil: sinceBoot() + h.spec.ExpiresIn, Save: SavePlan{Volume: h.spec.Volume, Mount: h.spec.Mount, Saving: TrySave}}
		return h.leave(await(NoDisk), held, terms)
	}
	defer d.stopTending()

	h.announce(d.claim, d.noDraft)
	measure(h.spec.Mount).warnIfFull(h.spec.Volume, h.Warn)
	return h.finish(ctx, d, held, await(d.kind()))
}

// prepare mounts the best disk that the job can get. It returns nil if a job with TrySave has to do without one.
func (h *Holder) prepare(ctx context.Context) (*mountedDisk, error) {
	noCluster := h.connect(ctx)
	if noCluster != nil && h.spec.Saving != TrySave {
		return nil, noCluster
	}
	if err := h.clearDirectory(ctx); err != nil {
		return nil, err
	}

	switch h.spec.Saving {
	case Discard:
		return h.mountClaim(ctx, h.claimCopy)
	case Save:
		return h.mountClaim(ctx, h.claimDraft)
	}

	if err := h.spec.makePlainDirectory(); err != nil {
		return nil, err
	}
	if noCluster != nil {
		return nil, h.fallBack(ctx, noCluster)
	}

	d, err := h.tryDisks(ctx)
	if tooLate := d != nil && !h.limit.lift(); tooLate {
		<-ctx.Done()
		return nil, h.fallBack(ctx, errors.Join(context.Cause(ctx), h.abandon(ctx, d)))
	}
	return d, err
}

// clearDirectory removes the disks of jobs that have ended, and fails if another disk has the job's directory.
func (h *Holder) clearDirectory(ctx context.Context) error {
	if h.limit.reached() { // a dead disk must go even then, or it would fail the job
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), h.limit.cleanup)
		defer cancel()
	}

	if err := h.removeRemains(ctx); err != nil {
		h.Note(fmt.Sprint("cannot remove the disk of an earlier job: ", err))
	}
	if err := h.Disks.RemoveEnded(ctx, "", h.spec.Mount); err != nil {
		return err
	}
	if err := checkVacant(h.Disks, h.spec.Mount); err != nil {
		return err
	}
	return checkNoJobBelow(ctx, h.spec.Mount)
}

// removeRemains removes the holds, disks and claims of jobs that were killed.
func (h *Holder) removeRemains(ctx context.Context) error {
	removeEndedHolds()
	return errors.Join(h.Disks.RemoveOrphans(ctx), intents.endAbandoned(ctx, h))
}

// checkVacant fails if another disk has the directory. The job must then neither wait for a draft, nor run without a disk.
func checkVacant(disks Disks, dir string) error {
	d, err := disks.DiskAt(dir)
	if errors.Is(err, disk.ErrNotAttached) {
		return nil
	}
	if err != nil {
		return err
	}

	state := "is mounted at " + dir
	if hasFailed := d.Ended || d.Failed || d.Cause != ""; hasFailed && !d.Expires.IsZero() {
		state += fmt.Sprintf(", and has failed, but its job may still use that directory until %s", d.Expires.Local().Format(time.DateTime))
	}
	return fmt.Errorf("the disk of %s %s: use another directory, or run localsnap detach %s", d.Volume, state, quote.Argument(d.Path()))
}

// finish carries out the verdict on a mounted disk.
func (h *Holder) finish(ctx context.Context, d *mountedDisk, held hold, v verdict) error {
	plan := SavePlan{
		Volume: h.spec.Volume, Mount: h.spec.Mount, Saving: h.spec.Saving,
		Wait: h.spec.Draft.Wait, Timeout: h.Machine.Timeout,
	}
	if v == keepDisk {
		return h.leave(v, held, backgroundTerms{Save: plan})
	}

	h.ending.Store(true)
	if aborted := ctx.Err() != nil; !aborted { // an abort itself disconnects the disk
		if err := plan.DiscardIfFailed(ctx, h.Machine, h.Disks, d.name); err != nil {
			return holderFailure{err}
		}
	}
	if v != saveDisk || !d.Draft {
		return h.discard(ctx, d.claim)
	}

	image, err := plan.Save(ctx, h.Machine, h.Disks, d.name, h.Warn)
	if err == nil {
		h.Saved(image)
		return nil
	}

	// A save that has failed half way has removed the disk, and has tried to end the claim.
	leftover := h.Disks.Detach(context.WithoutCancel(ctx), d.name, true)
	if errors.Is(leftover, disk.ErrNotAttached) {
		leftover = nil
	}
	if errors.Is(err, disk.ErrInUse) || errors.Is(err, disk.ErrNotAttached) {
		err = fmt.Errorf("cannot save %s: %w", h.spec.Volume, err)
	}
	return h.spec.Saving.AfterFailedSave(errors.Join(err, leftover), h.Warn)
}

// leave records a background job for its detach, if the verdict is to keep it.
func (h *Holder) leave(v verdict, held hold, terms backgroundTerms) error {
	if v != keepDisk {
		return nil
	}

	terms.Mark = markOf(h.spec.Mount)
	if err := held.leave(terms); err != nil {
		return err
	}
	return writeMark(h.spec.Mount, h.spec.Saving)
}
