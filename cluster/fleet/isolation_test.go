package fleet_test

import (
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/fleet"
)

const yields promise = "a machine that has lost its main network keeps its replicas, but has no primary that another machine could take over"

// isolate makes a machine lose its main network, unless another one has. Its chunkservers still reach the leader and
// their peers through the storage network, so only their heartbeats change.
func (w *world) isolate(host string, begin func(end func())) {
	if w.isolated != "" {
		return
	}
	w.logf("machine %s loses its main network", host)
	w.isolated = host
	begin(func() {
		w.logf("machine %s has its main network again", host)
		w.isolated = ""
	})
}

func (cs *chunkserver) isolated() bool { return cs.host == cs.w.isolated }

// heardIsolated reports whether the last heartbeat of a chunkserver says that it is isolated.
func (l *leader) heardIsolated(id chunk.ChunkserverID) bool {
	s := l.fleet.Sessions()[id]
	return s != nil && s.Sign.Isolated
}

// checkYields checks that an isolated chunkserver does not stay the primary beside a sound member on another machine.
func (w *world) checkYields(config chunk.Copyset) {
	primary := w.byID(config.Primary)
	canTakeOver := func(m chunk.Member) bool {
		cs := w.byID(m.Chunkserver)
		return cs != nil && !cs.isolated() && w.sound(cs) && !w.forgot(cs.id) && !w.lagged[cs.id]
	}
	w.lasts(resumed, func() bool {
		return primary != nil && primary.isolated() && w.sound(primary) && w.configs()[config.ID].Epoch == config.Epoch &&
			slices.ContainsFunc(fleet.InSync(config), canTakeOver)
	}, func() {
		w.fail(yields, "copyset %d has been %s for %v", config.ID, shown(config), resumed)
	})
}

// A machine loses its main network for longer than a dead one would keep its replicas.
func TestIsolatedMachine(t *testing.T) {
	scenario(t, 4, func(w *world) {
		w.beginOn(3, 8, 4, 1)
		cs := w.chunkservers[w.seed]
		_, replicas, _ := w.roles(cs)
		var reconnect func()
		w.isolate(cs.host, func(end func()) { reconnect = end })
		w.load(w.replaceAfter+time.Minute, nil)
		if primaries, inSync, _ := w.roles(cs); primaries > 0 || inSync != replicas {
			w.fail(yields, "chunkserver %d has %d primaries, and %d of its %d replicas are in sync", cs.id, primaries, inSync, replicas)
		}
		reconnect()
		w.calm()
	})
}
