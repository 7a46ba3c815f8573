package actions

import (
	"context"
	"math"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/fsm/retention"
)

// maxKeep is the maximum length of a retention policy in bytes. It allows for 1,024 rules, and lets a
// restore send the policy percent-encoded together with the longest path.
const maxKeep = 6 << 10

func setSchedule(p *params) operation {
	c := fsm.SetSchedule{User: p.required("User"), Time: p.now, Path: p.required("File")}
	c.Every, c.Keep, c.At = p.schedule()
	return scheduling(c.User, c.Path, c.Every, c.Keep, just(c))
}

// scheduling is keeping for an operation that gives a user's volume a schedule. every is in microseconds.
func scheduling(user, path string, every uint64, keep string, do operation) operation {
	return keeping(every/second, keep, func(s *fsm.State) string {
		if v, err := s.Volume(user, path); err == nil && v.Schedule != nil {
			return v.Schedule.Keep
		}
		return ""
	}, do)
}

// keeping guards an operation that stores the retention policy keep, for an interval in seconds. It refuses a policy
// that probably means minutes by "m", unless the object already has that policy. stored returns the object's policy.
func keeping(seconds uint64, keep string, stored func(*fsm.State) string, do operation) operation {
	ambiguous := retention.CheckAtInterval(keep, time.Duration(min(seconds, secondsPerDay))*time.Second)
	if ambiguous == nil {
		return do
	}

	return guarded(func(s *fsm.State) error {
		if retention.Same(stored(s), keep) {
			return nil
		}
		return apierror.New(client.InvalidArgument, "parameter Keep: %v", ambiguous)
	}, do)
}

// schedule reads the settings of a schedule. The interval is in microseconds.
func (p *params) schedule() (every uint64, keep, at string) {
	keep, at = p.required("Keep"), p.optional("At")
	if len(keep) > maxKeep {
		p.fail("parameter Keep has %d bytes; the limit is %d", len(keep), maxKeep)
	}

	p.required("Every")
	return p.number("Every", math.MaxUint64/second, 0) * second, keep, at
}

func removeSchedule(p *params) operation {
	return just(fsm.RemoveSchedule{User: p.required("User"), Path: p.required("File"), Snapshots: p.flag("Snapshots")})
}

// getSchedules lists the schedules of a user's volumes. Administrators see all.
func getSchedules(p *params) operation {
	user, late, page, now := p.required("User"), p.flag("Late"), p.page(), p.now
	return func(ctx context.Context, m Metadata) (reply, error) {
		return query(func(s *fsm.State) (reply, error) {
			viewer := access.CallerOf(ctx).Sight(user)
			isLate := func(v fsm.Volume) bool { return v.IsLate(now, s.Clock()) }
			if late {
				volumes, total := s.LateSchedules(viewer, now, s.Clock(), page)
				return renderSchedules(volumes, total, isLate), nil
			}

			volumes, total, err := s.Schedules(viewer, page)
			return renderSchedules(volumes, total, isLate), err
		})(ctx, m)
	}
}

// ownOf returns the volumes among ids that belong to user, or all of them for root.
func ownOf(s *fsm.State, user string, ids []chunk.VolumeID) (own []fsm.Volume, err error) {
	for _, id := range ids {
		v, err := s.VolumeByID(id)
		if err != nil {
			return nil, err
		}
		if user == fsm.Root || user == v.User {
			own = append(own, v)
		}
	}
	return own, nil
}

func renderSchedules(volumes []fsm.Volume, total int, late func(fsm.Volume) bool) reply {
	schedules := make([]client.Schedule, len(volumes))
	for i, v := range volumes {
		d := v.Schedule
		schedules[i] = client.Schedule{
			File: v.Path, User: v.User, SnapshotSchedule: renderSchedule(d),
			Next: d.Next, Last: d.Last, Late: late(v), Trouble: missReason(v),
		}
	}
	return &client.SchedulesReply{TotalCount: total, Schedules: schedules}
}

// missReason explains why a volume's last scheduled snapshot was missed, or returns "".
func missReason(v fsm.Volume) string {
	reason := missReasons[v.Schedule.Missed]
	if reason != "" && v.Group != "" && v.Schedule.Missed != fsm.BadStatus {
		return "a volume of its group cannot be snapshotted: " + reason
	}
	return reason
}

var missReasons = map[fsm.Kind]string{
	fsm.SnapshotLimit: "it has reached the limit of system snapshots",
	fsm.BadStatus:     "it is still being formatted or restored",
	fsm.OverQuota:     "its owner is over quota, and too many of its scheduled snapshots are held, cloned or open",
}

func renderSchedule(d *fsm.Schedule) client.SnapshotSchedule {
	return client.SnapshotSchedule{Every: d.Every / second, Keep: d.Keep, At: d.At}
}
