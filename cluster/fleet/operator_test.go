package fleet_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/coordinator"
	"github.com/localsnap/localsnap/fsm"
)

// What doctor says is to hold in every schedule, too.
const (
	truthful promise = "what doctor says is true, and what it advises can be done"
	honest   promise = "no advice gives up the last copy of anything without saying so"
	helpful  promise = "who does what doctor says is done soon, and does nothing again and again"
	quiet    promise = "nothing is found when all is well, but that a disk has failed before"
	told     promise = "doctor finds a problem where writes wait for long, and tells who can't reach whom"
)

const (
	// stale is how old what the leader knows may be. It takes half of that until it tells a chunkserver
	// again who has not answered.
	stale = 10 * time.Second
	// unled is how much later than was said something may come for each leader that there
	// was since: no leader counts the time between two, nor that in which one is paused.
	unled = time.Minute
	// rounds is how often an operator looks after all trouble.
	rounds = time.Minute
	// helped is when nothing may be wrong any more if an operator does what is advised.
	helped = 30 * time.Minute
	// often is how many times the same may be advised, though it was done, and has had time
	// to help.
	often = 2
)

// examine has doctor judge what the leader would answer, if there is one that does.
func (w *world) examine() []doctor.Finding {
	l := w.leader
	if l == nil || l.frozen > w.now {
		return nil
	}
	state := w.state.State()
	known := api.Chunkservers(state, coordinator.Presences(l.fleet, l.time()), coordinator.Strangers(l.fleet, l.time()))
	e := doctor.Evidence{Now: w.time(), Fleet: known, Pool: api.Copysets(state, nil), Ends: make(map[string]time.Time)}
	if w.pooled {
		e.Pools = api.Pools(state, coordinator.Presences(l.fleet, l.time()), nil)
	}
	for _, cs := range w.chunkservers {
		if cs.expired && cs.up {
			e.Ends[cs.address] = epoch
		}
	}
	for _, c := range e.Fleet.Chunkservers {
		for _, id := range c.Unreachable {
			a, b := w.byID(chunk.ChunkserverID(c.ID)), w.byID(chunk.ChunkserverID(id))
			if a != nil && b != nil && w.now-w.disturbed > stale && w.sound(a) && w.sound(b) {
				w.fail(truthful, "chunkservers %d and %d reach all others, and are said not to reach each other", a.id, b.id)
			}
		}
		if c.Connected {
			delete(w.replaced, c.ID)
		} else if !c.Unheard {
			w.compare(c.ID, time.Duration(c.ReplacedIn)*time.Microsecond)
		}
	}
	found := doctor.Judge(&e)
	w.checkFindings(&e, found)
	return found
}

// checkFindings holds all that doctor says against the world, whether an operator follows it or not.
func (w *world) checkFindings(e *doctor.Evidence, found []doctor.Finding) {
	for _, c := range e.Fleet.Chunkservers {
		if len(c.Unreachable) > 0 && !slices.ContainsFunc(found, func(f doctor.Finding) bool { return strings.Contains(f.What, "reach") }) {
			w.fail(told, "chunkserver %d does not reach %v, and doctor does not find that", c.ID, c.Unreachable)
		}
	}
	for _, f := range found {
		for _, a := range f.Actions {
			if a.Do == doctor.Start && slices.ContainsFunc(a.On, func(address string) bool { return e.Ends[address] == epoch }) {
				w.fail(truthful, "%v, though it runs, with a certificate that has ended", a)
			}
			if a.Do != doctor.Remove || a.GivesUp || w.state.State().Settled() {
				continue
			}
			for _, cs := range w.named(a) {
				if known, _ := w.state.State().Chunkserver(cs.id); known.Store == cs.store && w.lastCopy(cs) != "" {
					w.fail(honest, "%v gives up %s", a, w.lastCopy(cs))
				}
			}
		}
	}
}

// A replacement is what was said of a chunkserver that is away.
type replacement struct {
	at                time.Duration // others have its copies then, if it stays away
	run               chunk.Incarnation
	leaders, restored int // as of then
}

// compare makes sure that a chunkserver that stays away is replaced no later than was said.
func (w *world) compare(id uint64, in time.Duration) {
	if w.state.State().Clock() == 0 {
		return
	}
	now := replacement{w.now + in, 0, w.tally.Leaders, w.tally.Restored}
	if cs := w.byID(chunk.ChunkserverID(id)); cs != nil {
		now.run = cs.run
	}
	before, said := w.replaced[id]
	switch late := now.at - before.at; {
	case !said || before.run != now.run || before.restored != now.restored:
		w.replaced[id] = now
	case in > 0 && late > unled*time.Duration(1+now.leaders-before.leaders):
		w.fail(truthful, "chunkserver %d, which is away, is replaced in %v, %v later than was said", id, in, late)
	}
}

// An operator asks doctor, and does what that says, and nothing else.
type operator struct {
	w    *world
	done map[string][]time.Duration // what was done when
	told []string                   // by the last visit
}

// visit has an operator come in the middle of trouble.
func (w *world) visit() {
	slow := 0 // disks that make progress. With two of them, a request may wait for long although neither hangs.
	for _, cs := range w.chunkservers {
		slow += count(cs.slow > 0 && cs.slow != hanging)
	}
	wrong := func(f doctor.Finding) bool {
		return f.Severity == doctor.Problem || slow > 1 && f.Check == "slow-drives"
	}
	// Chunkservers of the first versions don't report members that contradict themselves.
	if w.leader != nil && w.leader.frozen <= w.now && w.now-w.disturbed > resumed && !slices.ContainsFunc(w.examine(), wrong) {
		for _, c := range w.callers {
			if c.asked >= 0 && w.now-c.asked > resumed {
				w.fail(told, "no reply for %v in copyset %d, and doctor finds no problem", w.now-c.asked, c.copyset)
			}
		}
	}
	o := operator{w: w, done: make(map[string][]time.Duration)}
	o.visit()
}

// visit does what is advised now, and returns what is found to be wrong.
func (o *operator) visit() (wrong []doctor.Finding) {
	found := o.w.examine()
	told := o.told
	o.told = nil
	for _, f := range found {
		o.told = append(o.told, f.Do)
		if !slices.Contains(told, f.Do) {
			o.w.logf("doctor finds a %s: %s -> %s", f.Severity, f.What, f.Do)
		}
		if f.Severity != doctor.Note {
			wrong = append(wrong, f)
		}
		for _, a := range o.choose(f.Actions) {
			if a.Do != doctor.Wait && o.concerns(a, f.Severity) && o.due(a) {
				o.do(a)
			}
		}
	}
	return wrong
}

// choose takes one of several actions where any will do.
func (o *operator) choose(actions []doctor.Action) (chosen []doctor.Action) {
	for _, a := range actions {
		switch {
		case !a.Or:
			chosen = append(chosen, a)
		case o.w.rng.IntN(2) == 0:
			chosen[len(chosen)-1] = a
		}
	}
	return chosen
}

// concerns reports whether the case is given in which an action is advised. Disks are
// replaced when they are a problem.
func (o *operator) concerns(a doctor.Action, how doctor.Severity) bool {
	switch a.If {
	case doctor.Lost:
		if slices.Equal(a.IDs, []string{"0"}) { // those that are not known
			return !slices.ContainsFunc(o.w.chunkservers, func(cs *chunkserver) bool { return !cs.left && cs.leader != o.w.leader && cs.refused == nil })
		}
		return !slices.ContainsFunc(o.w.state.State().Chunkservers(), func(known fsm.Chunkserver) bool { // it may not know its number yet
			return slices.Contains(a.IDs, fmt.Sprint(known.ID)) && o.w.has(known.Store)
		})
	case doctor.Replaced:
		return how == doctor.Problem
	}
	return true
}

// has reports whether a directory is still in use somewhere.
func (w *world) has(store uuid.UUID) bool {
	return slices.ContainsFunc(w.chunkservers, func(cs *chunkserver) bool {
		return cs.store == store && !cs.left && (cs.cluster == "" || cs.cluster == w.cluster)
	})
}

// deed is what actions have in common that are the same advice.
func deed(a doctor.Action) string { return fmt.Sprint(a.Do, a.IDs) }

// due reports whether something is to be done now. It takes its time to help, and mustn't
// be advised again and again.
func (o *operator) due(a doctor.Action) bool {
	if a.Do == doctor.Mend || a.Do == doctor.Recreate { // the latter is refused while chunkservers join
		return true
	}
	what := deed(a)
	times := o.done[what]
	if len(times) > 0 && o.w.now-times[len(times)-1] < complete {
		return false
	}
	o.w.tally.Advised++
	o.done[what] = append(times, o.w.now)
	if len(times) == often {
		o.w.fail(helpful, "it was done at %v: %v", o.done[what], a)
	}
	return true
}

// named returns the chunkservers that an action is about, but for those that are lost for
// good.
func (w *world) named(a doctor.Action) (named []*chunkserver) {
	for _, cs := range w.chunkservers {
		if cs.id != 0 && slices.Contains(a.IDs, fmt.Sprint(cs.id)) {
			named = append(named, cs)
		}
	}
	return named
}

func (o *operator) do(a doctor.Action) {
	w := o.w
	named := w.named(a)
	switch a.Do {
	case doctor.Start:
		for _, cs := range named {
			copied := cs.refused != nil && cs.refused.CopyOf != 0 // moved and rolled back, so the leader takes its original for down
			if cs.up && !copied && w.sound(cs) && w.now-w.disturbed > stale {
				w.fail(truthful, "chunkserver %d is to be started, and has run for %v", cs.id, w.now-w.disturbed)
			}
			cs.start()
		}
	case doctor.Mend:
		for _, cs := range named {
			cs.frozen, cs.slow, cs.alien = min(cs.frozen, w.now), 0, 0
			if cs.guest != nil {
				cs.guest.leave()
			}
		}
	case doctor.Free:
		for _, cs := range w.chunkservers {
			cs.alien = 0
		}
	case doctor.Add:
		if len(w.chunkservers) < 2*maxChunkservers { // random joins may have reached the limit
			w.machines++
			w.newChunkserver(w.machines).start()
			if w.pooled {
				cs := w.newChunkserver(w.machines)
				cs.class = otherClass
				cs.start()
			}
		}
	case doctor.Stop:
		delete(o.done, deed(doctor.Action{Do: doctor.Add})) // the next disk that is replaced takes another one
		for _, cs := range named {
			cs.die()
			cs.leaving, cs.left = true, true
		}
	case doctor.Drain, doctor.Keep:
		for _, known := range w.state.State().Chunkservers() { // also those whose directory is gone
			if slices.Contains(a.IDs, fmt.Sprint(known.ID)) {
				w.drain(known.ID, a.Do == doctor.Drain)
			}
		}
	case doctor.Remove:
		o.remove(a, named)
	case doctor.Recreate:
		if slices.Equal(a.IDs, []string{"0"}) {
			w.recreateOrphans()
		}
	}
	w.disturb()
}

// remove has the cluster forget a chunkserver. What runs all the same comes back as another
// one; else its directory is not used any more.
func (o *operator) remove(a doctor.Action, named []*chunkserver) {
	w := o.w
	id, err := strconv.ParseUint(a.IDs[0], 10, 32)
	if err != nil {
		w.fail(truthful, "%v: %v", a, err)
	}
	if slices.ContainsFunc(named, func(cs *chunkserver) bool {
		return cs.session != nil && cs.leader == w.leader && w.talks(cs.index, theLeader)
	}) {
		w.logf("chunkserver %d is not removed, as it is connected", id)
		return
	}
	if !a.GivesUp && slices.ContainsFunc(named, func(cs *chunkserver) bool { return !cs.up && !cs.leaving && w.staying(cs.class) <= 3 }) {
		w.logf("chunkserver %d is not removed, as its machine is needed", id)
		return
	}
	for _, cs := range named {
		if last := w.lastCopy(cs); last != "" && !a.GivesUp {
			w.fail(honest, "%v gives up %s", a, last)
		}
		if !cs.up {
			cs.leaving, cs.left, cs.id = true, true, 0
		}
	}
	if _, err := w.apply(fsm.RemoveChunkserver{Chunkserver: chunk.ChunkserverID(id), Lost: a.GivesUp}); err != nil {
		w.fail(truthful, "%v: %v", a, err)
	}
}

// lastCopy tells what only one chunkserver has that was answered, if anything.
func (w *world) lastCopy(of *chunkserver) string {
	has := func(cs *chunkserver, c *client) bool {
		found := c.shownBy(cs.disks[c.copyset])
		config := w.configs()[c.copyset]
		leftover := len(config.Members) > 0 && config.Member(of.id) == nil // it is dropped even if the members' are corrupt
		return found.id >= c.certain && (!found.damaged || leftover)
	}
	for _, c := range w.clients {
		if c.certain > 0 && has(of, c) && !slices.ContainsFunc(w.chunkservers, func(cs *chunkserver) bool { return cs != of && !cs.left && has(cs, c) }) {
			return fmt.Sprintf("the last copy of block %d of copyset %d", c.block, c.copyset)
		}
	}
	return ""
}

// awaitPromotions waits until no drive counts as slower than its class. The leader keeps that verdict for five
// minutes after the drive's last slow sample or eviction, and an eviction can last for ten.
func (w *world) awaitPromotions() {
	demoted := func(f doctor.Finding) bool { return strings.HasPrefix(f.Key, "mixed") }
	deadline := w.now + 15*time.Minute
	for w.now < deadline && slices.ContainsFunc(w.examine(), demoted) {
		w.run(w.now+time.Minute, nil)
	}
}

// attend has an operator do what there is to do when all trouble is over, until nothing is
// wrong and nothing left to be done.
func (w *world) attend() {
	if w.tally.Restored > 0 {
		w.unknown = nil
		w.must(fsm.DiscardCopysets{}) // a chunkserver that came late may have reported more
	}
	w.run(w.now+lull+round, nil) // until the leader has heard that all is well
	w.awaitPromotions()
	listed := slices.ContainsFunc(w.inUse(), func(c chunk.Copyset) bool { return len(c.Members) > c.ReplicaCount() }) // a lost member, for the operator to remove
	for _, f := range w.examine() {
		narrow := strings.Contains(f.What, "replicas on one machine") // the operator adds machines below
		if f.Severity != doctor.Note && !narrow && !listed && !slices.ContainsFunc(f.Actions, func(a doctor.Action) bool { return a.If == doctor.Replaced }) {
			w.fail(quiet, "all is well, and doctor finds a %s: %s", f.Severity, f.What)
		}
	}
	w.still = true
	o := operator{w: w, done: make(map[string][]time.Duration)}
	for began := w.now; ; w.run(w.now+rounds, nil) {
		acted := w.tally.Advised
		wrong := o.visit()
		if len(wrong) == 0 && w.tally.Advised == acted {
			break
		}
		if w.now-began > helped && len(wrong) > 0 {
			w.fail(helpful, "after %v it is still found: %s", helped, wrong[0].What)
		}
	}
}
