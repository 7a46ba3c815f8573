package actions

import (
	"context"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

func deleteUser(p *params) operation {
	c := fsm.DeleteUser{User: p.required("For"), Time: p.now}
	return func(ctx context.Context, m Metadata) (reply, error) {
		if err := checkNotCaller(ctx, c.User); err != nil {
			return nil, err
		}
		return namingOwner(c.User, just(c))(ctx, m)
	}
}

func checkDeleteUser(p *params) operation {
	c := fsm.DeleteUser{User: p.required("For"), Time: p.now}
	return func(ctx context.Context, m Metadata) (reply, error) {
		if err := checkNotCaller(ctx, c.User); err != nil {
			return nil, err
		}

		return query(func(s *fsm.State) (reply, error) {
			if err := c.Check(s); err != nil {
				return nil, err
			}

			_, snapshots, err := s.Snapshots(fsm.SnapshotFilter{User: c.User}, fsm.Page{})
			if err != nil {
				return nil, err
			}
			disks, err := disksOfUser(s, c.User, nil)
			for i := range disks {
				disks[i].Effect = client.DiskStops
			}
			return &client.CheckDeleteUserReply{SnapshotCount: snapshots, Disks: disks, UndoTime: s.UserWait() / second}, err
		})(ctx, m)
	}
}

// renderUser adds the progress of its deletion to the summary of a user. now is the wall clock.
func renderUser(s *fsm.State, u fsm.UserSummary, now uint64) client.UserSummary {
	rendered := client.UserSummary{Name: u.Name, Volumes: u.Volumes, Tokens: u.Tokens, Disabled: u.Disabled}
	switch u.Deletion.Stage {
	case fsm.StageFencing, fsm.StageWaiting:
		rendered.Deletion, rendered.PurgeAt = client.DeletionPending, s.WallTime(u.Deletion.PurgeAt, now)
	case fsm.StagePurging, fsm.StageForgetting:
		rendered.Deletion, rendered.Obstacle = client.DeletionPurging, s.DeletionObstacle(u.Name)
	}
	return rendered
}

// delayedPurges returns the value of client.WatchReply.DelayedPurges.
func delayedPurges(s *fsm.State) (delayed []client.DelayedPurge) {
	const most = 20
	for _, user := range s.UsersBeingDeleted() {
		if len(delayed) == most {
			break
		}
		if obstacle := s.DeletionObstacle(user); obstacle != "" {
			delayed = append(delayed, client.DelayedPurge{User: user, Obstacle: obstacle})
		}
	}
	return delayed
}
