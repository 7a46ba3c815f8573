package history

import (
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// openReleased opens the file that a commit wrote.
func openReleased(t *testing.T, commit string) *Store {
	t.Helper()
	dir := t.TempDir()
	if out, err := exec.Command("tar", "-xzf", "testdata/"+commit+".tar.gz", "-C", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return NewStore(filepath.Join(dir, "history"))
}

// Version 0.7.0 wrote this file. It has frames in each tier, from three days with 7 writes per second.
func TestReleasedFile(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s := openReleased(t, "cec2ef06")
	now := time.Date(2026, time.March, 5, 0, 5, 0, 0, time.UTC)
	for length, points := range map[time.Duration]int{time.Hour: 21, day: 5, 7 * day: 13, 30 * day: 13, 365 * day: 4} {
		if got := writes(s, last(length, now)); !slices.Equal(got, slices.Repeat([]float64{7}, points)) {
			t.Errorf("the last %v have the rates %v, want %d points of 7", length, got, points)
		}
	}
}

// Version 0.8.0 wrote this file. It has a request that hung for two hours.
func TestReleasedOutage(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s, period := openReleased(t, "a2dcd794"), last(time.Hour, second(7300))
	expect(t, "the outages", s.Outages(period, Volume("v")), []Outage{{Kind: Hung, From: second(10), To: second(7210)}})
	expect(t, "the longest request", s.Series(period, Volume("v"))[0].LatencyMax, 7200e6)
}

// Version 0.11.0 wrote this file. It has a private copy of the volume "cache", with 7 writes per second.
func TestReleasedPrivateCopy(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ranking := openReleased(t, "99f9306c").Rank(last(2*Step, midnight.Add(2*Step)))
	ranking.MergeCopies(func(_ string, c PrivateCopy) bool { return c.User == "web" })

	volumes, _ := ranking.Lists()
	expect(t, "the volumes", volumes, []client.RankedVolume{{ID: "cache", Copies: 1, Activity: client.Activity{Rate: writing(7)}}})
}
