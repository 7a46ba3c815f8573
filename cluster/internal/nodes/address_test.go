package nodes

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
)

var clusterIP = netip.MustParseAddr("10.0.0.50")

// addressRig has a server on each machine. reports[0] is that of m1.
type addressRig struct {
	*rig
	members []Member
	reports []inventory.Report
}

func newAddressRig(t *testing.T) *addressRig {
	r := &addressRig{rig: newRig(t)}
	r.Servers = nil
	for i, store := range r.stores {
		name := fmt.Sprint("m", i+1)
		report := reportOf(name, store)
		report.Server, report.Balancer = name, &inventory.Balancer{Subnet: netip.MustParsePrefix(fmt.Sprintf("10.0.0.%d/24", i+1))}
		r.reports, r.members = append(r.reports, report), append(r.members, Member{name, report.Address})
		r.Servers = append(r.Servers, Server{ID: name, Host: name, Voter: true, Healthy: true})
	}
	return r
}

func (r *addressRig) look() *View {
	for _, report := range r.reports {
		r.report(report)
	}
	return r.View(r.now, r.state.State(), r.fleet, nil)
}

func (r *addressRig) plan(name string) *inventory.BalancerPlan {
	r.look()
	return r.Plan(r.now, r.state.State(), r.members, name)
}

func TestAddressChecks(t *testing.T) {
	elsewhere := netip.MustParsePrefix("10.9.0.1/24")
	for want, change := range map[string]func(r *addressRig){
		"<nil>": func(r *addressRig) {
			*r.reports[0].Balancer = inventory.Balancer{Subnet: elsewhere, Unfit: "no programs"}
		},
		"no programs":     func(r *addressRig) { r.reports[0].Balancer.Unfit = "no programs" },
		"at least 2":      func(r *addressRig) { r.reports[0].Balancer.Subnet, r.reports[1].Balancer.Subnet = elsewhere, elsewhere },
		"Kubernetes":      func(r *addressRig) { r.reports[0].Manager, r.reports[0].Balancer = "kubernetes", nil },
		"separate role":   func(r *addressRig) { r.reports = r.reports[1:] },
		"storage network": func(r *addressRig) { r.reports[0].Balancer.Storage = []netip.Prefix{r.reports[0].Balancer.Subnet} },
	} {
		r := newAddressRig(t)
		change(r)
		if _, err := r.look().Start(inventory.Job{Kind: inventory.SetAddress, IP: clusterIP}); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestAddressIsReleasedBeforeItsProbe(t *testing.T) {
	r := newAddressRig(t)
	r.reports[1].Balancer.Serves = clusterIP
	if r.look().CheckReleased(clusterIP) == nil {
		t.Error("a node still serves the address")
	}
	if err := r.look().CheckReleased(clusterIP.Next()); err != nil {
		t.Error(err)
	}
}

func TestAddressProbe(t *testing.T) {
	r, probe := newAddressRig(t), inventory.Probe{IP: clusterIP, Number: 2}
	if r.look().CheckProbe(probe) == nil {
		t.Error("accepted an address before its probe")
	}

	for _, report := range r.reports {
		report.Balancer.Probed = inventory.Probe{IP: clusterIP, Number: 2}
	}
	r.reports[1].Balancer.Probed.Answered = true
	if r.look().CheckProbe(probe) == nil {
		t.Error("accepted an address at which a machine answers")
	}

	r.reports[1].Balancer.Probed.Answered = false
	if err := r.look().CheckProbe(probe); err != nil {
		t.Error(err)
	}
}

func TestPlan(t *testing.T) {
	r := newAddressRig(t)
	r.reports[0].Drives = nil
	if r.plan("m1") != nil {
		t.Error("a plan without an address")
	}

	r.apply(fsm.SetAddress{IP: clusterIP}, nil)
	if got := fmt.Sprint(r.plan("m1").Members); got != "[{m2 m2:5555} {m3 m3:5555} {m1 m1:5555}]" {
		t.Errorf("the witness m1 is not last: %s", got)
	}

	holder := r.reports[1].Balancer
	holder.Holds, holder.Peers = true, []netip.Addr{r.reports[0].Balancer.Subnet.Addr()}
	if r.plan("m1").Wait || r.plan("m2").Wait || !r.plan("m3").Wait {
		t.Error("only m3, to which the holder does not advertise, must wait")
	}

	r.apply(fsm.MaintainNode{Node: fsm.NodeInfo{Name: "m2"}, Until: 1 << 62}, nil)
	if v := r.look(); !r.plan("m2").Yield || v.maintenanceWaits(v.node("m2")) != addressMoving {
		t.Error("the maintenance does not move the address")
	}

	r.reports[0].Balancer.Fault, r.reports[2].Balancer.Fault = "x", "x"
	if v := r.look(); r.plan("m2").Yield || v.mustYield(v.node("m2")) {
		t.Error("the holder yields although no peer is ready")
	}

	r.members = r.members[:2]
	if r.plan("m3") != nil {
		t.Error("a server that has left has a plan")
	}
}
