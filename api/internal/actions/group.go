package actions

import (
	"context"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/fsm"
)

func groupFile(p *params) operation {
	c := fsm.GroupVolume{User: p.required("User"), Time: p.now, Path: p.required("File"), Group: p.optional("Group")}
	if c.Group == "" {
		return just(c)
	}
	refusal := fsm.CheckNewName(c.Group)
	return naming(refusal, func(*fsm.State) error { return refusal }, just(c))
}

// getGroups lists the members of the group of File, or else of all groups of a user. Administrators see all.
func getGroups(p *params) operation {
	user, file, page := p.required("User"), p.optional("File"), p.page()
	return func(ctx context.Context, m Metadata) (reply, error) {
		return query(func(s *fsm.State) (reply, error) {
			if file == "" {
				volumes, total, err := s.Grouped(access.CallerOf(ctx).Sight(user), page)
				return &client.FilesReply{TotalCount: total, FileInfos: renderVolumes(m, s, p.now, volumes)}, err
			}
			v, err := s.Volume(user, file)
			if err != nil {
				return nil, err
			}
			volumes, err := ownOf(s, user, s.MemberIDs(v))
			return &client.FilesReply{TotalCount: len(volumes), FileInfos: renderVolumes(m, s, p.now, fsm.PageOf(volumes, page))}, err
		})(ctx, m)
	}
}

func snapshotGroup(p *params) operation {
	user, file, name, by, now := p.required("User"), p.required("File"), p.required("Name"), fsm.Maker(p.optional("MadeBy")), p.now
	refusal := fsm.CheckNewSnapshot(name)
	return naming(refusal, func(*fsm.State) error { return refusal }, func(ctx context.Context, m Metadata) (reply, error) {
		var c fsm.CreateSnapshots
		err := m.Read(ctx, func(s *fsm.State) (err error) {
			c, err = s.GroupSnapshot(user, file, name, now, uuid.New())
			return err
		})
		if err != nil {
			return nil, err
		}
		c.MadeBy = by
		return takeSnapshots(c)(ctx, m)
	})
}

func recoverGroup(p *params) operation {
	c := fsm.RecoverGroup{User: p.required("User"), Time: p.now, Path: p.required("File"), Name: p.required("Name"), UUID: uuid.New(), Undo: undoTime(p)}
	return change(c, func(undo string) reply { return &client.RecoverGroupReply{Undo: undo} })
}
