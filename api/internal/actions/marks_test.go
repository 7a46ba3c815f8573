package actions

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/history"
	"github.com/localsnap/localsnap/api/internal/leadertest"
	"github.com/localsnap/localsnap/fsm"
)

func TestMarks(t *testing.T) {
	t.Parallel()
	w := leadertest.New(t)
	period := history.Period{From: leadertest.Epoch, To: leadertest.Epoch.Add(time.Hour), Now: leadertest.Epoch.Add(time.Hour)}
	step := func(n int) uint64 { return microsOf(leadertest.Epoch.Add(time.Duration(n) * history.Step)) }
	for _, n := range []int{-1, 5, 500} {
		w.Must(t, fsm.RecordEvents{Events: []fsm.Event{{Key: fmt.Sprint(n), Severity: fsm.Problem, What: "down", Time: step(n)}}})
	}
	w.Must(t, fsm.RecordEvents{Events: []fsm.Event{{Key: "5", Severity: fsm.Note, What: "down", Time: step(20)}}})
	w.Must(t, fsm.RecordEvents{Events: []fsm.Event{{Key: "5", Severity: fsm.Problem, What: "down", Time: step(30)}}})
	cluster := []client.HistoryPoint{
		{Time: step(6), Activity: client.Activity{Degraded: 9}},
		{Time: step(7), Activity: client.Activity{Degraded: 1, Backups: 1}},
		{Time: step(8)},
		{Time: step(9), Activity: client.Activity{Backups: 2}},
	}
	var got []client.HistoryMark
	w.FSM.View(func(s *fsm.State) error { got = marksOf(s, nil, period, cluster); return nil })
	want := []client.HistoryMark{
		{Time: step(5), Severity: "problem", What: "down"},
		{Time: step(6), End: step(8), Severity: "warning", What: "data was missing a replica"},
		{Time: step(7), End: step(8), Severity: "note", What: "backups were running"},
		{Time: step(9), End: step(10), Severity: "note", What: "backups were running"},
		{Time: step(20), Severity: "note", What: "down"},
		{Time: step(30), Severity: "problem", What: "down"},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}
