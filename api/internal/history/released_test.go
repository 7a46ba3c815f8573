package history

import (
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

// Version 0.7.0 wrote this file. It has frames in each tier, from three days with 7 writes per second.
func TestReleasedFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if out, err := exec.Command("tar", "-xzf", "testdata/cec2ef06.tar.gz", "-C", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}

	s := NewStore(filepath.Join(dir, "history"))
	now := time.Date(2026, time.March, 5, 0, 5, 0, 0, time.UTC)
	for length, points := range map[time.Duration]int{time.Hour: 21, day: 5, 7 * day: 13, 30 * day: 13, 365 * day: 4} {
		if got := writes(s, last(length, now)); !slices.Equal(got, slices.Repeat([]float64{7}, points)) {
			t.Errorf("the last %v have the rates %v, want %d points of 7", length, got, points)
		}
	}
}
