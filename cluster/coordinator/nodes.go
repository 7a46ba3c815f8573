package coordinator

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster/internal/nodes"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/hosts"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// The leader polls the metadata servers and continues the jobs on nodes at these intervals, with and
	// without a job.
	busyPeriod = 250 * time.Millisecond
	idlePeriod = 3 * time.Second

	// maxServerSilence is the longest time without a heartbeat for which a server counts as healthy.
	maxServerSilence = 2 * time.Second
)

// machines applies the decisions of package nodes.
type machines struct {
	*chunkservers
	gateways *gateways

	tracker nodes.Tracker // guarded by mu
	turn    chan struct{} // a lock, held from a view to the end of the steps that follow from it
	started chan struct{} // wakes continueJobs
	busy    bool          // a job is running; owned by continueJobs

	probe atomic.Pointer[inventory.Probe] // set while the nodes must check an address
}

func newMachines(cs *chunkservers, gs *gateways) *machines {
	m := &machines{chunkservers: cs, gateways: gs, turn: make(chan struct{}, 1), started: make(chan struct{}, 1)}
	for _, s := range cs.node.Servers() { // until the first poll, which precedes each decision
		m.tracker.Servers = append(m.tracker.Servers, nodes.Server{ID: s.ID, Host: hosts.Of(s.API), Healthy: true, Leader: s.ID == cs.node.Self().ID})
	}
	return m
}

// Nodes returns the status of all nodes.
func (c *Coordinator) Nodes() (inventory.Status, error) {
	l, err := c.current()
	if err != nil {
		return inventory.Status{}, err
	}
	return l.nodes.status()
}

// ReportNode handles a node's report, and returns its orders.
func (c *Coordinator) ReportNode(ctx context.Context, from inventory.Sender, r inventory.Report) (inventory.Orders, error) {
	l, err := c.current()
	if err != nil {
		return inventory.Orders{}, err
	}

	orders, err := l.nodes.receive(ctx, from, r)
	if err == nil {
		l.nodes.yieldIfBlocked(ctx, r, &c.yields)
	}
	return orders, err
}

// NoteNode handles the notice of a node that cannot report.
func (c *Coordinator) NoteNode(from inventory.Sender, n inventory.Notice) error {
	l, err := c.current()
	if err != nil {
		return err
	}
	m := l.nodes
	return m.node.ReadLocal(func(state *fsm.State) error {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.tracker.Note(time.Now(), state, from, n)
	})
}

// StartJob checks a job on nodes or drives, and records it for the leaders to finish. A refusal is an
// *fsm.Error.
func (c *Coordinator) StartJob(ctx context.Context, job inventory.Job) error {
	l, err := c.current()
	if err != nil {
		return err
	}
	ctx, done := l.within(ctx)
	defer done()
	return l.nodes.start(ctx, job)
}

// view returns the current view. It counts attachments if asked to, or if a node is retiring.
func (m *machines) view(attachments bool) (v *nodes.View, err error) {
	var gateways []nodes.Gateway
	known := m.gateways.known()
	for _, id := range slices.Sorted(maps.Keys(known)) {
		ofServer := strings.HasPrefix(id, inventory.ServerGatewayPrefix)
		if g := known[id]; g.Connected && !ofServer {
			gateways = append(gateways, nodes.Gateway{ID: id, Host: g.Host, Version: g.Build, Silent: g.Silent})
		}
	}
	err = m.node.ReadLocal(func(state *fsm.State) error {
		m.mu.Lock()
		v = m.tracker.View(time.Now(), state, m.fleet, gateways)
		m.mu.Unlock()
		if attachments || v.Retiring() {
			v.CountAttachments(state)
		}
		return nil
	})
	return v, err
}

func (m *machines) status() (inventory.Status, error) {
	v, err := m.view(false)
	if err != nil {
		return inventory.Status{}, err
	}
	return v.Status(), nil
}

func (m *machines) receive(ctx context.Context, from inventory.Sender, r inventory.Report) (orders inventory.Orders, err error) {
	var record fsm.Command
	ordered := false
	err = m.node.ReadLocal(func(state *fsm.State) (err error) {
		ordered = nodes.Ordered(state, r.Name)
		m.mu.Lock()
		defer m.mu.Unlock()
		record, err = m.tracker.Check(time.Now(), state, m.fleet, from, r)
		return err
	})
	if err == nil && record != nil {
		_, err = m.node.Apply(ctx, record)
	}
	if err != nil {
		return orders, err
	}
	m.mu.Lock()
	m.tracker.Receive(time.Now(), r)
	m.mu.Unlock()
	if r.Network != nil {
		if orders.Peers, err = m.receiveNetwork(ctx, r); err != nil {
			return orders, err
		}
	}
	if r.Balancer != nil {
		if err := m.receiveBalancer(ctx, r, &orders); err != nil {
			return orders, err
		}
	}
	if !ordered {
		return orders, nil
	}
	// A deposed leader must not repeat an order that its successor has canceled.
	if err := m.node.Read(ctx, func(*fsm.State) error { return nil }); err != nil {
		return orders, err
	}
	v, err := m.view(false)
	if err != nil {
		return orders, err
	}
	jobs := v.Orders(r.Name)
	orders.Forget, orders.Restart = jobs.Forget, jobs.Restart
	return orders, nil
}

// receiveNetwork returns the peers for a node with storage addresses, and hands the leadership to its server if
// that reaches more nodes. The handover cannot wait for continueJobs, which polls the unreachable server first: it must
// happen before this leader takes the drives that it cannot reach for failed.
func (m *machines) receiveNetwork(ctx context.Context, r inventory.Report) (peers []inventory.Peer, err error) {
	better := false
	err = m.node.ReadLocal(func(state *fsm.State) error {
		m.mu.Lock()
		defer m.mu.Unlock()
		peers, better = m.tracker.Peers(time.Now(), state), m.tracker.ReachesMore(time.Now(), m.fleet, m.node.Self().ID, r)
		return nil
	})
	if err != nil || !better {
		return peers, err
	}
	v, err := m.view(false)
	if err != nil || !v.MayLead(r.Name) {
		return peers, err
	}
	m.log.Info("handing the leadership to a server that reaches more nodes", "to", r.Server)
	if err := m.node.Transfer(ctx, r.Server); err != nil {
		m.log.Debug("cannot hand over the leadership; retrying after the next report", "err", err)
	}
	return peers, nil
}

// pollServers updates the health of the metadata servers.
func (m *machines) pollServers(ctx context.Context) {
	var servers []nodes.Server
	for _, member := range m.node.Members(ctx) {
		s := nodes.Server{ID: member.ID, Host: hosts.Of(member.API), Voter: member.Voter, Leader: member.Leader, CatchingUp: member.CatchingUp}
		if h := member.Health; h != nil {
			s.Healthy, s.Version = h.Silent < maxServerSilence, h.Version
		}
		servers = append(servers, s)
	}
	if ctx.Err() != nil { // the poll was cut short
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tracker.Servers = servers
}

// decide calls fn with a fresh view, and executes the steps that it returns.
func (m *machines) decide(ctx context.Context, attachments bool, fn func(*nodes.View) ([]nodes.Step, error)) error {
	select {
	case m.turn <- struct{}{}:
		defer func() { <-m.turn }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	m.pollServers(ctx)
	v, err := m.view(attachments)
	if err := errors.Join(err, context.Cause(ctx)); err != nil {
		return err
	}
	steps, err := fn(v)
	if err != nil {
		return err
	}
	for _, step := range steps {
		if err := m.execute(ctx, step); err != nil {
			return err
		}
	}
	return nil
}

func (m *machines) execute(ctx context.Context, step nodes.Step) error {
	switch {
	case step.Transfer != "":
		return m.node.Transfer(ctx, step.Transfer)
	case step.RemoveServer != "":
		return m.node.Remove(ctx, step.RemoveServer, step.Dead)
	}
	if _, err := m.node.Apply(ctx, step.Command); err != nil {
		return err
	}
	m.log.Info("advanced an operation on nodes", "step", fmt.Sprintf("%T%+[1]v", step.Command))
	m.wake()
	return nil
}

func (m *machines) start(ctx context.Context, job inventory.Job) error {
	m.awaitView(ctx, (*nodes.View).Complete)
	if job.Dead || job.Kind == inventory.Replace { // a node that has just died, or died before this term, still counts as up
		m.awaitView(ctx, func(v *nodes.View) bool { return !v.Up(job.Name) })
	}
	if job.Kind == inventory.SetAddress {
		if err := m.checkAddressFree(ctx, job); err != nil {
			return err
		}
	}
	err := m.decide(ctx, job.Kind == inventory.Retire, func(v *nodes.View) ([]nodes.Step, error) {
		steps, err := v.Start(job)
		if job.DryRun {
			return nil, err
		}
		return steps, err
	})
	signal(m.started)
	return err
}

// awaitView waits until the view satisfies a condition, but no longer than it takes to notice a dead node.
func (m *machines) awaitView(ctx context.Context, condition func(*nodes.View) bool) {
	ctx, cancel := context.WithTimeout(ctx, nodes.Silence+busyPeriod)
	defer cancel()
	_ = sleep.Until(ctx, busyPeriod, func() (bool, error) { // after a timeout, the checks of the job decide
		v, err := m.view(false)
		return err == nil && condition(v), err
	})
}

// continueJobs takes the next steps of the recorded jobs.
func (m *machines) continueJobs(ctx context.Context) error {
	m.busy = false
	return m.decide(ctx, false, func(v *nodes.View) ([]nodes.Step, error) {
		m.busy = v.Busy()
		return v.Steps(), nil
	})
}

// pause returns the pause after continueJobs.
func (m *machines) pause(time.Duration) time.Duration {
	if m.busy {
		return busyPeriod
	}
	return idlePeriod
}
