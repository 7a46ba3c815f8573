package transfer

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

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

// A cluster in format 15 still gets the schedule, and the restore says what is missing.
func TestScheduleIsRestoredWithoutItsTime(t *testing.T) {
	t.Parallel()
	schedules := make(chan string, 2)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("Action") == "SetSchedule" {
			schedules <- r.FormValue("Keep") + "@" + r.FormValue("At")
		}
		io.WriteString(w, `{"Code":"0","Message":"-","Format":15}`)
	}))
	defer server.Close()
	api := client.New(server.URL)
	defer api.HTTP.CloseIdleConnections()

	var log strings.Builder
	job := &clusterRestore{Cluster: &Cluster{API: api, User: root, Patience: time.Minute, Log: slog.New(slog.NewTextHandler(&log, nil))}}
	if err := job.restoreSchedule(t.Context(), "/db", client.SnapshotSchedule{Every: 86400, Keep: "7d", At: "02:00"}); err != nil {
		t.Fatal(err)
	}

	close(schedules)
	var sent []string
	for s := range schedules {
		sent = append(sent, s)
	}
	if !slices.Equal(sent, []string{"7d@"}) || !strings.Contains(log.String(), "at=02:00") {
		t.Errorf("the restore sent %q, and logged %q", sent, &log)
	}
}
