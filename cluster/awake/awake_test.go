package awake

import (
	"testing"
	"time"
)

func TestSilenceCountsWhileThisProcessRuns(t *testing.T) {
	t.Parallel()
	began := time.Unix(1e9, 0)
	var p Process
	run := func(from, to time.Duration) {
		for at := from; at <= to; at += Beat {
			p.Stir(began.Add(at))
		}
	}
	silent := func(at, heard, want time.Duration) {
		t.Helper()
		if got := p.Silent(began.Add(at), began.Add(heard)); got != want {
			t.Errorf("at %v a peer last heard at %v has been silent for %v, want %v", at, heard, got, want)
		}
	}
	run(0, 10*time.Second)
	silent(10*time.Second, 7*time.Second, 3*time.Second)
	silent(10*time.Second, -time.Hour, 10*time.Second)
	run(20*time.Second, 22*time.Second) // it was paused before
	silent(22*time.Second, 7*time.Second, 2*time.Second)
	silent(22*time.Second, 21*time.Second, time.Second)
	if ran := p.Ran(began.Add(22 * time.Second)); ran != 12*time.Second {
		t.Errorf("it has run for %v", ran)
	}
}
