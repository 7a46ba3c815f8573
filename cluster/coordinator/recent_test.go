package coordinator

import (
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/cluster"
)

func TestRecentTraffic(t *testing.T) {
	t.Parallel()
	var r recentTraffic
	began := time.Now()
	for _, beat := range []struct {
		at, period     time.Duration
		writes, recent uint64
	}{
		{at: 0, writes: 1000}, // the counter is older than the session
		{at: time.Second, writes: 1100, period: time.Second, recent: 100},
		{at: time.Second + time.Millisecond, writes: 1150, period: time.Second, recent: 100}, // an early heartbeat
		{at: 3 * time.Second, writes: 1400, period: 2 * time.Second, recent: 300},
	} {
		r.add(began.Add(beat.at), meter.Amounts{Writes: beat.writes})
		if want := (cluster.RecentTraffic{Period: beat.period, Amounts: meter.Amounts{Writes: beat.recent}}); r.recent != want {
			t.Errorf("after %v: got %+v, want %+v", beat.at, r.recent, want)
		}
	}
}
