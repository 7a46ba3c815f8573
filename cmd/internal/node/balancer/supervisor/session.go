package supervisor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
	"github.com/localsnap/localsnap/internal/vip"
)

const (
	// stepPeriod is the interval at which a session looks at the request, the address and its processes.
	stepPeriod = 100 * time.Millisecond
	// sitePeriod is the interval at which it looks at the node's interface.
	sitePeriod = 500 * time.Millisecond
	// siteDoubt is how long that interface may seem to be gone. Linux can omit one from a list while others change.
	siteDoubt = 3 * stepPeriod
)

// A session serves one address at one site.
type session struct {
	*Supervisor
	site       site
	haproxy    *haproxy
	keepalived *keepalived
	health     health

	located time.Time // when the site was last seen to exist

	version uint64 // of the request that both programs have loaded
	holds   bool
	drain   *drain // set while the machine passes the address on
}

// serve runs a session. Whatever ends it, the machine no longer has the address afterward.
func (s *Supervisor) serve(ctx context.Context) (err error) {
	if err := release(s.dir); err != nil {
		return err
	}
	session := &session{Supervisor: s, located: time.Now()}
	if session.site, err = locate(s.request); err != nil {
		return err
	}

	if session.haproxy, err = newHAProxy(s.dir, session.site.ip); err != nil {
		return err
	}
	defer session.haproxy.close()
	if err := session.haproxy.apply(s.request); err != nil {
		return err
	}

	if session.keepalived, err = startKeepalived(s.dir, session.site, s.request); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, session.keepalived.stop()) }()

	var checks sync.WaitGroup
	defer checks.Wait()
	checking, stopChecks := context.WithCancel(context.WithoutCancel(ctx))
	defer stopChecks()
	checks.Go(func() { session.health.watch(checking, session.haproxy.checkSocket) })

	return session.run(ctx)
}

// run takes steps until the session must end. The holder first drains, which takes a bounded time.
func (s *session) run(ctx context.Context) error {
	defer s.endDrain()
	tick := time.NewTicker(stepPeriod)
	defer tick.Stop()

	for ; ; <-tick.C {
		if s.keepalived.exited() {
			return errors.New("keepalived has exited: see journalctl -u localsnap-balancer")
		}
		if err := s.checkSite(); err != nil {
			return err
		}
		s.read()
		s.observeAddress()

		moved := s.request.IP != s.site.ip || s.request.Self != s.site.subnet.Addr()
		ending := ctx.Err() != nil || s.withdrawn || moved
		yields := s.request.Yield && !s.request.Isolated
		drained := s.continueDrain(s.holds && (ending || yields))
		if ending && drained || !s.holds && (ending || s.upgraded()) {
			return nil
		}

		var failure error
		if !ending {
			failure = s.apply()
		}
		if err := s.steer(drained, failure); err != nil {
			return err
		}
	}
}

// checkSite returns an error soon after the node's interface has changed. The next session then starts a keepalived
// for the new one. A running keepalived may keep the old interface, on which it hears no peer.
func (s *session) checkSite() error {
	unseen := time.Since(s.located)
	switch {
	case unseen < sitePeriod:
	case s.site.exists():
		s.located = time.Now()
	case unseen > sitePeriod+siteDoubt:
		return fmt.Errorf("its interface %s, or the address of that, has just changed", s.site.device)
	}
	return nil
}

func (s *session) observeAddress() {
	holds := balancer.Holds(s.site.ip)
	if holds != s.holds {
		s.log.Info("the cluster's address has moved", "address", s.site.ip, "here", holds)
	}
	s.holds = holds
}

// apply gives both programs the latest request. After a failure, they continue with an earlier one.
func (s *session) apply() error {
	err := errors.Join(s.haproxy.apply(s.request), s.keepalived.apply(s.request))
	if err == nil {
		s.version = s.request.Version
	}
	return err
}

// steer sets the machine's priority, and publishes the status.
func (s *session) steer(drained bool, failure error) error {
	own := func(server balancer.Server) bool { return server.Address.Addr() == s.request.Self }
	c := condition{
		rank: slices.IndexFunc(s.request.Servers, own), holds: s.holds, drained: drained,
		yield: s.request.Yield, wait: s.request.Wait, isolated: s.request.Isolated,
		silence: time.Since(s.confirmed), runs: s.haproxy.runs(), answers: s.health.answers(), ready: s.health.ready(),
	}
	if c.rank < 0 {
		c.rank = vip.MaxServers - 1
	}

	priority, fault := c.priority()
	if err := errors.Join(s.refusal, failure); err != nil {
		fault = err.Error()
	}
	s.publish(balancer.Status{IP: s.site.ip, Fault: fault, Version: s.version, Peers: s.keepalived.peers, Moving: s.drain != nil})
	return s.keepalived.setPriority(priority)
}

// continueDrain begins, continues or ends the drain. It reports whether the address may go now.
func (s *session) continueDrain(wanted bool) (drained bool) {
	if !wanted {
		s.endDrain()
		return false
	}

	if s.drain == nil {
		s.log.Info("passing the cluster's address on, after the running requests")
		s.drain = beginDrain(s.haproxy, s.log)
	}
	return s.drain.finished()
}

func (s *session) endDrain() {
	if s.drain != nil {
		s.drain.end()
		s.drain = nil
	}
}
