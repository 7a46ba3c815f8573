package nemesis

import (
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// Three of five chunkservers share a machine. No copyset has two replicas on it, so I/O
// continues when it fails.
func TestMachineFails(t *testing.T) {
	needLong(t)
	s := begin(t, layout{chunkservers: 5, neighbours: 2, gateways: 1}, 8)
	machine := s.chunkservers[:3]
	all := func(do func(*process)) func() {
		return func() {
			for _, c := range machine {
				do(c)
			}
		}
	}
	polltest.AwaitWithin(t, patient, "replicas to be on different machines", s.apart)
	s.survives("three chunkservers of a machine are killed", silenceLimit, all((*process).kill), all((*process).start))
	s.survives("their machine is cut off", silenceLimit, func() { must(t, machine[0].cut()) }, func() { must(t, machine[0].heal()) })
	polltest.AwaitWithin(t, patient, "replicas to be on different machines again", s.apart)
	s.end()
}

// apart reports whether every copyset has three in-sync replicas on three machines.
func (f *fleet) apart() bool {
	known, err := f.api.ListChunkservers(f.t.Context(), client.ListChunkserversRequest{})
	must(f.t, err)
	pool, err := f.api.ListCopysets(f.t.Context(), client.ListCopysetsRequest{})
	must(f.t, err)
	hosts := make(map[uint64]string)
	for _, c := range known.Chunkservers {
		hosts[c.ID] = c.Host
	}
	for _, set := range pool.Copysets {
		on := make(map[string]bool)
		for _, m := range set.Members {
			if m.State == client.MemberInSync {
				on[hosts[m.Chunkserver]] = true
			}
		}
		if len(set.Members) != 3 || len(on) != 3 {
			return false
		}
	}
	return true
}
