package chunkserver

import (
	"time"

	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// tickPeriod is the interval between replica.Tick events. An idle copyset gets none.
const tickPeriod = 250 * time.Millisecond

// stoppedTicker returns a ticker that does not tick until it is reset.
func stoppedTicker() *time.Ticker {
	t := time.NewTicker(tickPeriod)
	t.Stop()
	return t
}

// resumeTicks starts the ticker if the core is no longer idle. mu must be held.
func (c *copyset) resumeTicks() {
	if !c.ticking && !c.core.Idle() {
		c.ticking = true
		c.server.active.Store(true)
		c.ticker.Reset(tickPeriod)
	}
}

// tick delivers a tick, and triggers a heartbeat if the primary's report has changed. It stops the
// ticker once the core is idle, which implies an empty report.
func (c *copyset) tick() {
	defer turn.End()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.halted != nil {
		return
	}
	c.server.active.Store(true)
	c.execute(c.core.Step(replica.Tick{}))
	var report *wire.Report
	if r := wire.ReportOf(c.core); !r.Empty() {
		report = &r
	}
	if last := c.report.Swap(report); report != last && (report == nil || last == nil || !report.Equal(*last)) {
		c.server.triggerHeartbeat()
	}
	if c.core.Idle() {
		c.ticking = false
		c.ticker.Stop()
	}
}

// reports returns the non-empty reports of the local primaries. It takes no copyset's lock. Those
// are held while the store applies backpressure, and a heartbeat that waited for them would make a
// busy chunkserver look dead.
func (s *Server) reports() (reports []wire.Report) {
	for _, c := range s.all() {
		if report := c.report.Load(); report != nil {
			reports = append(reports, *report)
		}
	}
	return reports
}
