package fleet_test

import (
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// The power fails everywhere, and one, two or all drives lose their last 0.1 to 5 s of flushed writes. A drive that loses
// them out of order finds a hole in its journal. One machine may boot late. After at most the command that doctor
// names, the replicas are identical and have every later write.
func TestForgetfulDrives(t *testing.T) {
	scenario(t, 12+*schedules/100, func(w *world) {
		replicas := 2 + int(w.seed%2)
		w.beginWithLosses(replicas, replicas)
		forgetful := w.chunkservers[:min(replicas, 1+int(w.seed/2%3))]
		w.failPower(forgetful)
		mayLoseWrites := len(forgetful) >= replicas-1
		if mayLoseWrites {
			for _, v := range w.volumes {
				v.abandon(v.attachment)
			}
		}

		late := w.chunkservers[w.rng.IntN(replicas)]
		for _, cs := range w.chunkservers {
			if cs != late || w.seed/6%2 == 0 {
				cs.start()
			}
		}
		w.run(w.now+2*time.Minute, nil)
		if w.finds(doctor.Problem, "no current replica") {
			late.start()
			w.run(w.now+2*time.Minute, nil)
		}

		switch {
		case !mayLoseWrites:
		case w.finds(doctor.Problem, "no current replica"):
			w.followAdvice()
		default:
			w.writeAfterLoss()
		}
		late.start()
		w.awaitRecovery()
	})
}

// failPower stops all chunkservers under load. Some drives lose their last flushed writes.
func (w *world) failPower(forgetful []*chunkserver) {
	w.load(5*time.Second, nil)
	for _, cs := range forgetful {
		cs.shelve()
	}
	w.stir()
	w.run(w.now+w.between(100*time.Millisecond, 5*time.Second), nil)
	if w.rng.IntN(2) == 0 { // the metadata is on such drives too
		w.forgetPositions()
	}

	for _, cs := range w.chunkservers {
		cs.die()
	}
	w.rollBack(forgetful...)
	for _, cs := range forgetful {
		if outOfOrder := w.rng.IntN(3) == 0; outOfOrder {
			cs.recordLoss()
		}
	}
}

// Each member in turn has another version of a block. It is resynced once, although the report stays, and is not blamed.
func TestOutvotedReplicaIsResynced(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.beginWithLosses(3, 3)
		w.load(5*time.Second, nil)
		config, odd := w.configs()[0], w.chunkservers[w.seed%3]
		unread := odd.disks[0].layers[0].LayerID
		unread.Ref.Index += 1000
		odd.disks[0].put(unread, 0, block{id: 1}, 0)

		dispute := func(t replica.Ticket, e chunk.Epoch) replica.Event {
			return replica.Submit{Ticket: t, Epoch: e, Op: ancestry.Dispute(e)}
		}
		if err := w.ask(w.volumes[0], dispute); err != nil {
			w.fail(serving, "the primary cannot record the difference: %v", err)
		}
		w.byID(config.Primary).differences = []wire.Difference{{Epoch: config.Epoch, Outvoted: odd.id}}
		w.disturb()
		w.calm()
		blames := func(f doctor.Finding) bool { return f.Severity == doctor.Problem }
		if found := w.examine(); slices.ContainsFunc(found, blames) {
			w.fail(truthful, "doctor finds %+v", found)
		}
	})
}
