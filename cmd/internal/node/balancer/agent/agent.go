// Package agent is the node's part in the cluster's address. It turns the leader's plan into the request that package
// balancer defines, with a certificate and tokens of its own, and reports how the root unit fares. It also tries the address
// while another node holds it.
package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
	"github.com/localsnap/localsnap/internal/vip"
)

const (
	// answerWait is how long a node that starts waits for a server's answer, before it uses its last settings.
	answerWait = 10 * time.Second
	// isolationDelay is the time without an answer after which the node counts as isolated. It exceeds an election.
	isolationDelay = 3 * time.Second
	// statusLife is the age from which the root unit's status means that it has stopped.
	statusLife = 10 * balancer.Heartbeat
	// While the root unit applies a new setting, the agent reads its status each applyPeriod, for at most applyTime.
	applyPeriod = 100 * time.Millisecond
	applyTime   = 5 * time.Second
)

// Config configures an Agent.
type Config struct {
	Name, Host string // of the node
	Dir        string // the node's directory, for the last settings
	Identity   *identity.Identity
	Log        *slog.Logger

	RequestFile, StatusFile string
	Storage                 func() []netip.Addr // returns the node's storage addresses
}

// An Agent works in [Agent.Run]. Its other methods never wait, so that a slow disk or DNS server cannot delay the
// node's reports. They do nothing on a nil Agent.
type Agent struct {
	Config

	answer  atomic.Pointer[answer] // the latest; nil before the first
	report  atomic.Pointer[inventory.Balancer]
	probed  atomic.Pointer[inventory.Probe]
	watched atomic.Pointer[watch] // nil before the first look
	wake    chan struct{}

	progressed chan struct{}

	// Run owns these.
	settings settings
	stored   []byte                  // the encoding of the settings on disk
	offers   map[netip.Prefix]string // the secrets that the leader has yet to confirm
	resolved map[string]time.Time    // when each name was last looked up
	probing  int64                   // the number of the latest probe that has begun
	logged   string                  // the latest failure in the log
	changed  time.Time               // when the plan last had a new version
}

// An answer is what a server has said about the node's part.
type answer struct {
	plan  *inventory.BalancerPlan // nil if it has none
	probe *inventory.Probe
	at    time.Time
}

// isStale reports whether the node has lost contact with the leader. a may be nil.
func (a *answer) isStale() bool { return a == nil || time.Since(a.at) > isolationDelay }

// New returns an Agent.
func New(c Config) *Agent {
	a := &Agent{
		Config: c, wake: make(chan struct{}, 1), progressed: make(chan struct{}, 1),
		offers: make(map[netip.Prefix]string), resolved: make(map[string]time.Time),
	}
	a.report.Store(&inventory.Balancer{Fault: "its node is starting"})
	a.probed.Store(new(inventory.Probe))
	return a
}

// Learn passes on the leader's orders. Empty orders stand for a server's refusal to accept the node as a member.
func (a *Agent) Learn(orders inventory.Orders) {
	if a == nil {
		return
	}

	a.answer.Store(&answer{orders.Balancer, orders.Probe, time.Now()})
	signal(a.wake)
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Progressed is signaled when the report has a result that the leader or a command waits for.
func (a *Agent) Progressed() <-chan struct{} {
	if a == nil {
		return nil
	}
	return a.progressed
}

// Report returns the node's report.
func (a *Agent) Report() *inventory.Balancer {
	if a == nil {
		return nil
	}

	report := *a.report.Load()
	report.Probed = *a.probed.Load()
	if plan := a.Plan(); plan != nil {
		report.Holds = balancer.Holds(plan.IP)
		if !report.Holds {
			report.Tried = a.tries(plan, report.Subnet)
		}
	}
	return &report
}

// Plan returns the leader's latest plan, or nil.
func (a *Agent) Plan() *inventory.BalancerPlan {
	if a == nil || a.answer.Load() == nil {
		return nil
	}
	return a.answer.Load().plan
}

// Run keeps the request current until ctx ends. It leaves the request in place, so that the address outlasts a restart.
func (a *Agent) Run(ctx context.Context) {
	var probes sync.WaitGroup
	defer probes.Wait()
	probes.Go(func() { a.watchAddress(ctx) })
	a.load()

	for began := time.Now(); ctx.Err() == nil; a.pause(ctx) {
		latest := a.answer.Load()
		if latest == nil && time.Since(began) < answerWait {
			a.report.Store(a.describe(ctx))
			continue
		}

		if latest != nil && latest.probe != nil && latest.probe.Number != a.probing {
			a.probing = latest.probe.Number
			probes.Go(func() {
				a.probed.Store(probe(ctx, *latest.probe))
				signal(a.progressed)
			})
		}
		a.publish(a.follow(ctx, latest))
	}
}

// publish replaces the report. The reply to each report starts another pass, so a fault whose text changes in each
// pass must not count as progress.
func (a *Agent) publish(report *inventory.Balancer) {
	previous := a.report.Swap(report)

	applied := report.Version != previous.Version || report.Serves != previous.Serves
	becameReady := report.Fault == "" && previous.Fault != ""
	if applied || becameReady || !maps.Equal(report.Offers, previous.Offers) {
		signal(a.progressed)
	}
}

// period returns the time until the next pass.
func (a *Agent) period() time.Duration {
	plan, report := a.settings.Plan, a.report.Load()
	pending := plan != nil && (report.Version != plan.Version || report.Fault != "")
	if pending && time.Since(a.changed) < applyTime {
		return applyPeriod
	}
	return balancer.Heartbeat
}

func (a *Agent) pause(ctx context.Context) {
	select {
	case <-time.After(a.period()):
	case <-a.wake:
	case <-ctx.Done():
	}
}

// describe returns the part of the report that does not depend on a plan.
func (a *Agent) describe(ctx context.Context) *inventory.Balancer {
	report := &inventory.Balancer{Fault: "it has not received the setting yet"}
	for _, ip := range a.Storage() {
		if _, subnet, err := balancer.Locate(ip); err == nil {
			report.Storage = append(report.Storage, subnet)
		}
	}

	var err error
	report.Subnet, err = a.subnet(ctx)
	if err == nil {
		err = a.checkMachine()
	}
	if err != nil {
		report.Unfit = err.Error()
	}
	return report
}

func (a *Agent) subnet(ctx context.Context) (netip.Prefix, error) {
	self, known := a.resolve(ctx, a.Host)
	if !known {
		return netip.Prefix{}, fmt.Errorf("its name %s does not resolve: correct the DNS record", a.Host)
	}
	_, subnet, err := balancer.Locate(self)
	return subnet, err
}

// checkMachine returns an error if the machine lacks something that each address needs.
func (a *Agent) checkMachine() error {
	if a.Identity == nil {
		return errors.New("the cluster runs without TLS: " + vip.OwnBalancer)
	}
	for _, program := range []string{balancer.HAProxy, balancer.Keepalived} {
		if _, err := os.Stat(program); err != nil {
			return fmt.Errorf("%s is missing: run apt install haproxy keepalived there", program)
		}
	}
	_, err := a.Identity.Issuer()
	return err
}

// follow applies the latest answer or, if there is none, the last settings. It returns the report.
func (a *Agent) follow(ctx context.Context, latest *answer) *inventory.Balancer {
	if latest != nil {
		a.adopt(latest.plan)
	}
	report := a.describe(ctx)

	err := a.updateRequest(ctx, report.Subnet, latest.isStale())
	a.logOnce(errors.Join(err, a.store()))
	status := a.status()
	report.Serves, report.Moving = status.IP, status.Moving
	if a.settings.Plan == nil {
		return report
	}

	report.Offers, report.Fault, report.Version, report.Peers = a.offeredHashes(), status.Fault, status.Version, status.Peers
	switch {
	case report.Unfit != "":
		report.Fault = report.Unfit
	case err != nil:
		report.Fault = err.Error()
	case !vip.OnSubnet(report.Subnet, a.settings.Plan.IP):
		report.Fault = "it is on another subnet"
	}
	return report
}

// updateRequest writes the request, or deletes it if the node has no part in the address.
func (a *Agent) updateRequest(ctx context.Context, subnet netip.Prefix, isolated bool) error {
	plan := a.settings.Plan
	if plan == nil || !vip.OnSubnet(subnet, plan.IP) {
		return removeIfPresent(a.RequestFile)
	}

	renewal := a.renewCertificate(time.Now()) // the old certificate may still do
	request, err := a.request(ctx, subnet.Addr())
	if err != nil {
		return errors.Join(renewal, err)
	}

	request.Isolated = isolated
	return errors.Join(renewal, balancer.Write(a.RequestFile, request, 0o600))
}

// status returns the state of the root unit.
func (a *Agent) status() balancer.Status {
	status, _, err := balancer.Read[balancer.Status](a.StatusFile)
	if err != nil || time.Since(status.Time) > statusLife {
		return balancer.Status{Fault: "localsnap-balancer.service is not running"}
	}
	return status
}

// logOnce logs a failure unless it repeats the previous one.
func (a *Agent) logOnce(err error) {
	text := fmt.Sprint(err)
	if err != nil && text != a.logged {
		a.Log.Warn("cannot serve the cluster's address; retrying", "err", err)
	}
	a.logged = text
}

func removeIfPresent(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
