package job

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/disk"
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

// setupTime is how long the holder may take to format and mount a disk, beyond an outage.
const setupTime = 10 * time.Minute

var errAborted = errors.New("the job was aborted")

// Disks is the part of disk.Machine that gives a job its device and its mount. Tests use a fake.
type Disks interface {
	RemoveOrphans(ctx context.Context) error
	RemoveEnded(ctx context.Context, name, dir string) error
	DiskAt(dir string) (disk.Disk, error)

	Attach(ctx context.Context, w disk.Wish) (disk.Disk, error)
	Grow(ctx context.Context, name string) error
	Mount(ctx context.Context, name, dir string, options ...string) error
	Supervise(ctx context.Context, name string)

	Save(ctx context.Context, name string) (client.Snapshot, error)
	Disconnect(ctx context.Context, name string) error
	Detach(ctx context.Context, name string, force bool) error
}

// A Holder is the side of a job that has its disk.
type Holder struct {
	// Machine has the cluster's client, the user, a timeout and the route to the data.
	Machine *disk.Machine
	Disks   Disks // not used with Spec.Socket
	Fuse    bool  // see disk.Wish
	// Attached is called when a disk has got its device.
	Attached func() error
	// Note shows a message to the user.
	Note func(string)
	// Saved shows a new image to the user.
	Saved func(client.Snapshot)

	spec   Spec
	ending atomic.Bool // the holder itself is ending the claim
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

	if h.spec.Socket != "" {
		return h.serve(ctx, await)
	}
	return h.mount(ctx, await)
}

// An awaitVerdict tells run that the disk is ready, and returns when the job has ended.
type awaitVerdict func(Kind) verdict

// mount serves a job that has a directory. For an empty Spec, it only removes the disks of dead jobs.
func (h *Holder) mount(ctx context.Context, await awaitVerdict) error {
	err := h.Disks.RemoveOrphans(ctx)
	err = errors.Join(err, intents.endAbandoned(ctx, h))
	if h.spec.Mount == "" {
		return err
	}
	if err != nil {
		h.Note(fmt.Sprint("cannot remove the disk of an earlier job: ", err))
	}

	if err := h.Disks.RemoveEnded(ctx, "", h.spec.Mount); err != nil {
		return err
	}
	if err := checkVacant(h.Disks, h.spec.Mount); err != nil {
		return err
	}

	d, err := h.chooseDisk(ctx)
	if err != nil {
		return err
	}
	if d == nil {
		return h.mark(await(NoDisk))
	}
	defer d.stopTending()
	return h.finish(ctx, d, await(d.kind()))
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
	return fmt.Errorf("the disk of %s is mounted at %s: use another directory, or run localsnap detach %s", d.Volume, dir, quote.Argument(d.Path()))
}

// chooseDisk mounts the best disk that the job can get. It returns nil if a job with TrySave has to do without one.
func (h *Holder) chooseDisk(ctx context.Context) (*mountedDisk, error) {
	if h.spec.Saving == Discard {
		return h.mountClaim(ctx, h.claimCopy)
	}

	d, noDraft := h.mountClaim(ctx, h.claimDraft)
	if noDraft == nil || h.spec.Saving == Save || ctx.Err() != nil {
		return d, noDraft
	}

	d, err := h.mountClaim(ctx, h.claimCopy)
	switch {
	case err == nil:
		h.Note(fmt.Sprint("this job gets a private copy, and saves nothing: ", noDraft))
	case client.Refused(err, client.NotExist):
		h.Note(fmt.Sprintf("this job gets no disk, because %s has no image for it, and saves nothing: %v", h.spec.Volume, noDraft))
		err = nil
	}
	return d, err
}

// A mountedDisk is a claim with its disk.
type mountedDisk struct {
	claim
	stopTending func()
}

// mountClaim gets a claim and mounts it. After an error, nothing of either is left.
func (h *Holder) mountClaim(ctx context.Context, get func(ctx context.Context, name string) (claim, error)) (*mountedDisk, error) {
	name := newName()
	endIntent, err := intents.begin(h.intentOf(name))
	if err != nil {
		return nil, err
	}
	defer endIntent()

	c, err := get(ctx, name)
	if err != nil {
		return nil, err
	}

	ctx, giveUp := context.WithCancelCause(ctx)
	d := &mountedDisk{claim: c, stopTending: h.tend(ctx, c)}
	overdue := time.AfterFunc(h.spec.Patience+setupTime, func() { giveUp(errors.New("the disk was not ready in time")) })
	defer overdue.Stop()

	if err := h.attach(ctx, c); err != nil {
		d.stopTending()
		return nil, errors.Join(err, h.discard(ctx, c))
	}
	return d, nil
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
		Patience: spec.Patience, Key: string(spec.Key), Fuse: h.Fuse,
	}
	if c.Draft {
		wish.FileSystem = spec.Draft.FileSystem
	}

	d, err := h.Disks.Attach(ctx, wish)
	if err != nil {
		return err
	}
	if err := h.Attached(); err != nil {
		return err
	}

	// ext4 grows before the mount, and the other file systems only after it.
	mayGrow := c.Draft && spec.Draft.Bytes != 0 && !d.Formatted
	if mayGrow {
		if err := h.Disks.Grow(ctx, c.name); err != nil {
			return err
		}
	}
	if err := h.Disks.Mount(ctx, c.name, spec.Mount, "nosuid", "nodev"); err != nil {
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

// finish carries out the verdict on a mounted disk.
func (h *Holder) finish(ctx context.Context, d *mountedDisk, v verdict) error {
	if v == keepDisk {
		return h.mark(v)
	}

	h.ending.Store(true)
	if v != saveDisk || !d.Draft {
		return h.discard(ctx, d.claim)
	}

	image, err := h.Disks.Save(ctx, d.name)
	if err == nil {
		h.Saved(image)
		return nil
	}
	if errors.Is(err, disk.ErrInUse) || errors.Is(err, disk.ErrNotAttached) {
		err = fmt.Errorf("cannot save %s: %w", h.spec.Volume, err)
	}

	err = errors.Join(err, h.discard(ctx, d.claim))
	return h.spec.Saving.AfterFailedSave(err, h.Note)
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

// mark records the kind of a background job for its detach.
func (h *Holder) mark(v verdict) error {
	if v != keepDisk {
		return nil
	}
	return writeMark(h.spec.Mount, h.spec.Saving)
}
