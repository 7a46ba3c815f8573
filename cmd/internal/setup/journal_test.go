package setup

import (
	"testing"
	"time"
)

func TestClearlyFaster(t *testing.T) {
	const us = time.Microsecond
	for _, c := range []struct {
		device, drive time.Duration
		want          bool
	}{
		{50 * us, 8300 * us, true}, {3000 * us, 8300 * us, true}, {50 * us, 1000 * us, true},
		{2000 * us, 3000 * us, false}, {20 * us, 100 * us, false}, {8300 * us, 50 * us, false},
	} {
		if got := clearlyFaster(c.device, c.drive); got != c.want {
			t.Errorf("a device with %v beside a drive with %v: got %t", c.device, c.drive, got)
		}
	}
}
