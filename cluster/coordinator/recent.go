package coordinator

import (
	"time"

	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// minRecentPeriod is the shortest period of a chunkserver's recent I/O. It sends early heartbeats when it has news,
// and the rate between those would be noise.
const minRecentPeriod = timebudget.DriveHeartbeat * 4 / 5

// recentTraffic derives the recent I/O of a chunkserver from the counters in the heartbeats of one session.
type recentTraffic struct {
	recent cluster.RecentTraffic
	total  meter.Amounts // at the end of that period
	at     time.Time
}

func (r *recentTraffic) add(now time.Time, total meter.Amounts) {
	period := now.Sub(r.at)
	if period < minRecentPeriod {
		return
	}

	if !r.at.IsZero() {
		r.recent = cluster.RecentTraffic{Period: period, Amounts: total.Since(r.total)}
	}
	r.total, r.at = total, now
}
