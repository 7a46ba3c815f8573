package actions

import (
	"cmp"
	"context"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

func createSnapshot(p *params) operation {
	c := fsm.CreateSnapshot{
		User: p.required("User"), Time: p.now, Path: p.required("File"), Name: p.required("Name"), UUID: uuid.New(), MadeBy: fsm.Maker(p.optional("MadeBy")),
	}
	taken := func(s *fsm.State) error {
		_, err := s.Snapshot(fsm.Root, c.Path, c.Name)
		return err
	}
	create := naming(fsm.CheckNewSnapshot(c.Name), taken, change(c, func(n fsm.Snapshot) reply {
		return &client.UUIDReply{UUID: n.UUID.String()}
	}))
	if p.flag("AnySize") || c.MadeBy != fsm.ByBackup {
		return create
	}
	return backingUp(func(s *fsm.State) (string, uint64, error) {
		v, err := s.Volume(c.User, c.Path)
		return v.Path, v.Size, err
	}, create)
}

// createSnapshots snapshots several volumes atomically. Each Snapshot.N is PATH@NAME.
func createSnapshots(p *params) operation {
	c := fsm.CreateSnapshots{User: p.required("User"), Time: p.now, Group: uuid.New()}
	var names error
	for _, member := range p.list("Snapshot") {
		path, name := chunk.SplitSnapshot(member)
		c.Members = append(c.Members, fsm.Member{Path: path, Name: name, UUID: uuid.New()})
		names = cmp.Or(names, fsm.CheckNewSnapshot(name))
	}
	return refusing(names, takeSnapshots(c))
}

// takeSnapshots returns the operation that executes c, whose value is a list of snapshots, and replies with them.
func takeSnapshots(c fsm.Command) operation {
	return func(ctx context.Context, m Metadata) (reply, error) {
		value, err := apply(ctx, m, c)
		if err != nil {
			return nil, err
		}
		snapshots := value.([]fsm.Snapshot)

		// The change has succeeded, so its reply must not depend on whether this server still leads.
		var answer reply
		err = m.ReadLocal(func(s *fsm.State) error {
			answer = renderSnapshots(s, snapshots, len(snapshots))
			answer.Head().Warnings = fsm.WarningOf(value)
			return nil
		})
		return answer, err
	}
}

// deleteSnapshot selects the snapshot by File and Name, or else by UUID.
func deleteSnapshot(p *params) operation {
	c := fsm.DeleteSnapshot{User: p.required("User"), Held: p.flag("Held"), Deferred: p.flag("Deferred")}
	c.UUID, c.Path, c.Name = namedSnapshot(p)
	return just(c)
}

func cancelSnapshot(p *params) operation {
	user, file, id := p.required("User"), p.required("File"), p.requiredUUID("UUID")
	return query(func(s *fsm.State) (reply, error) {
		return &client.Reply{}, s.CancelSnapshot(user, file, id)
	})
}

// getFileSnapshotInfo selects by UUID, or else File and Name, or else File, or else User. The first three also find
// the snapshots that are shared with User.
func getFileSnapshotInfo(p *params) operation {
	user, id, file, name, page := p.required("User"), p.uuid("UUID"), p.optional("File"), p.optional("Name"), p.page()
	made := p.flag("Made")
	if id == uuid.Nil && name != "" {
		p.required("File")
	}
	return query(func(s *fsm.State) (reply, error) {
		switch {
		case id != uuid.Nil, name != "":
			n, err := s.ListedSnapshot(user, id, file, name)
			return renderSnapshots(s, fsm.PageOf([]fsm.Snapshot{n}, page), 1), err
		case file != "":
			if _, err := s.Volume(user, file); err != nil {
				if shared := s.SharesOf(user, file); len(shared) > 0 {
					return renderSnapshots(s, fsm.PageOf(shared, page), len(shared)), nil
				}
				return nil, err
			}
			return listSnapshots(s, fsm.SnapshotFilter{Path: file, Made: made}, page)
		}
		return listSnapshots(s, fsm.SnapshotFilter{User: user}, page)
	})
}

func getFileSnapshotList(p *params) operation {
	filter := fsm.SnapshotFilter{
		User:   p.optional("User"),
		UUID:   p.uuid("UUID"),
		Path:   p.optional("File"),
		Status: choice(p, "Status", fsm.SnapshotStatus(client.SnapshotError)),
		Made:   p.flag("Made"),
	}
	page := p.page()
	return query(func(s *fsm.State) (reply, error) {
		return listSnapshots(s, filter, page)
	})
}

func listSnapshots(s *fsm.State, f fsm.SnapshotFilter, p fsm.Page) (reply, error) {
	snapshots, total, err := s.Snapshots(f, p)
	return renderSnapshots(s, snapshots, total), err
}

func renderSnapshots(s *fsm.State, snapshots []fsm.Snapshot, total int) reply {
	infos := make([]client.Snapshot, len(snapshots))
	for i, n := range snapshots {
		infos[i] = renderSnapshot(s, n)
	}
	return &client.SnapshotsReply{TotalCount: total, Snapshots: infos}
}

func renderSnapshot(s *fsm.State, n fsm.Snapshot) client.Snapshot {
	return client.Snapshot{
		UUID:       n.UUID.String(),
		User:       n.User,
		File:       n.Path,
		SeqNum:     n.Number(),
		Name:       n.Name,
		Time:       n.Time,
		FileLength: n.Size,
		Encrypted:  n.Encrypted,
		Status:     client.SnapshotStatus(n.Status),
		Progress:   n.Progress,
		Holds:      renderHolds(n.Holds, s.Clock()),
		MadeBy:     client.Maker(n.MadeBy),

		SharedWith:     n.Share.Users,
		SharedWithAll:  n.Share.All,
		LimitsHeirs:    n.LimitsHeirs(),
		Heirs:          heirsOf(n),
		ShareSuspended: n.Share.Suspended,

		Saved:    n.FromDraft,
		Doubtful: n.Doubtful,
	}
}
