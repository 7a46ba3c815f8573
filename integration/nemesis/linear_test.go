package nemesis

import (
	"fmt"
	"net/http"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// balancerConfig is the path of the shipped configuration for HAProxy.
const balancerConfig = "../../deploy/haproxy.cfg"

// startBalancer runs HAProxy with a configuration file in front of the metadata servers.
func (f *fleet) startBalancer(config string) (address string) {
	f.t.Helper()
	program, err := integration.LookPath("haproxy")
	must(f.t, err)
	b := f.newProcess("balancer")
	b.program, b.args = program, []string{"-db", "-f", config}
	b.env = []string{"LOCALSNAP_BIND=" + b.address + ":" + apiPort}
	for i, s := range f.servers {
		b.env = append(b.env, fmt.Sprintf("LOCALSNAP_SERVER_%d=%s:%s", i+1, s.address, apiPort))
	}
	b.start()
	address = b.address + ":" + apiPort
	polltest.AwaitWithin(f.t, patient, "the balancer to have a server", func() bool {
		resp, err := f.api.HTTP.Get("http://" + address + "/readyz")
		if err != nil {
			return false
		}
		resp.Body.Close()
		return resp.StatusCode == http.StatusOK
	})
	return address
}

// A fault is injected into the leader. Its function also receives the two followers.
type fault struct {
	what string
	fail func(leader, a, b *process) error
	heal func(leader *process) error
}

var (
	killed = fault{"is killed",
		func(leader, _, _ *process) error { leader.kill(); return nil },
		func(leader *process) error { leader.start(); return nil }}
	stopped = fault{"is paused",
		func(leader, _, _ *process) error { leader.signal(syscall.SIGSTOP); return nil },
		func(leader *process) error { leader.signal(syscall.SIGCONT); return nil }}
	isolated = fault{"is cut off from the other servers, not from users",
		func(leader, a, b *process) error { return leader.cutFrom(a.host, b.host) }, (*process).heal}
)

// partitions are the network faults other than isolated.
var partitions = []fault{
	{"is cut off", func(leader, _, _ *process) error { return leader.cut() }, (*process).heal},
	{"receives nothing from the other servers", func(leader, a, b *process) error { return leader.deafen(a.host, b.host) }, (*process).heal},
	{"cannot send to the other servers", func(leader, a, b *process) error { return leader.mute(a.host, b.host) }, (*process).heal},
	{"is cut off from one of the others, which reach each other",
		func(leader, a, _ *process) error { return leader.cutFrom(a.host) }, (*process).heal},
	{"receives nothing from one of the others", func(leader, a, _ *process) error { return leader.deafen(a.host) }, (*process).heal},
	{"cannot send to one of the others", func(leader, a, _ *process) error { return leader.mute(a.host) }, (*process).heal},
}

// The leader suffers every kind of fault while clients send concurrent requests to the leader,
// the followers and a load balancer. The history must be linearizable.
func TestMetadataIsLinearizable(t *testing.T) {
	t.Logf("-seed=%d", *seed)
	f := startFleet(t, layout{chunkservers: 3})
	entrances := []string{f.startBalancer(balancerConfig)}
	for _, s := range f.servers {
		entrances = append(entrances, s.address+":"+apiPort)
	}
	faults, rounds := []fault{killed, isolated, stopped}, 1
	if *long {
		faults, rounds = append(faults, partitions...), 5
	}
	const users, enough = 8, 60
	c := gather(f, users, *seed, time.Second, entrances...)
	for range rounds {
		for _, fault := range faults {
			c.goOn(enough)
			leader, others := f.leader(), []*process(nil)
			for _, s := range f.servers {
				if s != leader {
					others = append(others, s)
				}
			}
			began := time.Now()
			must(t, fault.fail(leader, others[0], others[1]))
			c.goOn(enough)
			must(t, fault.heal(leader))
			t.Logf("leader %s %s: %d requests were answered in %v", leader.name, fault.what, enough, time.Since(began).Round(time.Millisecond))
		}
	}
	c.goOn(enough)
	f.allRun()
	c.judge()
}
