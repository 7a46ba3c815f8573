package fsm

import (
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/fsm/retention"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"pgregory.net/rapid"
)

// Under any other commands, each run of a schedule takes effect once and deletes only unused
// snapshots.
func TestSchedules(t *testing.T) {
	t.Parallel()
	testseed.Check(t, func(rt *rapid.T) {
		play(t, rt, 50, func(p *player) {
			if !p.upgraded {
				p.apply(Upgrade{Format: Format})
				p.upgraded = true
			}
			p.time++
			switch p.intn(12) {
			case 0, 1, 2, 3, 4:
				p.schedules()
			case 5:
				p.holds()
			case 10:
				p.group()
			case 6, 7:
				p.attach()
			case 8:
				p.detach()
			case 9:
				p.write()
			default:
				p.step()
			}
		})
	})
}

func (m *model) setSchedule(c SetSchedule) (Kind, func(any)) {
	v, k := m.live(c.User, c.Path)
	if k == 0 && (v.schedule == nil || most(c.Keep) > most(v.schedule.Keep)) {
		k = m.afford(v.user, 0)
	}
	return k, func(any) {
		next := Schedule{Every: c.Every, Keep: c.Keep, Next: c.Time, Late: max(m.clock, c.Clock)}
		if v.schedule != nil {
			if v.schedule.Every == c.Every && v.schedule.Keep == c.Keep {
				return
			}
			next.Last = v.schedule.Last
		}
		v.schedule = &next
	}
}

// most returns the largest number of snapshots that a valid policy retains.
func most(keep string) int {
	policy, _ := retention.Parse(keep)
	return policy.Most()
}

func (m *model) removeSchedule(c RemoveSchedule) (Kind, func(any)) {
	v, k := m.live(c.User, c.Path)
	return k, func(any) {
		v.schedule = nil
		if c.Snapshots {
			m.retain(v, func(int, []time.Time) bool { return false })
		}
	}
}

// retain deletes the scheduled snapshots of a volume that are neither retained nor in use.
func (m *model) retain(v *mVolume, stays func(i int, made []time.Time) bool) {
	_, _, made := m.snapshotsOf(v)
	made = slices.DeleteFunc(made, func(n *mSnapshot) bool { return n.maker != BySchedule || n.deleting })
	slices.SortFunc(made, func(a, b *mSnapshot) int { return b.order - a.order })
	var times []time.Time
	for _, n := range made {
		times = append(times, time.UnixMicro(int64(n.time)))
	}
	for i, n := range made {
		n.deleting = !m.needed(n) && !stays(i, times)
	}
}

// needed reports whether a snapshot is exempt from automatic deletion.
func (m *model) needed(n *mSnapshot) bool {
	return len(m.clones(n, true))+len(m.clones(n, false))+len(n.holds) > 0 || m.kept(n) || m.pinned(n)
}

// keepUndo notes the snapshot that was made before a rollback, if there was need for one.
func (m *model) keepUndo(c Recover, v *mVolume, name string) {
	if n := m.named(v.path, name); n != nil {
		if n.maker == ByRollback {
			n.until = max(n.until, max(m.clock, c.Clock)+*c.Undo)
		}
		return
	}
	if name == "" {
		return
	}
	m.take(v, mSnapshot{id: uuid.NewSHA1(c.UUID, []byte("undo")), name: name, maker: ByRollback, until: max(m.clock, c.Clock) + *c.Undo})
	_, _, made := m.snapshotsOf(v)
	made = slices.DeleteFunc(made, func(n *mSnapshot) bool { return n.maker != ByRollback || n.deleting })
	slices.SortFunc(made, func(a, b *mSnapshot) int { return b.order - a.order })
	made = made[:len(made)-1] // the oldest stays
	for _, n := range made[min(maxUndo-1, len(made)):] {
		n.deleting = !m.needed(n)
	}
}

// schedules applies a random command that concerns schedules. Time passes quickly.
func (p *player) schedules() {
	const minute = 60 * 1_000_000
	now := p.time * 10 * minute
	switch p.intn(12) {
	case 0, 1:
		c := SetSchedule{User: p.user(), Time: now, Path: p.existing(p.intn(10) == 0), Every: minute * uint64(1+p.intn(2)), Keep: pick(p, "1", "2", "1h,2d"), Clock: p.time}
		p.expect(c)(p.m.setSchedule(c))
	case 2:
		c := RemoveSchedule{User: p.user(), Path: p.existing(p.intn(10) == 0), Snapshots: p.intn(2) == 0}
		p.expect(c)(p.m.removeSchedule(c))
	default:
		p.runSchedule(now)
	}
}

// runSchedule runs a schedule as a leader does, perhaps one that has run already.
func (p *player) runSchedule(now uint64) {
	v := p.m.volumes[p.existing(p.intn(10) == 0)]
	if v == nil {
		return
	}
	c := RunSchedule{Volume: v.id, Time: now, Clock: p.time, UUID: p.uuid(), Writer: p.writer(v.path)}
	if v.schedule != nil && p.intn(8) > 0 {
		c.Next = v.schedule.Next
	}
	due := v.trash == "" && v.schedule != nil && c.Next == v.schedule.Next
	writer, _ := p.m.heads(v)
	r := p.apply(c)
	if got, want := kind(p.t, r.Err), when(due && writer != nil && (!writer.ahead || writer.token != c.Writer), Stale); got != want {
		p.t.Fatalf("%#v: %v (kind %d), want kind %d", c, r.Err, got, want)
	}
	if !due || r.Err != nil {
		if r.Value != nil {
			p.t.Fatalf("%#v has taken a snapshot once more: %+v", c, r.Value)
		}
		return
	}
	next := v.schedule.after(v.id, c.Time, max(p.m.clock, c.Clock))
	v.schedule = &next
	taken, ok := r.Value.(Snapshot)
	_, _, made := p.m.snapshotsOf(v)
	saved := slices.ContainsFunc(made, func(n *mSnapshot) bool {
		return n.maker == BySchedule && !n.deleting && n.data == v.data && n.size == v.size
	})
	missed := firstOf(when(v.mark != "", BadStatus), when(p.m.pinnedBy(v, BySchedule) >= maxPinnedOverQuota, p.m.afford(v.user, 0)))
	switch {
	case missed != 0 && saved: // whether there was a need depends on what has been written, and written back
		p.f.View(func(s *State) error {
			next.Missed = s.volume(v.id).Schedule.Missed
			return nil
		})
	case missed != 0:
		next.Missed = missed
	case ok:
		p.m.take(v, mSnapshot{id: taken.UUID, name: taken.Name, maker: BySchedule, time: c.Time})
		policy, err := retention.Parse(next.Keep)
		if err != nil {
			p.t.Fatal(err)
		}
		p.m.retain(v, func(i int, made []time.Time) bool { return policy.Keep(made)[i] })
	case !saved:
		p.t.Fatalf("%#v took no snapshot, although no snapshot has the current content", c)
	}
	if ok && missed != 0 {
		p.t.Fatalf("%#v took a snapshot, want a run missed with kind %d", c, missed)
	}
}
