package memory

import (
	"runtime/debug"
	"testing"
)

func TestBallastIsHeldOnlyUnderLoad(t *testing.T) {
	b := ballast{headroom: func() int64 { return highWater }}
	allocated := allocatedBytes()
	for _, step := range []struct {
		name         string
		polls        int
		bytes        uint64 // per poll
		scarce, held bool
	}{
		{"idle", 3, busyBytes - 1, false, false},
		{"busy", 1, busyBytes, false, true},
		{"busy with little memory", 1, busyBytes, true, false},
		{"a pause", busyPolls - 1, 0, false, true},
		{"idle again", 1, 0, false, false},
	} {
		for range step.polls {
			allocated += step.bytes
			b.observe(allocated, pollInterval, step.scarce)
		}
		if held := b.block != nil; held != step.held {
			t.Errorf("%s: held is %t", step.name, held)
		}
	}
}

func TestBusyRateIsEqualForBothIntervals(t *testing.T) {
	const threshold = busyBytes * uint64(calmInterval/pollInterval)
	for bytes, want := range map[uint64]bool{threshold - 1: false, threshold: true} {
		b := ballast{allocated: 1, headroom: func() int64 { return 0 }}
		b.observe(1+bytes, calmInterval, false)
		if b.busy() != want {
			t.Errorf("after %d bytes in %v, busy is %t", bytes, calmInterval, b.busy())
		}
	}
}

func TestBallastNeedsHeadroom(t *testing.T) {
	b := ballast{allocated: 1}
	for _, step := range []struct {
		headroom int64
		held     bool
	}{{highWater - 1, false}, {highWater, true}, {lowWater, true}, {lowWater - 1, false}, {lowWater, false}} {
		b.headroom = func() int64 { return step.headroom }
		b.observe(b.allocated+busyBytes, pollInterval, false)
		if held := b.block != nil; held != step.held {
			t.Errorf("with %d bytes of headroom, held is %t", step.headroom, held)
		}
	}
}

func TestHeadroomFollowsGOMEMLIMIT(t *testing.T) {
	const limit = 1 << 30
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(limit))
	if got := headroomBelow(processLimit()); got <= 0 || got >= limit {
		t.Errorf("the headroom below a limit of %d bytes is %d", limit, got)
	}
}
