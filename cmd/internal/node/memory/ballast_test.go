package memory

import "testing"

func TestBallastIsHeldOnlyUnderLoad(t *testing.T) {
	var b ballast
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
			b.observe(allocated, step.scarce)
		}
		if held := b.block != nil; held != step.held {
			t.Errorf("%s: held is %t", step.name, held)
		}
	}
}
