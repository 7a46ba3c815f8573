package fleet

import (
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// reading returns heartbeats with five reads each. They take first on chunkserver 1, and others on the
// others. With 0, there are none.
func reading(first, others time.Duration) func(chunk.ChunkserverID, *wire.Heartbeat) {
	return func(id chunk.ChunkserverID, sign *wire.Heartbeat) {
		if latency := either(id == 1, first, others); latency > 0 {
			sign.Disk.QuietReads += 5
			sign.Disk.QuietBusy += 5 * latency
		}
	}
}

func (b *beating) readLatency() time.Duration { return b.Presences(b.now)[1].ReadLatency }

func TestSlowReads(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	for _, test := range []struct {
		name, medium  string
		first, others time.Duration
		slow          bool
	}{
		{"a hard disk that retries", "hdd", 100 * ms, 12 * ms, true},
		{"the only disk with a reader", "hdd", 100 * ms, 0, true},
		{"a healthy hard disk", "hdd", 20 * ms, 0, false},
		{"a disk that may be a hard disk", "", 50 * ms, 0, false},
		{"an SSD as slow as a hard disk", "ssd", 20 * ms, 0, true},
		{"a class that is overloaded", "hdd", 100 * ms, 70 * ms, false},
	} {
		b := newBeating()
		b.sessions[1].Said.Medium = test.medium
		b.run(40*time.Second, reading(test.first, test.others))
		if got, want := b.readLatency(), either(test.slow, test.first, 0); got != want {
			t.Errorf("%s: reported with %v per read, want %v", test.name, got, want)
		}
		if speed := b.statuses(b.now)[1].speed; speed != normal {
			t.Errorf("%s: the speed is %v", test.name, speed)
		}
	}
}

// A burst of slow reads is not reported, and neither are rare ones, nor those beside a conversion.
func TestSlowReadsTolerated(t *testing.T) {
	t.Parallel()
	const slow, fast = 100 * time.Millisecond, 12 * time.Millisecond
	b := newBeating()
	expectNone := func(after string) {
		t.Helper()
		if got := b.readLatency(); got != 0 {
			t.Errorf("after %s: reported with %v per read", after, got)
		}
	}
	for range 3 {
		b.run(20*time.Second, reading(slow, 0))
		expectNone("a burst")
		b.run(10*time.Second, reading(fast, 0))
	}
	for range 3 {
		b.run(20*time.Second, reading(slow, 0))
		expectNone("a burst that follows a pause")
		b.run(2*sampleExpiry, reading(0, 0))
	}
	for range 20 {
		b.run(500*time.Millisecond, reading(70*time.Millisecond, 0))
		b.run(4500*time.Millisecond, reading(0, 0))
	}
	expectNone("rare reads")
	b.sessions[1].Sign.Converting = true
	b.run(time.Minute, reading(slow, 0))
	expectNone("a conversion")
}

func TestReportOfSlowReadsEnds(t *testing.T) {
	t.Parallel()
	const slow, between, fast = 100 * time.Millisecond, 40 * time.Millisecond, 12 * time.Millisecond
	b := newBeating()
	for _, step := range []struct {
		name             string
		lasts, per, want time.Duration
	}{
		{"slow reads", time.Minute, slow, slow},
		{"somewhat faster ones", 2 * demotion, between, between},
		{"a pause", demotion / 2, 0, between},
		{"fast reads", 2 * samplePeriod, fast, 0},
		{"reads below the limit", time.Minute, between, 0},
		{"slow reads again", time.Minute, slow, slow},
		{"a long pause", demotion + time.Minute, 0, 0},
	} {
		b.run(step.lasts, reading(step.per, 0))
		if got := b.readLatency(); got != step.want {
			t.Fatalf("after %s: reported with %v per read, want %v", step.name, got, step.want)
		}
	}
}

// A chunkserver that restarts during a series of slow samples begins with new counters, and is judged again.
func TestSlowReadsAfterRestart(t *testing.T) {
	t.Parallel()
	const slow = 100 * time.Millisecond
	b := newBeating()
	b.run(20*time.Second, reading(slow, 0))
	b.Register(b.now, NewSession(), fsm.Chunkserver{ID: 1}, wire.Register{})
	b.run(20*time.Second, reading(slow, 0))
	early := b.readLatency()
	b.run(20*time.Second, reading(slow, 0))
	if late := b.readLatency(); early != 0 || late != slow {
		t.Errorf("reported with %v per read after 20 s, and with %v after 40 s", early, late)
	}
}
