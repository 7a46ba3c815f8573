package fleet

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// The simulator's disks have no bandwidth, and its pings never queue behind writes. These tests cover
// the rules for both.

// beating is a Fleet with three chunkservers that send heartbeats.
type beating struct {
	*Fleet
	now time.Time
}

func newBeating() *beating {
	b := &beating{New(Config{Copies: 3, Patience: 2 * time.Second, ReplaceAfter: time.Hour}), time.Unix(1e9, 0)}
	b.addresses = map[chunk.ChunkserverID]string{1: "a", 2: "b", 3: "c"}
	for id := range b.addresses {
		b.Register(b.now, NewSession(), fsm.Chunkserver{ID: id}, wire.Register{})
	}
	return b
}

// run sends heartbeats for a while. next derives each from the previous one.
func (b *beating) run(d time.Duration, next func(chunk.ChunkserverID, *wire.Heartbeat)) {
	for end := b.now.Add(d); b.now.Before(end); {
		b.now = b.now.Add(500 * time.Millisecond)
		for id := range chunk.ChunkserverID(3) {
			s := b.sessions[id+1]
			sign := s.Sign
			next(id+1, &sign)
			b.Hear(b.now, s)
			b.Heartbeat(s, sign)
		}
	}
}

// Under saturating load, the whole queue forms at the disk that is slightly slower than the others.
func TestBottleneckIsNotSlow(t *testing.T) {
	t.Parallel()
	for bytes, wantSlow := range map[uint64]bool{64 << 20: false, 64 << 10: true} {
		b := newBeating()
		b.run(time.Minute, func(id chunk.ChunkserverID, sign *wire.Heartbeat) {
			rounds, busy := uint64(64), 400*time.Millisecond
			if id == 1 {
				rounds, busy = 2, 500*time.Millisecond
			}
			sign.Disk.Rounds += rounds
			sign.Disk.Busy += busy
			sign.Disk.Bytes += bytes
		})
		if slow := b.statuses(b.now)[1].speed >= demoted; slow != wantSlow {
			t.Errorf("with %d bytes per heartbeat, the disk is demoted: %v", bytes, slow)
		}
	}
}

// A disk that is ten times slower is evicted although the latency of the others varies. One that is
// five times slower is not even demoted.
func TestSlowDiskAmongNoisyOnes(t *testing.T) {
	t.Parallel()
	for latency, want := range map[time.Duration]bool{100 * time.Millisecond: true, 50 * time.Millisecond: false} {
		b := newBeating()
		others := func(usual time.Duration) func(chunk.ChunkserverID, *wire.Heartbeat) {
			return func(id chunk.ChunkserverID, sign *wire.Heartbeat) {
				sign.Disk.Rounds++
				if id == 1 {
					sign.Disk.Busy += latency
				} else {
					sign.Disk.Busy += usual
				}
			}
		}
		for range 2 {
			b.run(20*time.Second, others(10*time.Millisecond))
			b.run(10*time.Second, others(15*time.Millisecond))
		}
		if got := b.statuses(b.now)[1].speed; got != either(want, evicted, normal) {
			t.Errorf("at %v per sync: %+v", latency, got)
		}
	}
}

// A chunkserver whose store is backlogged does not answer pings. That is no partition at first, and
// never while its disk has stalled.
func TestBacklogIsNoPartition(t *testing.T) {
	t.Parallel()
	for _, stalled := range []bool{false, true} {
		b, beats := newBeating(), uint64(0)
		load := func(id chunk.ChunkserverID, sign *wire.Heartbeat) {
			if id != 1 {
				sign.Silent = []chunk.ChunkserverID{1}
				return
			}
			beats++
			if !stalled {
				sign.Disk.Rounds = beats / 3
			}
			sign.Disk.Pending = true
		}
		partitioned := func() bool { return slices.Contains(b.Presences(b.now)[1].Unreachable, 2) }
		b.run(maxBacklog/2, load)
		if partitioned() {
			t.Errorf("stalled: %v; a short backlog counts as a partition", stalled)
		}
		b.run(maxBacklog, load)
		if partitioned() == stalled {
			t.Errorf("stalled: %v; a long silence counts as a partition: %v", stalled, partitioned())
		}
	}
}

func TestSlowDiskUnderReads(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	type round struct {
		took             time.Duration
		reads, readBytes uint64
	}
	for name, test := range map[string]struct {
		first, others round
		want          speed
	}{
		"random reads":              {round{130 * ms, 30, 0}, round{took: 8 * ms}, normal},
		"a backup":                  {round{200 * ms, 2, 32 << 20}, round{took: 8 * ms}, normal},
		"only the others read":      {round{took: 25 * ms}, round{25 * ms, 30, 0}, normal},
		"limps, and reads":          {round{300 * ms, 2, 0}, round{took: 8 * ms}, evicted},
		"limps while all read":      {round{300 * ms, 2, 0}, round{24 * ms, 2, 0}, evicted},
		"a slower kind of drive":    {round{took: 25 * ms}, round{took: ms / 5}, demoted},
		"hard disk with write-back": {round{took: 40 * ms}, round{took: ms / 5}, demoted},
		"unknown kind that limps":   {round{took: 40 * ms}, round{took: ms / 5}, evicted},
		"SSD with slow flushes":     {round{took: 10 * ms}, round{took: ms / 5}, demoted},
		"SSD that limps":            {round{took: 20 * ms}, round{took: ms / 5}, evicted},
		"hard disk that limps":      {round{took: 100 * ms}, round{took: ms / 5}, evicted},
	} {
		b := newBeating()
		switch {
		case strings.HasPrefix(name, "hard disk"):
			b.sessions[1].Said.Medium = "hdd"
		case strings.HasPrefix(name, "SSD"):
			b.sessions[1].Said.Medium = "ssd"
		}
		b.run(time.Minute, func(id chunk.ChunkserverID, sign *wire.Heartbeat) {
			r := test.others
			if id == 1 {
				r = test.first
			}
			sign.Disk.Rounds++
			sign.Disk.Busy += r.took
			sign.Disk.Reads += r.reads
			sign.Disk.ReadBytes += r.readBytes
		})
		if got := b.statuses(b.now)[1].speed; got != test.want {
			t.Errorf("%s: the verdict is %+v, want %+v", name, got, test.want)
		}
	}
}
