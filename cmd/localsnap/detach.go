package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/cmd/internal/job"
)

type detachCmd struct {
	access `embed:""`
	disks  `embed:""`

	Volume string `arg:"" help:"The directory at which the disk is mounted, or its volume or VOLUME@SNAPSHOT, by the path it was attached by or by its current path."`
	Force  bool   `xor:"end" help:"Detach even if the disk is in use or cannot be flushed, or if the cluster is unreachable. Unwritten data is lost, and so is the draft of a job."`
	Save   bool   `xor:"end" help:"Save the draft of localsnap run --background as the next image. A job with --save needs this flag or --force. The disk of any other job is discarded without it."`

	connecting bool
	saving     job.Saving // of the background job that the command ends, if any
}

func (*detachCmd) Help() string {
	return "Unmounts what attach mounted, flushes the disk and releases the volume. It also ends a job of localsnap run --background.\n" +
		"If the disk was fenced, or the disk of a job has failed, the command removes it and exits with 1, unless it has --force. For example, as root:\n\n  localsnap detach /db"
}

// needsNoCluster postpones the connection until connect, because a part of the command must work without one.
func (c *detachCmd) needsNoCluster() bool { return !c.connecting }

func (c *detachCmd) Run(ctx context.Context, a *access, k *kong.Context) error {
	c.Volume = job.ResolveDots(c.Volume)
	saving, isJob := job.Marked(c.Volume)
	if os.Geteuid() != 0 && (isJob || c.Save) { // like the run that has mounted the disk
		a.delegates = true
		_ = c.connect(ctx, a, k, nil) // without a cluster, root uses the disk's record
		flags := append(c.endFlag(), fmt.Sprint("--json=", a.JSON))
		if namesFlag(k, "timeout") {
			flags = append(flags, timeoutFlag(a))
		}
		return a.jobError(c.subcommand(a, "detach", append(flags, "--", c.Volume)...).RunAsRoot(ctx, a.out, a.err))
	}
	if os.Geteuid() != 0 {
		return a.diskError(disk.ErrNoRights)
	}

	c.saving = saving
	if !isJob {
		if err := c.selectJobOfVolume(a); err != nil {
			return a.diskError(err)
		}
	}

	err := c.detach(ctx, a, k)
	switch {
	case errors.Is(err, disk.ErrNotAttached) && !c.Force && job.HadDisk(c.Volume):
		job.Unmark(c.Volume)
		err = fmt.Errorf("the disk at %s has expired or was removed, so nothing was saved, and the job may have read wrong data", c.Volume)
	case errors.Is(err, disk.ErrNotAttached) && c.saving == job.TrySave:
		job.Unmark(c.Volume)
		return a.say(struct{ Volume string }{}, "the job at %s has no disk", c.Volume)
	case errors.Is(err, disk.ErrNotAttached): // name the volume, not the disk
		job.Unmark(c.Volume)
		err = fmt.Errorf("%s %w: localsnap attached lists the disks", c.Volume, disk.ErrNotAttached)
	case c.Force:
	case errors.Is(err, disk.ErrInUse):
		err = fmt.Errorf("%w; stop that first, or run localsnap detach --force %s and lose unwritten data", err, argument(c.Volume))
	case errors.Is(err, disk.ErrFailed), errors.Is(err, syscall.EIO):
		err = fmt.Errorf("%w; localsnap detach --force %s discards its unwritten data", err, argument(c.Volume))
	}
	if err != nil {
		return a.diskError(err)
	}
	return nil
}

// selectJobOfVolume prepares the end of a background job that the argument names by its volume or its device. A job
// without a disk has no record, so the argument becomes its directory.
func (c *detachCmd) selectJobOfVolume(a *access) error {
	matches, err := c.machine(a).Matching(c.Volume)
	isOrdinary := func(d disk.Disk) bool { return !d.Job }
	if err != nil || slices.ContainsFunc(matches, isOrdinary) {
		return err
	}

	dirs := job.WithoutDisk(c.Volume)
	switch {
	case len(dirs) == 0 && len(matches) == 1 && !matches[0].Transient:
		c.saving, _ = job.Marked(matches[0].Mount)
	case len(dirs) == 1 && len(matches) == 0:
		c.Volume, c.saving = dirs[0], job.TrySave
	case len(dirs) > 0:
		for _, d := range matches {
			dirs = append(dirs, d.Mount)
		}
		return fmt.Errorf("%s matches %d jobs, so nothing was detached: name one of %s", c.Volume, len(dirs), strings.Join(dirs, ", "))
	}
	return nil
}

func (c *detachCmd) endFlag() []string {
	switch {
	case c.Force:
		return []string{"--force"}
	case c.Save:
		return []string{"--save"}
	}
	return nil
}

func (c *detachCmd) detach(ctx context.Context, a *access, k *kong.Context) error {
	d, err := c.find(ctx, a, k)
	if err != nil {
		return err
	}
	if c.Save && d.Transient {
		return fmt.Errorf("the disk at %s belongs to a job that saves only if its command succeeds, so nothing was done: --save ends a job of localsnap run --background", d.Mount)
	}
	if c.wouldLoseWork(d) {
		return fmt.Errorf("the job at %s has not saved its draft of %s, so nothing was done: add --save to save it, or --force to discard it", d.Mount, d.Volume)
	}
	if c.saving == job.TrySave && !namesFlag(k, "timeout") {
		a.Timeout = cmp.Or(job.PlanOf(d, c.saving).Timeout, a.Timeout)
	}

	if c.Force {
		if err := c.machine(a).Disconnect(ctx, d.Name); err != nil {
			return err
		}
	}

	unreachable := c.connect(ctx, a, k, d.Remote)
	m := c.machine(a)
	if unreachable != nil {
		m.API = nil
	}
	if d.Job {
		m.Log = newJobLog(a.err)
		return c.endJob(ctx, a, m, d, unreachable)
	}

	if unreachable != nil && !c.Force {
		return unreachable
	}
	if c.Save {
		return fmt.Errorf("%s is not a draft, so nothing was done: --save ends a job of localsnap run --background --save", d.Volume)
	}

	switch lost, err := m.DetachAndTell(ctx, d.Name, c.Force); {
	case err != nil && c.Force:
		return fmt.Errorf("the device of %s is gone, but the volume stays reserved until localsnap detach %s succeeds: %w", d.Volume, argument(d.Volume), cmp.Or(unreachable, err))
	case err != nil:
		return err
	case lost:
		return fmt.Errorf("removed the disk of %s, but its latest writes may be lost, because it was disconnected before its flush: check the volume's data", d.Volume)
	}
	return a.say(struct{ Volume string }{d.Volume}, "detached %s", c.Volume)
}

// wouldLoseWork reports whether d is the draft of run --save --background, and the command line does not say how it ends.
// A draft whose job has left no mark counts too.
func (c *detachCmd) wouldLoseWork(d disk.Disk) bool {
	mustSave := d.Draft && !d.Transient && job.PlanOf(d, c.saving).Saving != job.TrySave
	return mustSave && !c.Save && !c.Force
}

// endJob saves or discards the disk of a job. unreachable, if set, is why m has no cluster.
func (c *detachCmd) endJob(ctx context.Context, a *access, m *disk.Machine, d disk.Disk, unreachable error) error {
	result := struct {
		Volume, Image string
		SharedWith    []string `json:",omitempty"`
		SharedWithAll bool     `json:",omitempty"`
	}{Volume: d.Volume}

	plan := job.PlanOf(d, c.saving)
	defer func() {
		if _, err := m.Disk(d.Name); errors.Is(err, disk.ErrNotAttached) {
			job.Unmark(c.Volume)
			job.Unmark(cmp.Or(plan.Mount, c.Volume))
		}
	}()

	if err := c.discardIfFailed(ctx, m, d, plan); err != nil {
		return err
	}
	if unreachable != nil && c.Save {
		if c.saving != job.TrySave {
			return unreachable
		}
		a.warn(fmt.Sprintf("cannot save %s: %s", d.Volume, errorText(unreachable)))
		c.Save, c.Force = false, true
	}

	hasNothingToSave := c.saving == job.TrySave && !d.Draft // run has said so
	if c.Save && !hasNothingToSave {
		image, err := plan.Save(job.FollowCaller(ctx), m, m, d.Name, a.warn)
		if err == nil {
			result.Image, result.SharedWith, result.SharedWithAll = image.Name, image.SharedWith, image.SharedWithAll
			return a.say(result, "%s", saveText(image))
		}
		if err := c.saving.AfterFailedSave(err, a.warn); err != nil {
			return err
		}
	}

	if err := m.Detach(ctx, d.Name, c.Force || c.Save); err != nil && !errors.Is(err, disk.ErrNotAttached) { // a failed save removes the disk
		return err
	}
	return a.say(result, "discarded the disk of %s", d.Volume)
}

// discardIfFailed removes the disk of a job if that has failed. It then returns an error, because the job may have read wrong data.
func (c *detachCmd) discardIfFailed(ctx context.Context, m *disk.Machine, d disk.Disk, plan job.SavePlan) error {
	if c.Force { // this command has disconnected the disk
		return nil
	}
	if !c.Save {
		plan.Saving = job.Discard
	}
	return plan.DiscardIfFailed(ctx, m, m, d.Name)
}

// find returns the one disk that the argument selects. It asks the cluster only for the new path of a renamed volume.
func (c *detachCmd) find(ctx context.Context, a *access, k *kong.Context) (disk.Disk, error) {
	matches, err := c.machine(a).Matching(c.Volume)
	if err != nil {
		return disk.Disk{}, err
	}

	// A forced detach must not wait for the cluster, and a job's volume has no other path.
	isCertain := func(d disk.Disk) bool { return c.Force || d.Job || d.Name == disk.NameOf(c.Volume) }
	if len(matches) == 0 && c.saving == job.TrySave {
		return disk.Disk{}, disk.ErrNotAttached
	}
	if !slices.ContainsFunc(matches, isCertain) {
		renamed, err := c.findRenamed(ctx, a, k)
		isNew := !slices.ContainsFunc(matches, func(d disk.Disk) bool { return d.ID == renamed.ID })
		switch {
		case err == nil && isNew:
			matches = append(matches, renamed)
		case len(matches) == 0:
			return disk.Disk{}, err
		}
	}

	if len(matches) > 1 {
		var choices []string
		for _, d := range matches {
			choices = append(choices, fmt.Sprintf("%s (%s, mounted at %s)", d.Path(), d.Volume, dash(d.Mount)))
		}
		return disk.Disk{}, fmt.Errorf("%s matches %d disks, so nothing was detached: name one of %s", c.Volume, len(matches), strings.Join(choices, ", "))
	}
	return matches[0], nil
}

func (c *detachCmd) findRenamed(ctx context.Context, a *access, k *kong.Context) (disk.Disk, error) {
	if !strings.HasPrefix(c.Volume, "/") {
		return disk.Disk{}, disk.ErrNotAttached
	}
	if err := c.connect(ctx, a, k, nil); err != nil {
		return disk.Disk{}, err
	}
	return c.machine(a).Find(ctx, c.Volume)
}

// connect builds the client. If the command's own servers and credentials do not lead to the cluster of a remote disk,
// it uses those in the disk's record.
func (c *detachCmd) connect(ctx context.Context, a *access, k *kong.Context, remote *disk.Remote) error {
	if remote != nil && c.saving == job.TrySave { // a test of the command's own servers could take a second timeout
		return a.useRemote(*remote)
	}
	if remote != nil {
		a.diskProxy = recordedProxy(*remote)
	}

	c.connecting = true
	err := a.AfterApply(ctx, k)
	if err == nil {
		err = a.noServer
	}
	if remote != nil && (err != nil || !a.reaches(ctx, remote.Cluster)) {
		return a.useRemote(*remote)
	}
	return err
}
