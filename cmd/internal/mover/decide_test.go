package mover

import (
	"testing"
	"time"
)

func TestDecide(t *testing.T) {
	const s, much = time.Second, 1 << 30
	for name, c := range map[string]struct {
		last        roundCost
		previous    time.Duration
		mayThrottle bool
		want        decision
	}{
		"a short round":                    {roundCost{s, much}, 0, true, pauseWriter},
		"a long first round":               {roundCost{time.Hour, much}, 0, false, copyAgain},
		"shrinking rounds":                 {roundCost{7 * s, much}, 10 * s, true, copyAgain},
		"steady rounds that are short":     {roundCost{2 * s, much}, 2 * s, true, pauseWriter},
		"slow drives and an idle writer":   {roundCost{9 * s, pieceSize}, 9 * s, true, pauseWriter},
		"a fast writer":                    {roundCost{8 * s, much}, 10 * s, true, slowWriter},
		"no throttle, and a pause holds":   {roundCost{4 * s, much}, 4 * s, false, pauseWriter},
		"no throttle, and no pause to fit": {roundCost{5 * s, much}, 5 * s, false, giveUp},
	} {
		if got := decide(c.last, c.previous, c.mayThrottle); got != c.want {
			t.Errorf("%s: decision %d, want %d", name, got, c.want)
		}
	}
}
