package supervisor

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
	"github.com/localsnap/localsnap/internal/vip"
)

// stepPeriod is the interval at which a session looks at the request, the address and its processes.
const stepPeriod = 100 * time.Millisecond

// A site is the place of the address on this machine.
type site struct {
	ip     netip.Addr
	device string
	subnet netip.Prefix // the node's own address, with the length of its subnet
}

var deviceName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]*$`)

// locate checks a request against the machine's network.
func locate(r balancer.Request) (site, error) {
	device, subnet, err := balancer.Locate(r.Self)
	_, present, absent := balancer.Locate(r.IP)
	switch {
	case err != nil:
		return site{}, err
	case !deviceName.MatchString(device):
		return site{}, fmt.Errorf("keepalived cannot use the interface %q: rename it", device)
	case !vip.OnSubnet(subnet, r.IP):
		return site{}, fmt.Errorf("%s is not on the subnet of %s", r.IP, subnet)
	case absent == nil:
		return site{}, fmt.Errorf("the machine already has the address %s for another purpose: remove it there, or choose another one", present)
	}
	return site{r.IP, device, subnet}, nil
}

// peers returns the other servers' addresses on the subnet.
func (s site) peers(r balancer.Request) (peers []netip.Addr) {
	for _, server := range r.Servers {
		if ip := server.Address.Addr(); ip != r.Self && vip.OnSubnet(s.subnet, ip) {
			peers = append(peers, ip)
		}
	}
	return peers
}

// A session serves one address at one site.
type session struct {
	*Supervisor
	site       site
	haproxy    *haproxy
	keepalived *keepalived
	health     health

	version uint64 // of the request that both programs have loaded
	holds   bool
	drain   *drain // set while the machine passes the address on
}

// serve runs a session. Whatever ends it, the machine no longer has the address afterward.
func (s *Supervisor) serve(ctx context.Context) (err error) {
	if err := release(s.dir); err != nil {
		return err
	}
	session := &session{Supervisor: s}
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
	checks.Go(func() { session.health.watch(checking, session.haproxy.dialCheck) })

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
		silence: time.Since(s.confirmed), answers: s.health.answers(), ready: s.health.ready(),
	}
	if c.rank < 0 {
		c.rank = vip.MaxServers - 1
	}

	priority, fault := c.priority()
	if err := errors.Join(s.refusal, failure); err != nil {
		fault = err.Error()
	}
	s.publish(balancer.Status{IP: s.site.ip, Fault: fault, Version: s.version, Peers: s.keepalived.peers})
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
