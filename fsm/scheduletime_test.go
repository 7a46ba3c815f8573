package fsm

import (
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

const (
	oneMinute = hour / 60
	midnight  = 20_000 * microsPerDay
)

// Each run follows the time of day by less than ten minutes, and the volumes share those minutes evenly.
func TestRunsAtATimeOfDay(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		at           string
		every, first uint64 // first is the earliest run of a day
	}{
		{"02:00", 24 * hour, 2 * hour},
		{"00:00", 24 * hour, 0},
		{"23:55", 24 * hour, 24*hour - 5*oneMinute},
		{"14:30", 6 * hour, 2*hour + 30*oneMinute},
		{"02:00", 7 * 24 * hour, 2 * hour},
	} {
		const volumes, now = 2000, midnight + 13*hour + 7
		d, cycle := Schedule{Every: test.every, At: test.at}, min(test.every, microsPerDay)
		var each [10]int
		for id := range chunk.VolumeID(volumes) {
			next := d.after(id, now, 1)
			delay := (next.Next - test.first) % cycle
			if next.Next <= now || next.Next > now+test.every || delay >= 10*oneMinute {
				t.Fatalf("%+v: volume %d runs next at %v after midnight", test, id, duration(next.Next-midnight))
			}
			if following := next.after(id, next.Next+oneMinute, 1).Next; following != next.Next+test.every {
				t.Fatalf("%+v: volume %d runs again after %v", test, id, duration(following-next.Next))
			}
			each[delay/oneMinute]++
		}
		if least := slices.Min(each[:]); least < volumes/len(each)*8/10 {
			t.Errorf("%+v: the minutes have %v runs", test, each)
		}
	}
}

func TestShortIntervalWithATimeOfDay(t *testing.T) {
	t.Parallel()
	for id := range chunk.VolumeID(100) {
		if next := (Schedule{Every: oneMinute, At: "02:00"}).after(id, midnight, 1).Next; next <= midnight || next > midnight+oneMinute {
			t.Fatalf("volume %d runs next after %v", id, duration(next-midnight))
		}
	}
}

// The runs of a schedule without a time are those of version 0.12.0. A weekly one keeps its day when it gets a time.
func TestSchedulesKeepTheirTimes(t *testing.T) {
	t.Parallel()
	const week = 7 * microsPerDay
	for id := range chunk.VolumeID(100) {
		former := uint64(id) * 0x9e3779b97f4a7c15 % week
		if got := (Schedule{Every: week}).offset(id); got != former {
			t.Errorf("volume %d has the offset %d, want %d", id, got, former)
		}
		if got := (Schedule{Every: week, At: "02:00"}).offset(id); got/microsPerDay != former/microsPerDay {
			t.Errorf("volume %d moves from day %d to %d", id, former/microsPerDay, got/microsPerDay)
		}
	}
}

// A schedule keeps its time over many days, and is never late while it waits for that time.
func TestScheduleWithATimeOfDay(t *testing.T) {
	t.Parallel()
	d := newSchedule(t, "100")
	d.wall = midnight + 15*hour
	set := SetSchedule{User: "ann", Time: d.wall, Path: "/v", Every: 24 * hour, Keep: "100", At: "2:00", Clock: d.clock}
	do(t, d.f, set)
	if d.pass(0, 0) != 1 {
		t.Fatal("the first snapshot was not taken at once")
	}

	set.At = "02:00"
	do(t, d.f, set) // it changes nothing, so no run is due
	var hours []uint64
	for range 3 * 24 * 4 {
		d.write()
		if d.pass(hour/4, hour/4) > 0 {
			hours = append(hours, (d.wall-midnight)/hour)
		}
		if volume(t, d.f, "/v").IsLate(d.wall, d.clock) {
			t.Fatalf("the schedule is late after %v", duration(d.wall-midnight))
		}
	}
	if want := []uint64{26, 50, 74}; !slices.Equal(hours, want) {
		t.Errorf("the snapshots were taken in the hours %v, want %v", hours, want)
	}

	for _, at := range []string{"03:00", ""} {
		set.At = at
		do(t, d.f, set)
		if volume(t, d.f, "/v").Schedule.At != at {
			t.Errorf("the time did not become %q", at)
		}
	}
}

func TestInvalidTimesOfDay(t *testing.T) {
	t.Parallel()
	f := newSchedule(t, "1").f
	for at, every := range map[string]uint64{"24:00": hour, "2": hour, "02:00Z": hour, "02:00:00": hour, "02:00": 5 * hour, "03:00": 36 * hour, "04:00": 0} {
		wantRefusal(t, f, InvalidArgument, SetSchedule{User: "ann", Path: "/v", Every: every, Keep: "1", At: at})
	}
}

func TestGroupSharesTheTimeOfDay(t *testing.T) {
	t.Parallel()
	f := newGroup(t)
	daily := func(path, at string) SetSchedule {
		return SetSchedule{User: "ann", Path: path, Every: 24 * hour, Keep: "1", At: at}
	}
	do(t, f, daily("/db", "02:00"), CreateVolume{User: "ann", Path: "/new", Size: gib}, daily("/new", "03:00"))
	enter := GroupVolume{User: "ann", Path: "/new", Group: "pg"}
	wantRefusal(t, f, BadStatus, enter)

	do(t, f, RemoveSchedule{User: "ann", Path: "/new"}, enter)
	runGroup(t, f, 1)
	for _, path := range []string{"/db", "/log", "/new"} {
		if d := volume(t, f, path).Schedule; d.At != "02:00" || d.Next%microsPerDay/hour != 2 {
			t.Errorf("%s has the schedule %+v", path, d)
		}
	}
}
