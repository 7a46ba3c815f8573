package agent

import (
	"context"
	"crypto/x509"
	"errors"
	"net/netip"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/vip"
)

// The holder cannot tell whether the cluster's address works, because its own connections never leave the machine.
// So each other node on the subnet tries the address, and reports an outage that no move explains.

const (
	// tryPeriod is the interval between two tries while the address works.
	tryPeriod = 10 * time.Second
	// watchPeriod is the interval at which the agent looks whether a try is due. During an outage, one always is.
	watchPeriod = time.Second
	// recoveryTries is the number of tries that must pass in a row to end an outage. If two machines claim the
	// address, only some of the tries fail.
	recoveryTries = 10
)

// A watch is the history of the tries at one version of the setting.
type watch struct {
	inventory.AddressTries
	version uint64
	tried   time.Time     // when the latest try ended; zero before the first
	failing time.Duration // the time for which the tries of the present outage have failed
	passed  int           // tries since the latest failure
}

func (w *watch) isDue() bool { return w.Failure != "" || time.Since(w.tried) >= tryPeriod }

// record adds the result of a try that began at some time, and has just ended.
func (w *watch) record(began time.Time, err error) {
	if err == nil {
		w.passed++
		if w.passed >= recoveryTries {
			w.AddressTries, w.failing = inventory.AddressTries{Tries: true}, 0
		}
	} else {
		w.recordFailure(began, err)
	}
	w.Reaches, w.tried = err == nil, time.Now()
}

func (w *watch) recordFailure(began time.Time, err error) {
	failedBefore := w.Failure != "" && w.passed == 0
	if failedBefore { // so the address has not worked in between either
		began = w.tried
	}
	w.failing += time.Since(began)
	w.passed = 0

	foreign := errors.Is(err, balancer.ErrForeign)
	if foreign || !w.Foreign { // a foreign machine explains the other failures too
		w.Failure, w.Foreign = err.Error(), foreign
	}
	w.Outage = w.Foreign || w.failing > vip.LongestMove
}

// watchAddress tries the cluster's address until ctx ends.
func (a *Agent) watchAddress(ctx context.Context) {
	var w watch
	for sleep.For(ctx, sleep.UntilNext(watchPeriod)) == nil {
		plan := a.planToTry()
		switch {
		case plan == nil:
			w = watch{}
		case plan.Version != w.version:
			w = watch{Tries: true, version: plan.Version}
		}

		if plan != nil && w.isDue() {
			began := time.Now()
			w.record(began, a.try(ctx, plan))
		}
		a.watched.Store(new(w))
	}
}

// planToTry returns nil if a try would say nothing about the address. That is also so while the node is isolated,
// because its own network may be at fault.
func (a *Agent) planToTry() *inventory.BalancerPlan {
	latest := a.answer.Load()
	if latest.isStale() || latest.plan == nil || a.Identity == nil {
		return nil
	}
	if !vip.OnSubnet(a.report.Load().Subnet, latest.plan.IP) || balancer.Holds(latest.plan.IP) {
		return nil
	}
	return latest.plan
}

func (a *Agent) try(ctx context.Context, plan *inventory.BalancerPlan) error {
	text, err := a.Identity.Authorities()
	if err != nil {
		return err
	}

	authorities := x509.NewCertPool()
	authorities.AppendCertsFromPEM(text)
	return balancer.Try(ctx, netip.AddrPortFrom(plan.IP, vip.Port), plan.Cluster, authorities)
}

// tries returns the results for the report of a node that does not hold the address.
func (a *Agent) tries(plan *inventory.BalancerPlan, subnet netip.Prefix) inventory.AddressTries {
	if w := a.watched.Load(); w != nil && w.version == plan.Version {
		return w.AddressTries
	}
	return inventory.AddressTries{Tries: a.Identity != nil && vip.OnSubnet(subnet, plan.IP)}
}
