package coordinator

import (
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// The leader retains the final counters of up to maxReleased attachments for releasedLife. That is two samples of
// the history.
const (
	maxReleased  = 20_000
	releasedLife = 30 * time.Second
)

// A releaseLog holds the attachments that gateways have recently released.
type releaseLog struct {
	mu  sync.Mutex
	all []cluster.Released // oldest first
}

// Released returns the final counters of the attachments that were released in the last 30 seconds. An attachment
// is listed before it disappears from the metadata.
func (c *Coordinator) Released() ([]cluster.Released, error) {
	l, err := c.current()
	if err != nil {
		return nil, err
	}
	return l.gateways.released.list(), nil
}

func (l *releaseLog) add(held fsm.Grant, final wire.Counters) {
	released := cluster.Released{
		Attachment: held.Attachment.ID, Volume: held.Volume, Time: time.Now(),
		Traffic: final.Traffic, Timings: final.Timings, Worst: final.Worst,
	}
	if parent := held.View.Parent(); parent != nil {
		released.Parent = parent.Volume()
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, released)
	l.trimLocked()
}

func (l *releaseLog) list() []cluster.Released {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.trimLocked()
	return slices.Clone(l.all)
}

func (l *releaseLog) trimLocked() {
	l.all = l.all[max(0, len(l.all)-maxReleased):]
	for len(l.all) > 0 && time.Since(l.all[0].Time) > releasedLife {
		l.all = l.all[1:]
	}
	if len(l.all) == 0 {
		l.all = nil // an empty slice would keep its array
	}
}
