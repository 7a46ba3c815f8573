package fleet_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

const (
	deliberate promise = "a stale replica serves only after an operator has accepted the loss, and only if it is complete"
	unreadable promise = "lost data returns errors, never zeros"
)

// acceptLoss does what the coordinator does for an operator's command.
func (w *world) acceptLoss(lost *chunkserver, recreate bool) error {
	return w.acceptLossOf([]*chunkserver{lost}, recreate)
}

func (w *world) acceptLossOf(lost []*chunkserver, recreate bool) error {
	l, c := w.leader, fsm.AcceptLoss{Recreate: recreate, Confirm: true}
	for _, cs := range lost {
		c.Lost = append(c.Lost, cs.id)
	}
	stranded, err := l.fleet.Stranded(l.time(), w.state.State(), c.Lost)
	if err != nil {
		return err
	}
	found := w.sealAll(stranded)
	w.run(w.now+time.Second, nil)
	c.RolledBack = l.fleet.RolledBack(stranded)
	if c.Successors, err = l.fleet.Successors(l.time(), w.state.State(), c, stranded, found); err != nil {
		return err
	}
	w.must(c)
	w.disturb()
	for _, v := range w.volumes {
		if now, _ := w.state.State().VolumeByID(v.ref.Volume); slices.ContainsFunc(c.Successors, func(to fsm.Successor) bool { return to.Copyset == v.copyset }) {
			v.abandon(now.Loss.Attachment)
		}
	}
	return nil
}

// recreateOrphans gives up the copysets for which a restore has found no complete replica.
func (w *world) recreateOrphans() {
	l, c := w.leader, fsm.AcceptLoss{Lost: []chunk.ChunkserverID{0}, Recreate: true, Confirm: true}
	stranded, err := l.fleet.Stranded(l.time(), w.state.State(), c.Lost)
	if err != nil {
		return
	}
	found := w.sealAll(stranded)
	l.later(time.Second, func() {
		l.learn()
		if c.Successors, err = l.fleet.Successors(l.time(), w.state.State(), c, stranded, found); err == nil {
			_, err = w.apply(c)
		}
		w.logf("copysets without replicas are recreated: %v, %v", c.Successors, err)
		w.disturb()
	})
}

// sealAll seals copysets on the connected chunkservers. The result fills as they reply.
func (w *world) sealAll(copysets []chunk.Copyset) map[chunk.CopysetID]map[chunk.Member]wire.Sealed {
	found := make(map[chunk.CopysetID]map[chunk.Member]wire.Sealed)
	for _, config := range copysets {
		found[config.ID] = make(map[chunk.Member]wire.Sealed)
	}
	for _, cs := range w.chunkservers {
		if cs.session != nil && cs.joined() {
			cs.seal(copysets, func(ends []wire.Sealed, err error) {
				if err != nil {
					return
				}
				for _, end := range ends {
					found[end.Copyset][chunk.Member{Chunkserver: cs.id, Incarnation: cs.run}] = end
				}
			})
		}
	}
	return found
}

// abandon stops a volume's clients. Its next writer gets the given attachment.
func (v *volume) abandon(attachment uint64) {
	v.ages++
	v.attachment = attachment
	for _, c := range append(v.clients, v.reader) {
		c.rest()
	}
}

// beginWithLosses starts a cluster whose writers are never replaced, and so predate any loss.
func (w *world) beginWithLosses(replicas, machines int) {
	w.beginOn(replicas, 4, machines, 1)
	for _, v := range w.volumes {
		v.ages++
	}
}

// advises reports whether doctor advises a step that gives up the data of a chunkserver.
func (w *world) advises(verb doctor.Verb, lost *chunkserver, because string) bool {
	return slices.ContainsFunc(w.examine(), func(f doctor.Finding) bool {
		return strings.Contains(f.Why, because) && slices.ContainsFunc(f.Actions, func(a doctor.Action) bool {
			return a.Do == verb && a.If == doctor.Lost && a.GivesUp && slices.Equal(w.named(a), []*chunkserver{lost})
		})
	})
}

// ask returns a copyset's reply to a request.
func (w *world) ask(v *volume, request func(replica.Ticket, chunk.Epoch) replica.Event) error {
	err, s := errors.New("no reply"), v.fencing.primary()
	s.step(request(s.ticket(func(r replica.Reply) { err = r.Err }), s.core.Config().Epoch))
	w.run(w.now+time.Second, nil)
	return err
}

// TestAcceptLoss: the stale machine returns first, and the other only after its loss was accepted.
func TestAcceptLoss(t *testing.T) {
	scenario(t, 4, func(w *world) {
		w.beginWithLosses(2, 2)
		current, stale := w.chunkservers[0], w.chunkservers[1]
		stale.die()
		w.load(resumed, nil)
		if w.acceptLoss(current, false) == nil {
			w.fail(deliberate, "a running chunkserver was declared lost")
		}
		current.die()
		w.run(w.now+resumed, nil)
		if w.acceptLoss(current, true) == nil {
			w.fail(deliberate, "copysets were recreated while their stale replicas were down")
		}
		stale.start()
		written := w.tally.Written
		w.run(w.now+2*w.replaceAfter, nil)
		if w.tally.Written > written || !w.advises(doctor.AcceptLoss, current, "stale since 2001-09-09") {
			w.fail(deliberate, "%d writes were acknowledged, and doctor finds %+v", w.tally.Written-written, w.examine())
		}
		if w.acceptLoss(current, true) == nil {
			w.fail(deliberate, "copysets with a complete stale replica were recreated")
		}
		late := w.clients[0].op(chunk.OpWrite)
		late.Token.Attachment = 0 // the simulated writers number their attachments themselves
		if err := w.acceptLoss(current, false); err != nil {
			w.fail(deliberate, "the loss is not accepted: %v", err)
		}
		w.run(w.now+resumed, nil)
		if err := w.ask(w.volumes[0], func(t replica.Ticket, e chunk.Epoch) replica.Event {
			return replica.Submit{Ticket: t, Epoch: e, Op: late}
		}); !errors.Is(err, chunk.ErrFenced) {
			w.fail(fenced, "a writer from before the loss gets %v", err)
		}
		for _, v := range w.volumes {
			var shown [blocks]uint64
			for i, c := range v.clients {
				shown[i] = c.shownBy(stale.disks[v.copyset]).id
			}
			v.attachment = max(v.attachment, 2)
			v.becomes(shown)
			v.begin()
		}
		w.load(5*time.Second, nil)
		current.start()
		w.calm() // compares the replicas
	})
}

// After an accepted loss, the new history changes only one block, until it is longer than the abandoned one. A resync
// that trusted LSNs would copy only that block, and leave the lost writes in the others.
func TestAcceptLossOutgrowsAbandonedHistory(t *testing.T) {
	scenario(t, 2, func(w *world) {
		w.beginWithLosses(2, 2)
		current, stale := w.chunkservers[0], w.chunkservers[1]
		stale.die()
		w.load(resumed, nil)
		current.die()
		stale.start()
		w.run(w.now+resumed, nil)
		if err := w.acceptLoss(current, false); err != nil {
			w.fail(deliberate, "the loss is not accepted: %v", err)
		}
		w.run(w.now+resumed, nil)
		for _, v := range w.volumes {
			write := v.clients[0].op(chunk.OpWrite)
			for stale.disks[v.copyset].last <= current.disks[v.copyset].last+1 {
				if err := w.ask(v, func(t replica.Ticket, e chunk.Epoch) replica.Event {
					return replica.Submit{Ticket: t, Epoch: e, Op: write}
				}); err != nil {
					w.fail(serving, "a write after the loss gets %v", err)
				}
			}
		}
		current.start()
		w.all(time.Minute, "get its second replica", writable) // the leader's commit compares the replicas
	})
}

// TestHalfResynced: the current replica is lost while the stale one is being resynced.
func TestHalfResynced(t *testing.T) {
	scenario(t, 2, func(w *world) {
		w.beginWithLosses(2, 2)
		current, stale := w.chunkservers[0], w.chunkservers[1]
		stale.die()
		w.load(resumed, nil)
		stale.start()
		w.run(w.now+resumed, func() bool { return stale.disks[0].whole == 0 })
		current.die()
		w.run(w.now+resumed, nil)
		if err := w.acceptLoss(current, false); err == nil || !strings.Contains(err.Error(), "was being resynced") {
			w.fail(deliberate, "accepting the loss returns %v", err)
		}
		current.start() // the sealed replicas are resynced after all
		w.calm()
	})
}

func TestRecreate(t *testing.T) {
	scenario(t, 2, func(w *world) {
		w.beginWithLosses(1, 3)
		lost := w.byID(w.configs()[0].Primary)
		lost.die()
		w.run(w.now+2*w.replaceAfter, nil)
		if w.configs()[0].Primary != lost.id || !w.advises(doctor.Recreate, lost, "no other replica") {
			w.fail(deliberate, "copyset 0 is %s, and doctor finds %+v", shown(w.configs()[0]), w.examine())
		}
		if w.acceptLoss(lost, false) == nil {
			w.fail(deliberate, "copysets without a stale replica continue from one")
		}
		if err := w.acceptLoss(lost, true); err != nil {
			w.fail(deliberate, "the copysets are not recreated: %v", err)
		}
		w.run(w.now+resumed, nil)
		v := w.volumes[0]
		read := func(t replica.Ticket, e chunk.Epoch) replica.Event {
			return replica.Read{Ticket: t, Epoch: e, Ref: v.ref}
		}
		if err := w.ask(v, read); !errors.Is(err, chunk.ErrDamaged) {
			w.fail(unreadable, "reading a lost chunk returns %v", err)
		}
		v.create()
		if w.ask(v, read) != nil {
			w.fail(serving, "a new volume is not readable")
		}
		w.must(fsm.RemoveChunkserver{Chunkserver: lost.id})
	})
}

// The restored metadata learns of the loss from the chunkservers. A clone has a new ID, which the
// recreated copyset accepts, so it would read zeros.
func TestRestoreOlderThanRecreate(t *testing.T) {
	scenario(t, 2, func(w *world) {
		w.beginWithLosses(1, 3)
		w.still = true
		v, backup, lost := w.volumes[0], len(w.log), w.byID(w.configs()[0].Primary)
		lost.die()
		lost.left = true
		w.run(w.now+resumed, nil)
		if err := w.acceptLoss(lost, true); err != nil {
			w.fail(deliberate, "the copysets are not recreated: %v", err)
		}
		w.run(w.now+resumed, nil)
		for _, v := range w.volumes {
			v.losing = true // no writer follows
		}
		clone := func(because string) {
			if _, err := w.apply(fsm.Clone{User: fsm.Root, Path: v.path, Destination: "/clone", UUID: w.uuid(), Hidden: w.uuid()}); !strings.Contains(fmt.Sprint(err), because) {
				w.fail(unreadable, "cloning a damaged volume returns %v", err)
			}
		}
		w.depose(time.Second)
		w.restoreTo(w.log[:backup], nil, 0)
		clone("waiting for its drives")
		w.run(w.now+resumed, nil)
		if now, _ := w.state.State().VolumeByID(v.ref.Volume); w.seeking() || !now.Loss.Unreadable {
			w.fail(unreadable, "the copysets are %v, and the volume has %+v", w.configs(), now.Loss)
		}
		clone("was lost with a disk")
	})
}

// An empty copyset goes from two replicas to one, which is then lost. The former member must not
// pass for an empty replica: any data written since would read as zeros.
func TestRestoreIgnoresFormerMember(t *testing.T) {
	scenario(t, 2, func(w *world) {
		w.beginTwoPools()
		w.addPool("spare", otherClass, 2)
		w.disturb()
		w.run(w.now+resumed, nil)
		id := len(w.configs()) - 1
		w.must(fsm.SetPool{Name: "spare", Replicas: 1, Confirm: true})
		w.disturb()
		w.run(w.now+resumed, nil)
		lost := w.byID(w.configs()[id].Primary)
		lost.left, w.bereft = true, true
		w.restoreWithout(len(w.log), []*chunkserver{lost})
		if config := w.configs()[id]; len(config.Members) > 0 {
			w.fail(unreadable, "copyset %d resumes as %s", id, shown(config))
		}
		w.run(w.now+helped, func() bool { return w.recovering == 0 })
		if config := w.configs()[id]; len(config.Members) == 0 || config.Loss.Volume == 0 {
			w.fail(helpful, "the operator has followed doctor, and copyset %d is %+v", id, config)
		}
	})
}
