package coordinator

import (
	"cmp"
	"context"
	"net/netip"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster/internal/nodes"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// addressProbeTimeout bounds the wait for the nodes' probes. Each needs two reports and the probe itself.
	addressProbeTimeout = 7 * time.Second
	// addressReleaseTimeout bounds the wait for the nodes to give up an address that was just removed.
	addressReleaseTimeout = 6 * time.Second
)

// receiveBalancer registers the new tokens in a report, and adds the node's part in the cluster's address to orders.
func (m *machines) receiveBalancer(ctx context.Context, r inventory.Report, orders *inventory.Orders) error {
	var members []nodes.Member
	for _, s := range m.node.Servers() {
		members = append(members, nodes.Member{ID: s.ID, API: s.API})
	}

	var record fsm.Command
	err := m.node.ReadLocal(func(state *fsm.State) error {
		m.mu.Lock()
		defer m.mu.Unlock()
		record = m.tracker.ClientTokens(time.Now(), state, members, r)
		return nil
	})
	if err != nil {
		return err
	}
	if record != nil {
		if _, err := m.node.Apply(ctx, record); err != nil { // the node still needs its orders
			m.log.Debug("cannot register the tokens of the plain port; retrying after the next report", "node", r.Name, "err", err)
		}
	}

	return m.node.ReadLocal(func(state *fsm.State) error {
		m.mu.Lock()
		defer m.mu.Unlock()
		orders.Balancer, orders.Probe = m.tracker.Plan(time.Now(), state, members, r.Name), m.probe.Load()
		return nil
	})
}

// checkAddressFree returns an error unless the nodes can serve the address of a job, and find no machine there.
func (m *machines) checkAddressFree(ctx context.Context, job inventory.Job) error {
	var probe *inventory.Probe
	err := m.decide(ctx, false, func(v *nodes.View) ([]nodes.Step, error) {
		probe = v.Probe(job.IP)
		_, err := v.Start(job)
		return nil, err
	})
	if err != nil || probe == nil {
		return err
	}

	if err := m.awaitRelease(ctx, job.IP); err != nil {
		return err
	}

	if !m.probe.CompareAndSwap(nil, probe) {
		return &fsm.Error{Kind: fsm.BadStatus, Detail: "another request is setting the cluster's address: retry in a few seconds"}
	}
	defer m.probe.Store(nil)

	ctx, cancel := context.WithTimeout(ctx, addressProbeTimeout)
	defer cancel()
	_ = sleep.Until(ctx, busyPeriod, func() (bool, error) { // after a timeout, CheckProbe refuses
		v, err := m.view(false)
		return err == nil && v.Probed(*probe), err
	})

	v, err := m.view(false)
	if err != nil {
		return err
	}
	return v.CheckProbe(*probe)
}

// awaitRelease returns an error unless all nodes soon stop serving an address.
func (m *machines) awaitRelease(ctx context.Context, ip netip.Addr) error {
	ctx, cancel := context.WithTimeout(ctx, addressReleaseTimeout)
	defer cancel()

	var refusal error
	err := sleep.Until(ctx, busyPeriod, func() (bool, error) {
		v, err := m.view(false)
		if err != nil {
			return false, err
		}
		refusal = v.CheckReleased(ip)
		return refusal == nil, nil
	})
	return cmp.Or(refusal, err)
}
