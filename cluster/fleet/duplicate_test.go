package fleet_test

import (
	"time"

	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

const unique promise = "a process on a copy of the directory does not displace a live chunkserver"

// keepalive is how long the connection of a silent duplicate stays open. It is several times the
// timeout in package wire, so that recovery cannot depend on that.
const keepalive = 45 * time.Second

// duplicate briefly runs a second process on a copy of a chunkserver's directory, at another
// address. It only registers and sends heartbeats. Half of the time the original is paused, so
// that the duplicate is admitted.
func (w *world) duplicate(cs *chunkserver, begin func(end func())) {
	l := w.leader
	if l == nil || cs.session == nil {
		return
	}
	w.runs++
	said := cs.introduce()
	said.Address, said.Incarnation = cs.address+" (copy)", w.runs
	paused, exits := w.rng.IntN(2) == 0, w.rng.IntN(2) == 0
	if paused {
		w.halt(&cs.frozen, 2500*time.Millisecond)
	}
	w.logf("a copy of the directory of chunkserver %d starts; the original is paused: %v", cs.id, paused)
	w.tally.Duplicates++
	begin(func() {})
	original, cluster, store, lives := cs.session, cs.cluster, cs.store, w.between(0, 2*time.Second)
	l.later(2*time.Second, func() {
		if _, err := l.fleet.Duplicate(l.time(), said); err != nil {
			w.logf("the copy is rejected: %v", err)
			return
		}
		id := original.Chunkserver.ID
		if l.fleet.Sessions()[id] != original {
			return // the original has disconnected, so this would be an ordinary restart
		}
		// A paused original may still be heard, through a delayed heartbeat of an earlier session.
		if w.now-cs.heard < time.Second && cs.session == original && cs.frozen <= w.now {
			w.fail(unique, "a copy of chunkserver %d is admitted %v after its last heartbeat", id, w.now-cs.heard)
		}
		registration, _ := l.fleet.Admit(w.state.State(), cluster, store, said)
		s := fleet.NewSession()
		known := w.must(registration).(fsm.Chunkserver)
		l.fleet.Register(l.time(), s, known, said)
		w.logf("the copy of chunkserver %d is admitted", id)
		cs.forgot = true // the copy lacks the writes since it was made
		w.disturb()
		l.ring()
		l.later(lives, func() {
			w.logf("the copy of chunkserver %d dies, closing its connection: %v", id, exits)
			w.disturb()
			if exits {
				l.fleet.Close(s)
				l.fleet.Lose(id) // its port refuses connections
				l.ring()
			}
			l.later(keepalive, func() { l.fleet.Close(s); l.ring() })
		})
	})
}
