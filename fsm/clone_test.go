package fsm

import (
	"slices"
	"testing"
)

// A clone of current content needs a hidden snapshot. A refusal of its size or its schedule must not leave that behind.
func TestCloneWithSizeAndScheduleIsAtomic(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/db", Size: 2 * gib}, SetQuota{User: "ann", Quota: 6 * gib})
	disk := Clone{
		User: "ann", Time: firstTime, Path: "/db", Destination: "/disk", UUID: id(1), Hidden: id(2),
		Size: 4 * gib, Every: hour, Keep: "24h",
	}

	for name, spoil := range map[string]func(*Clone){
		"smaller":    func(c *Clone) { c.Size = gib },
		"unaligned":  func(c *Clone) { c.Size++ },
		"over quota": func(c *Clone) { c.Size = 5 * gib },
		"interval":   func(c *Clone) { c.Every = 0 },
		"policy":     func(c *Clone) { c.Keep = "" },
		"time":       func(c *Clone) { c.At = "noon" },
		"expiry":     func(c *Clone) { c.ExpiresIn = hour },
	} {
		c := disk
		spoil(&c)
		if _, err := apply(t, f, c); err == nil {
			t.Fatalf("%s: the clone was created", name)
		}
	}

	task := do(t, f, disk).(Task)
	ask(t, f, func(s *State) (any, error) {
		if snapshots := all[Snapshot](s); len(snapshots) != 1 {
			t.Errorf("got %d snapshots, want only the clone's parent", len(snapshots))
		}
		if v := s.volume(task.Volume); v.Size != 4*gib || !v.Flattening || s.account("ann").Size != 6*gib {
			t.Errorf("got %+v and %+v", v, s.account("ann"))
		}
		if !slices.Contains(s.Due(firstTime, 0), task.Volume) {
			t.Error("the first run of the schedule is not due")
		}
		return nil, nil
	})
}
