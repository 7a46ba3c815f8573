package main

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm/retention"
)

func TestCountSurplus(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 12, 20, 12, 0, 0, 0, time.UTC)
	snapshots := []client.Snapshot{{MadeBy: client.ByUser}, {MadeBy: client.BySchedule, Status: client.SnapshotDeleting}}
	for age := 5; age > 0; age-- {
		snapshots = append(snapshots, client.Snapshot{MadeBy: client.BySchedule, Time: uint64(now.AddDate(0, 0, -age).UnixMicro())})
	}

	for keep, want := range map[string]int{"6d": 0, "3d": 3, "12mo": 5} {
		policy, err := retention.Parse(keep)
		if got := countSurplus(snapshots, policy, now); err != nil || got != want {
			t.Errorf("%s deletes %d snapshots (%v), want %d", keep, got, err, want)
		}
	}
}

func TestPointInTime(t *testing.T) {
	t.Parallel()
	nine := time.Date(2026, 12, 20, 9, 0, 0, 0, time.UTC)
	for text, want := range map[string]time.Time{
		"2026-12-20T09:00:00Z":   nine,
		"2026-12-20T10:00+01:00": nine,
		"2026-12-20T09:00":       nine,
		"2026-12-20 09:00":       time.Date(2026, 12, 20, 9, 0, 0, 0, time.Local),
		"2026-12-20":             nine.Add(15*time.Hour - time.Second),
		"0001-01-01T00:00:00Z":   {},
		"yesterday":              {},
	} {
		var got pointInTime
		if err := got.UnmarshalText([]byte(text)); !got.Equal(want) || (err != nil) != want.IsZero() {
			t.Errorf("%q is %v (%v), want %v", text, got, err, want)
		}
	}
}

func TestTimesOfMessages(t *testing.T) {
	t.Parallel()
	now := time.Date(2027, 1, 2, 12, 0, 0, 0, time.FixedZone("", 5*3600))
	nine := time.Date(2026, 12, 20, 9, 0, 0, 0, time.UTC)
	for text, want := range map[string]time.Time{
		"2026-12-20 09:00 UTC":      nine,
		"2026-12-20 09:00:00 UTC":   nine,
		"2026-12-20 14:00:00":       nine,
		"2026-12-20T10:00:00+0100":  nine,
		"2026-12-20 10:00:00 +0100": nine,
		"2026-12-20 10:00:00+01":    nine,
		"Dec 20 09:00 UTC":          nine,
		"Jan 2 09:00:00 UTC":        nine.AddDate(0, 0, 13),
		"2026-12-20 09:00 CST":      {},
	} {
		if got := parseTime(text, now); !got.Equal(want) {
			t.Errorf("%q is %v, want %v", text, got, want)
		}
	}
}

func TestTypoInAllowListIsNamed(t *testing.T) {
	file := filepath.Join(t.TempDir(), "repositories.conf")
	t.Setenv("LOCALSNAP_REPOSITORIES", file)
	if err := os.WriteFile(file, []byte("[/mnt/backup\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	var stderr strings.Builder
	_, err := repository{}.open(t.Context(), t.TempDir(), new(encryption), newLog(&stderr, slog.LevelWarn))
	if err != nil || !strings.Contains(stderr.String(), "repositories.conf, line 1") {
		t.Errorf("open returned %v, and printed %q", err, stderr.String())
	}
}
