package actions

import (
	"cmp"
	"context"
	"math"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/fsm"
)

func enableImages(p *params) operation {
	c := fsm.ConvertToImages{User: p.required("User"), Time: p.now, Path: p.required("File"), Name: p.optional("Name"), UUID: uuid.New()}
	c.AtActivation = p.flag("AtActivation")
	if c.Name == "" {
		return takeSnapshots(c)
	}
	return refusing(fsm.CheckNewSnapshot(c.Name), takeSnapshots(c))
}

func disableImages(p *params) operation {
	return just(fsm.ConvertFromImages{User: p.required("User"), Path: p.required("File")})
}

func beginDraft(p *params) operation {
	c := fsm.BeginDraft{
		User: p.required("User"), Time: p.now, Path: p.required("File"), Name: p.optional("Name"), Fresh: p.flag("Fresh"),
		Size: p.number("Bytes", math.MaxUint64, 0), Pool: p.optional("Poolset"),
		Machine: p.required("Machine"), Device: p.required("Device"), Purpose: p.optional("Purpose"), UUID: uuid.New(),
		ExpiresIn: requiredExpiry(p), Keep: int(p.number("Keep", math.MaxInt32, 0)), With: p.optionalList("With"),
		LocalWrites: p.flag("LocalWrites"),
	}
	if p.has("Keep") && c.Keep == 0 {
		p.fail("parameter Keep must be at least 1")
	}

	names := cmp.Or(fsm.CheckNewName(c.Machine), fsm.CheckNewName(c.Device))
	if c.Purpose != "" {
		names = cmp.Or(names, fsm.CheckNewName(c.Purpose))
	}

	begin := namingFile(c.Path, namingOwner(c.User, change(c, replyReservation)))
	return sharing("begin drafts", refusing(names, namingUsers(fsm.CheckNewUser, c.With, begin)))
}

func saveDraft(p *params) operation {
	c := fsm.SaveDraft{User: p.required("User"), Time: p.now, Draft: p.requiredUUID("UUID"), Uploaded: p.flag("Uploaded"), Untrimmed: p.flag("Untrimmed")}
	return sharing("save drafts", takeSnapshots(c))
}

// sharing guards an operation that gives new content to the guests of a volume. action is as in checkDataRight.
func sharing(action string, next operation) operation {
	return func(ctx context.Context, m Metadata) (reply, error) {
		if err := checkDataRight(ctx, action); err != nil {
			return nil, err
		}
		return next(ctx, m)
	}
}

func renewReservation(p *params) operation {
	return just(fsm.RenewReservation{User: p.required("User"), UUID: p.requiredUUID("UUID"), ExpiresIn: requiredExpiry(p)})
}

func confirmImage(p *params) operation {
	c := fsm.ConfirmImage{User: p.required("User"), Time: p.now, Path: p.required("File"), Name: p.optional("Name"), UUID: uuid.New()}
	if named := c.Name != ""; named == p.flag("Current") {
		p.fail("exactly one of the parameters Name and Current is required")
	}

	if c.Name == "" {
		return sharing("confirm the current content of volumes", takeSnapshots(c))
	}
	return takeSnapshots(c)
}

func listImageVolumes(p *params) operation {
	user, doubtful, page := p.required("User"), p.flag("Doubtful"), p.page()
	return func(ctx context.Context, m Metadata) (reply, error) {
		return query(func(s *fsm.State) (reply, error) {
			volumes, total, err := s.ImageVolumes(access.CallerOf(ctx).Sight(user), doubtful, page)
			return &client.ImageVolumesReply{TotalCount: total, FileInfos: renderVolumes(m, s, p.now, volumes)}, err
		})(ctx, m)
	}
}

func listCrowdedImageVolumes(p *params) operation {
	page := p.page()
	return query(func(s *fsm.State) (reply, error) {
		crowded, total := s.CrowdedImageVolumes(page)
		answer := &client.CrowdedImageVolumesReply{TotalCount: total, Volumes: []client.CrowdedImageVolume{}}
		for _, c := range crowded {
			answer.Volumes = append(answer.Volumes, client.CrowdedImageVolume{
				File: c.Volume.Path, User: c.Volume.User, Limit: s.Settings().SnapshotLimit,
				Snapshots: c.Snapshots, Deleted: c.Deleted, Clones: c.Clones, Oldest: c.Oldest,
			})
		}
		return answer, nil
	})
}

// renderImageVolume returns nil for an ordinary volume.
func renderImageVolume(s *fsm.State, v fsm.Volume, now uint64) *client.ImageVolume {
	if !v.Image.On {
		return nil
	}

	newest, _ := s.NewestImage(v)
	image := &client.ImageVolume{Newest: newest.Name, Doubtful: v.Image.Doubtful, LastSave: newest.Time, LastUse: v.Image.Used, Kept: v.Image.Kept, Keep: v.Image.Keep}
	if draft, exists := s.WritingDisk(v.ID); exists {
		image.Draft = new(renderReservation(draft))
		image.DraftExpires = s.WallTime(draft.Draft.Until, now)
	}
	return image
}
