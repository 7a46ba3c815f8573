package coordinator

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// yieldPause is the least time between two handovers of one server for a blocked control port. If that port is blocked
// on all servers, the leadership would otherwise never rest.
const yieldPause = time.Minute

// A yieldLimit spaces those handovers across the terms of a server.
type yieldLimit struct {
	mu   sync.Mutex
	last time.Time
}

// allow reports whether a handover may begin, and counts it if so.
func (y *yieldLimit) allow(now time.Time) bool {
	y.mu.Lock()
	defer y.mu.Unlock()
	if now.Sub(y.last) < yieldPause {
		return false
	}
	y.last = now
	return true
}

// yieldIfBlocked hands the leadership to the server of a node that has just reported, if the drives and gateways of the
// other nodes cannot reach this leader.
func (m *machines) yieldIfBlocked(ctx context.Context, r inventory.Report, limit *yieldLimit) {
	heard := m.hearsRoles(r)
	self := m.node.Self().ID

	m.mu.Lock()
	m.tracker.NoteControl(time.Now(), r, heard)
	blocked := !heard && m.tracker.ControlIsBlocked(time.Now(), self)
	m.mu.Unlock()
	if !blocked || r.Server == self {
		return
	}

	v, err := m.view(false)
	if err != nil || !v.MayLead(r.Name) || !limit.allow(time.Now()) {
		return
	}
	m.log.Warn("handing the leadership over, because the drives and gateways of the other nodes do not reach this server's control port", "to", r.Server)
	if err := m.node.Transfer(ctx, r.Server); err != nil {
		m.log.Warn("cannot hand over the leadership", "err", err)
	}
}

// hearsRoles reports whether a drive or the gateway of a node has sent a heartbeat lately. A node without a gateway
// counts as heard, because its drives may be silent for faults of their own.
func (m *machines) hearsRoles(r inventory.Report) bool {
	if r.Gateway == "" {
		return true
	}

	g := m.gateways.known()[r.Gateway]
	hearsGateway := g.Connected && g.Silent < timebudget.LateGateway
	return hearsGateway || m.hearsDrive(r)
}

func (m *machines) hearsDrive(r inventory.Report) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	addresses := m.fleet.Addresses()
	for id, p := range m.fleet.Presences(time.Now()) {
		isOfNode := slices.ContainsFunc(r.Drives, func(d inventory.Drive) bool { return d.Address == addresses[id] })
		if isOfNode && p.Session != nil && p.Silent < timebudget.LateGateway {
			return true
		}
	}
	return false
}
