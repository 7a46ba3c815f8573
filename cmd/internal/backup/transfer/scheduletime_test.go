package transfer

import (
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// A standby volume follows each change of the schedule's time.
func testStandbyFollowsTimeOfDay(t *testing.T, a, b *site) {
	const db = "/timeofday/db"
	follow, outcome := RestoreAllOptions{Follow: true, Directory: "/timeofday"}, Restored
	a.newVolume(db, 1)
	for i, at := range []string{"02:00", "00:00", ""} {
		a.must(a.API.SetSchedule(t.Context(), client.SetScheduleRequest{User: root, File: db, Every: 86400, Keep: "7d", At: at}))
		a.write(db, 0, 1, byte(i+1))
		a.backUp("/timeofday")
		b.restore(follow, map[string]Outcome{db: outcome})
		outcome = Updated

		if got := b.info(db).Schedule; got == nil || got.At != at {
			t.Errorf("the standby's schedule is %+v, want the time %q", got, at)
		}
	}
}
