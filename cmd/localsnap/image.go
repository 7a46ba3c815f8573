package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/localsnap/localsnap/api/client"
)

type imageCmd struct {
	access `embed:""`

	List    imageList    `cmd:"" help:"List image volumes with their newest images and drafts."`
	Enable  imageEnable  `cmd:"" help:"Make an idle volume an image volume, to which jobs can save."`
	Disable imageDisable `cmd:"" help:"Make an image volume an ordinary one, with the content of its newest image."`
	Confirm imageConfirm `cmd:"" help:"Declare an image intact after a restore of the metadata."`
}

type imageList struct {
	Shared bool `help:"List the images that other users share with you."`
	window
}

func (*imageList) Help() string {
	return "The last save is the time of the newest image. The last use is when a job or a clone last began from an image. " +
		"localsnap snapshot list VOLUME shows all images of one volume. For example:\n\n  localsnap image list\n  localsnap image list --shared"
}

func (c *imageList) Run(ctx context.Context, a *access) error {
	if c.Shared {
		return c.listShared(ctx, a)
	}

	list, err := collect(c.window, func(p client.Page) ([]client.FileInfo, error) {
		reply, err := get(ctx, a, a.api.ListImageVolumes, client.ImageVolumesRequest{User: a.User, Page: p})
		return reply.FileInfos, err
	})
	if err != nil {
		return err
	}

	return a.show(list, func(w io.Writer) error {
		return table(w, "VOLUME\tOWNER\tNEWEST IMAGE\tSTATE\tLAST SAVE\tLAST USE", len(list), func(i int) row {
			f := list[i]
			return row{f.File, f.User, cmp.Or(f.Image.Newest, "-"), imageState(*f.Image), timeOrDash(f.Image.LastSave), timeOrDash(f.Image.LastUse)}
		})
	})
}

// listShared lists the images of which the caller is a guest, by volume and newest first.
func (c *imageList) listShared(ctx context.Context, a *access) error {
	images, err := collect(window{}, func(p client.Page) ([]client.Snapshot, error) {
		reply, err := get(ctx, a, a.api.ListShares, client.ListSharesRequest{User: a.User, Page: p})
		return reply.Snapshots, err
	})
	if err != nil {
		return err
	}

	images = slices.DeleteFunc(images, func(s client.Snapshot) bool { return s.User == a.User })
	slices.SortStableFunc(images, func(x, y client.Snapshot) int {
		return cmp.Or(cmp.Compare(x.File, y.File), cmp.Compare(y.Time, x.Time))
	})
	images = images[min(c.Offset, uint64(len(images))):]
	if c.Limit > 0 {
		images = images[:min(c.Limit, uint64(len(images)))]
	}

	return a.show(images, func(w io.Writer) error {
		return table(w, "VOLUME\tOWNER\tIMAGE\tSTATE\tSAVED", len(images), func(i int) row {
			s := images[i]
			return row{s.File, s.User, s.Name, imageState(client.ImageVolume{Doubtful: s.Doubtful}), timeText(s.Time)}
		})
	})
}

func timeOrDash(micros uint64) string {
	if micros == 0 {
		return "-"
	}
	return timeText(micros)
}

// saveText reports a save. It names the guests, so that a job's log shows when a share has ended.
func saveText(image client.Snapshot) string {
	return fmt.Sprintf("saved %s@%s (%s)", image.File, image.Name, shareText(image, len(image.SharedWith)))
}

func imageState(v client.ImageVolume) string {
	switch {
	case v.Draft != nil:
		return "draft on " + v.Draft.Machine + " since " + timeText(v.Draft.Time)
	case v.Doubtful:
		return "awaits a confirmation"
	case v.Kept:
		return "keeps a deleted image"
	}
	return "ready"
}

type imageEnable struct {
	Volume source `arg:"" help:"VOLUME, or VOLUME@NAME to name its first image."`
}

func (*imageEnable) Help() string {
	return "The current content becomes the first image, which no save deletes. From then on, only localsnap run --save can change the volume. " +
		"For example:\n\n  localsnap image enable /db/golden"
}

func (c *imageEnable) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.EnableImages, client.EnableImagesRequest{User: a.User, File: c.Volume.file, Name: c.Volume.name})
	switch {
	case err != nil:
		return advise(err, c.Volume.file)
	case len(reply.Snapshots) == 0:
		return a.say(reply.Snapshots, "%s already is an image volume", c.Volume.file)
	}
	return a.say(reply.Snapshots, "%s is an image volume, and its first image is %s", c.Volume.file, reply.Snapshots[0].Name)
}

type imageDisable struct {
	Volume string `arg:"" help:"Volume path."`
}

func (*imageDisable) Help() string {
	return "Its images stay as snapshots. For example:\n\n  localsnap image disable /db/golden"
}

func (c *imageDisable) Run(ctx context.Context, a *access) error {
	if err := tell(ctx, a, a.api.DisableImages, client.DisableImagesRequest{User: a.User, File: c.Volume}); err != nil {
		return advise(err, c.Volume)
	}
	return a.say(struct{ File string }{c.Volume}, "%s is an ordinary volume", c.Volume)
}

type imageConfirm struct {
	Image   source `arg:"" help:"VOLUME@NAME, or VOLUME with --current."`
	Current bool   `help:"Make the volume's current content a new image. It is a corrupt mixture if any draft since the metadata's backup was discarded, was only partly uploaded, was fresh or began from an older image, or if a user has deleted the newest image since."`
}

func (*imageConfirm) Help() string {
	return "Restored metadata may lack the newest images, and may list withdrawn ones. Jobs use only the images that you confirm. " +
		"If the volume has a backup, restoring that is safer. For example:\n\n  localsnap image confirm /db/golden@first"
}

func (c *imageConfirm) Validate() error {
	if named := c.Image.name != ""; named == c.Current {
		return errors.New("give either VOLUME@NAME, or VOLUME with --current")
	}
	return nil
}

func (c *imageConfirm) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ConfirmImage, client.ConfirmImageRequest{User: a.User, File: c.Image.file, Name: c.Image.name, Current: c.Current})
	if err != nil {
		return advise(err, c.Image.String())
	}
	if len(reply.Snapshots) != 1 {
		return fmt.Errorf("the leader has confirmed %d images of %s instead of one", len(reply.Snapshots), c.Image.file)
	}
	return a.say(reply.Snapshots[0], "confirmed %s@%s", c.Image.file, reply.Snapshots[0].Name)
}
