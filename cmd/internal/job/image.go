package job

import (
	"context"
	"fmt"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// listImages returns the snapshots of a volume that the user can see, without those that are being deleted.
func listImages(ctx context.Context, m *disk.Machine, volume string) (images []client.Snapshot, err error) {
	ctx, cancel := context.WithTimeout(ctx, m.Timeout)
	defer cancel()
	all := client.All(func(page client.Page) ([]client.Snapshot, error) {
		reply, err := m.API.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: m.User, File: volume, Page: page})
		return reply.Snapshots, err
	})

	for image, err := range all {
		if err != nil {
			return nil, err
		}
		if image.Status == client.SnapshotDone {
			images = append(images, image)
		}
	}
	return images, nil
}

// identifyDraft finds the image with which a draft has begun. That serves only messages, so a failure is no error.
func (h *Holder) identifyDraft(ctx context.Context, c *claim) {
	images, _ := listImages(ctx, h.Machine, h.spec.Volume)
	c.image.Name = c.Base
	for _, image := range images {
		if image.Name == c.Base {
			c.image = image
		}
	}
}

// identifyCopy is identifyDraft for the private copy that a clone task has created.
func (h *Holder) identifyCopy(ctx context.Context, c *claim, task string) {
	ctx, cancel := context.WithTimeout(ctx, h.Machine.Timeout)
	defer cancel()
	api, user := h.Machine.API, h.Machine.User

	tasks, _ := api.GetCloneTasks(ctx, client.CloneTasksRequest{User: user, UUID: task})
	if len(tasks.TaskInfos) != 1 {
		return
	}
	sources, _ := api.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: user, UUID: tasks.TaskInfos[0].Src})
	if len(sources.Snapshots) == 1 {
		c.image = sources.Snapshots[0]
	}
}

// announce tells the user which image the job has got. noDraft is why a job that wants to save cannot, or nil.
func (h *Holder) announce(c claim, noDraft error) {
	image := h.spec.Volume
	if c.image.Name != "" {
		image += "@" + c.image.Name
	}
	if c.image.Time != 0 {
		age := max(time.Since(time.UnixMicro(int64(c.image.Time))), time.Second) // the leader's clock may be ahead
		image += ", from " + humanize.Time(time.Now().Add(-age))
	}

	isGuest := c.image.User != "" && c.image.User != h.Machine.User
	turnedAway := client.Refused(noDraft, client.InvalidUser) || client.Refused(noDraft, client.NotExist)
	switch {
	case c.Draft && c.Base == "":
		h.Note(fmt.Sprintf("this job gets an empty draft of %s, and can save it", image))
	case c.Draft:
		h.Note(fmt.Sprintf("this job gets a draft of %s, and can save it", image))
	case noDraft == nil, isGuest && turnedAway:
		h.Note(fmt.Sprintf("this job gets a private copy of %s, and saves nothing", image))
	default:
		h.Note(fmt.Sprintf("this job gets a private copy of %s, and saves nothing: %s", image, h.Explain(noDraft)))
	}
}
