package fleet_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/awake"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

// A leader is what package coordinator does around a fleet.Fleet.
type leader struct {
	w         *world
	fleet     *fleet.Fleet
	epoch     time.Time // when the world began, by its clock
	learned   int       // news that the fleet knows
	decidedOn int       // news as of its last decision
	calls     map[*fleet.Session]*chunkserver
	early     map[*fleet.Session][]func() // requests that wait until the chunkserver has the reply to its registration
	busy      bool                        // a pass is in flight
	rung      bool                        // there is to be another one
	frozen    time.Duration
	dozed     nap
	beats     int
	owed      map[*fleet.Session][]chunk.Copyset // their last requests, which they have not confirmed
	full      map[member]time.Duration           // when it last heard that their disks stay full
	lacking   int                                // copysets without all their copies, as it was told last
	olderCopy chunk.Incarnation                  // the last process that registered without a recorded position
	puzzle    string                             // why copysets have no members, as it was told last
}

// A member is a chunkserver in a copyset.
type member struct {
	of chunk.CopysetID
	id chunk.ChunkserverID
}

// elect has a new leader begin, who knows nothing.
func (w *world) elect() {
	l := &leader{
		w: w, learned: -1, calls: make(map[*fleet.Session]*chunkserver), full: make(map[member]time.Duration),
		early: make(map[*fleet.Session][]func()), owed: make(map[*fleet.Session][]chunk.Copyset),
		fleet: fleet.New(fleet.Config{Copies: w.replicas, KeepSlowDisks: w.keepSlow, Copysets: w.copysets, ReplicasPerDisk: count(w.pooled), Patience: 2 * time.Second, ReplaceAfter: w.replaceAfter, Gather: time.Second}),
	}
	l.epoch = epoch.Add(time.Duration(w.rng.IntN(3)-1) * w.between(0, 1e5*time.Hour))
	w.leader = l
	w.tally.Leaders++
	w.logf("a leader begins")
	w.disturb()
	l.every(500*time.Millisecond, func() {
		l.fleet.Stir(l.time())
		l.probe()
		l.beats++
		if l.beats%2 == 0 { // what happens rings
			l.pass()
			l.tick()
			l.record()
			l.work()
		}
		if w.pooled && l.beats%10 == 0 {
			l.grow()
		}
	})
}

// time is what the leader's clock shows. That it may be set within a term makes no difference:
// the readings of one process tell for how long that has run.
func (l *leader) time() time.Time {
	if l.dozed.to != 0 {
		l.wake()
	}
	return l.epoch.Add(l.w.now)
}

// later has the leader do something, if it still leads, once it is not paused.
func (l *leader) later(d time.Duration, do func()) {
	l.w.after(d, func() {
		switch {
		case l.w.leader != l:
		case l.frozen > l.w.now:
			l.later(l.frozen-l.w.now, do)
		default:
			do()
		}
	})
}

// every has the leader do something again and again.
func (l *leader) every(d time.Duration, do func()) {
	var again func()
	again = func() {
		switch {
		case l.w.leader != l:
			return
		case l.frozen > l.w.now:
			l.w.after(l.frozen-l.w.now, again)
			return
		}
		do()
		l.w.chore(d, again)
	}
	l.w.chore(d, again)
}

// doze has the leader run on for a while in which it hears the same from every chunkserver.
func (l *leader) doze(d time.Duration) {
	w := l.w
	if l.dozed.to == 0 {
		l.dozed.from = w.now
	}
	l.dozed.to = w.now + d
	for _, cs := range w.chunkservers {
		if cs.session != nil && cs.leader == l && w.now-cs.heard < time.Second {
			cs.heard = w.now + d
			l.dozed.hear(cs.index, cs.session, cs.heard)
		}
		if cs.guest != nil {
			cs = cs.guest
		}
		if cs.refused != nil && cs.up && w.talks(cs.index, theLeader) {
			l.fleet.Refuse(l.epoch.Add(w.now+d), *cs.refused)
		}
	}
}

// A nap is a series of lulls that the fleet has yet to hear of. Each request of a client ends a
// lull, and the fleet is not involved in that.
type nap struct {
	from, to time.Duration // to is 0 if there is none
	heard    []contact     // by the index of the chunkserver
}

type contact struct {
	session *fleet.Session
	at      time.Duration
}

func (n *nap) hear(index int, s *fleet.Session, at time.Duration) {
	for len(n.heard) <= index {
		n.heard = append(n.heard, contact{})
	}
	n.heard[index] = contact{s, at}
}

// wake passes the last nap on to the fleet.
func (l *leader) wake() {
	n := &l.dozed
	for at := n.from; at < n.to; at += 4 * awake.Beat { // more would look as if it was paused
		l.fleet.Stir(l.epoch.Add(at))
	}
	l.fleet.Stir(l.epoch.Add(n.to))
	for _, c := range n.heard {
		if c.session != nil {
			l.fleet.Hear(l.epoch.Add(c.at), c.session)
		}
	}
	n.to, n.heard = 0, n.heard[:0]
}

// ring has the leader see soon to what has happened. What comes within the time of a pass is seen
// to together.
func (l *leader) ring() {
	if !l.rung {
		l.rung = true
		l.later(5*time.Millisecond, l.pass)
	}
}

func (l *leader) learn() {
	if l.w.news != l.learned {
		l.learned = l.w.news
		if l.fleet.Learn(l.time(), l.w.state.State()) {
			l.w.learn(l.fleet.Copysets(), l.fleet.Addresses())
		}
	}
}

// pass is the coordinator's reconciler.reconcile.
func (l *leader) pass() {
	if l.busy {
		return
	}
	l.rung = false
	for _, where := range l.fleet.Locate() {
		l.w.apply(where) // refused while metadata servers are old
	}
	l.learn()
	for _, registration := range l.fleet.Reregister() {
		l.w.logf("the chunkserver at %s is registered again", registration.Address)
		l.w.tally.Reregistered++
		l.w.must(registration)
		l.w.stir() // its peers are to learn the address
	}
	l.learn()
	now := l.time()
	if len(l.fleet.Copysets()) == 0 {
		if pool, err := l.fleet.NewPool(now); err == nil {
			l.w.must(pool)
			l.learn()
			l.tell()
		}
		return
	}
	for _, command := range l.fleet.Confirm() {
		l.w.must(command)
		l.learn()
	}
	if len(l.fleet.Orphans()) > 0 {
		l.adopt()
		if l.busy {
			return
		}
	}
	l.decide()
}

// decide is the rest of a pass, for the copysets that have members.
func (l *leader) decide() {
	l.tell()
	if lacking := l.fleet.Lacking(); lacking != l.lacking {
		l.lacking = lacking
		l.w.logf("%d copysets lack copies", lacking)
	}
	next, _ := l.fleet.Decide(l.time())
	for _, v := range l.fleet.Vetoes(l.time()) {
		l.w.fail(guarded, "in copyset %d, %s: %s", v.Copyset, v.Rule, shown(l.fleet.Copysets()[v.Copyset]))
	}
	if len(next) == 0 {
		return
	}
	l.decidedOn = l.learned
	l.checkTurns(next)
	l.checkRests(next)
	l.checkEvictions(next)
	for _, config := range next {
		l.checkSpread(l.fleet.Copysets()[config.ID], config)
		l.checkPatient(l.fleet.Copysets()[config.ID], config)
		l.checkKeepsResyncs(l.fleet.Copysets()[config.ID], config)
		l.checkStaysCurrent(l.fleet.Copysets()[config.ID], config)
		l.checkLastCopies(l.fleet.Copysets()[config.ID], config)
		l.checkLostJournals(l.fleet.Copysets()[config.ID], config)
		l.checkKeepsMargin(l.fleet.Copysets()[config.ID], config)
	}
	l.busy = true
	l.later(l.w.between(time.Millisecond, 30*time.Millisecond), func() {
		l.busy = false
		l.commit(next)
		l.learn()
		l.tell()
		if l.rung {
			l.pass()
		}
	})
}

// checkTurns checks that no slow chunkserver becomes a primary without need.
func (l *leader) checkTurns(next []chunk.Copyset) {
	for _, config := range next {
		before := l.fleet.Copysets()[config.ID]
		if config.Primary != before.Primary && l.heardIsolated(before.Primary) {
			l.w.tally.Yielded++
			continue
		}
		if !l.w.lagged[config.Primary] || config.Primary == before.Primary || l.w.demoted(before.Primary) || !slices.Equal(before.Members, config.Members) {
			continue
		}
		if seen := l.fleet.Presences(l.time()); seen[config.Primary].Slow && len(seen[before.Primary].Unreachable) == 0 {
			l.w.fail(spared, "copyset %d is to be %s after %s", config.ID, shown(config), shown(before))
		}
	}
}

// checkRests checks that a recently full chunkserver is not resynced without need.
func (l *leader) checkRests(next []chunk.Copyset) {
	for _, config := range next {
		before := l.fleet.Copysets()[config.ID]
		for _, m := range config.Members {
			at, full := l.full[member{config.ID, m.Chunkserver}]
			if was := before.Member(m.Chunkserver); full && l.w.now-at < 3*time.Second && was != nil && was.State == chunk.Out && m.State == chunk.Syncing &&
				l.hasTwo(before) && l.hasTwo(config) {
				l.w.fail(rested, "copyset %d is to be %s after %s", config.ID, shown(config), shown(before))
			}
		}
	}
}

// checkPatient checks that no member is added beside two in-sync ones while the third is expected back.
func (l *leader) checkPatient(before, next chunk.Copyset) {
	if len(before.Members) < 3 || l.w.replicasOf(before) < 3 || len(next.Members) <= len(before.Members) || len(fleet.InSync(before)) != fsm.MinInSync || len(fleet.InSync(next)) != fsm.MinInSync {
		return
	}
	seen := l.fleet.Presences(l.time())
	for _, m := range before.Members {
		if p := seen[m.Chunkserver]; m.State == chunk.Out && p.Session == nil && p.Replaced > 0 && !p.Draining && !l.w.pooled {
			l.w.fail(patient, "copyset %d is to be %s after %s", next.ID, shown(next), shown(before))
		}
	}
}

// hasTwo reports whether the leader sees two members in sync that are there, and reach all others.
func (l *leader) hasTwo(config chunk.Copyset) bool {
	seen, there := l.fleet.Presences(l.time()), 0
	for _, m := range fleet.InSync(config) {
		there += count(seen[m.Chunkserver].Present && len(seen[m.Chunkserver].Unreachable) == 0 && !l.w.forgot(m.Chunkserver) && !l.w.lagged[m.Chunkserver])
	}
	return there >= fsm.MinInSync
}

// A change is one new configuration of a copyset, and how much it counts toward mostSteady.
type change struct {
	at     time.Duration
	weight float64
}

// checkSteady records a change of a configuration, and limits the rate of such changes. While writes are blocked, the
// leader retries each member that is not in sync at a fixed interval. The limit then applies to each of those members.
func (w *world) checkSteady(id chunk.CopysetID, before chunk.Copyset) {
	weight, inSync := 1.0, len(fleet.InSync(before))
	if isBlocked := inSync < before.WriteMinimum(); isBlocked {
		weight /= float64(max(1, len(before.Members)-inSync))
	}

	recent := slices.DeleteFunc(w.changes[id], func(c change) bool { return w.now-c.at >= steady })
	recent = append(recent, change{w.now, weight})
	w.changes[id] = recent

	lately := 0.0
	for _, c := range recent {
		lately += c.weight
	}
	w.tally.Busiest = max(w.tally.Busiest, int(lately))
	if lately > mostSteady {
		w.fail(calm, "copyset %d got %d configurations in %v", id, len(recent), steady)
	}
}

// commit has the state take new configurations.
func (l *leader) commit(next []chunk.Copyset) {
	w := l.w
	w.stir()
	present := w.configs()
	if w.story != nil || w.tally.Epochs%8 == 0 { // it takes long
		w.logf("%s", l.fleet.Why(next))
	}
	for _, config := range next {
		before := present[config.ID]
		if w.story != nil {
			w.logf("copyset %d: %s after %s", config.ID, shown(config), shown(before))
		}
		w.tally.Epochs++
		if w.news == l.learned && l.decidedOn == w.news {
			w.checkPlacement(before, config)
			if w.site != nil {
				w.site.checkConfiguration(before, config)
			}
		}
		w.checkCurrent(before, config)
		l.endIfUndetectable(config)
		w.decided[config.ID] = append(w.decided[config.ID], w.now)
		if n := len(w.decided[config.ID]); n > most && w.now-w.decided[config.ID][n-most] < 10*time.Second {
			w.fail(calm, "copyset %d got %d configurations in %v", config.ID, most, w.now-w.decided[config.ID][n-most])
		}
		w.checkSteady(config.ID, before)
		for _, m := range config.Members {
			old := before.Member(m.Chunkserver)
			switch {
			case old == nil:
				w.tally.Replaced++
			case old.State == chunk.Syncing && m.State == chunk.InSync:
				w.tally.Joined++
				w.checkJoined(config, m)
			}
		}
	}
	current := w.news == l.learned && l.decidedOn >= 0
	command := l.fleet.Reconfigure(next)
	command.Time = uint64(w.time().UnixMicro())
	if _, err := w.apply(command); err != nil {
		if current {
			w.fail(accepted, "the state refuses %+v: %v", next, err)
		}
		w.logf("that is refused, as the state has changed since: %v", err)
		l.ring()
	}
}

// checkJoined makes sure that a member that was resynced has what the primary has, if
// their histories end alike just now.
func (w *world) checkJoined(config chunk.Copyset, m chunk.Member) {
	primary, cs := w.byID(config.Primary), w.byID(m.Chunkserver)
	if primary == nil || cs == nil || primary == w.doubtful || cs == w.doubtful {
		return
	}
	same := func(a, b layer) bool {
		return a.LayerID == b.LayerID && slices.EqualFunc(a.blocks[:], b.blocks[:], func(a, b block) bool { return a.id == b.id })
	}
	if a, b := primary.disks[config.ID], cs.disks[config.ID]; a.last == b.last && !slices.EqualFunc(a.layers, b.layers, same) {
		w.fail(equal, "copyset %d is %v at chunkserver %d, and %v at chunkserver %d", config.ID, a.layers, primary.id, b.layers, cs.id)
	}
}

// shown prints a configuration: the primary is marked, who is syncing has an s, who is
// out is in brackets, and a current member has a c.
type shown chunk.Copyset

func (config shown) String() string {
	var members []string
	for _, m := range config.Members {
		text := fmt.Sprint(m.Chunkserver)
		switch {
		case m.Chunkserver == config.Primary:
			text += "*"
		case m.State == chunk.Syncing:
			text += "s"
		case m.State == chunk.Out:
			text = "(" + text + ")"
		}
		if m.Current {
			text += "c"
		}
		members = append(members, text)
	}
	return fmt.Sprintf("%d: %s", config.Epoch, strings.Join(members, " "))
}

// tell tells chunkservers what they have not confirmed. What a leader has said may arrive
// when there is another one.
func (l *leader) tell() {
	w := l.w
	tell := l.fleet.Tell()
	for s, configs := range l.owed {
		member := func(c chunk.Copyset) bool { return l.fleet.Copysets()[c.ID].Member(s.Chunkserver.ID) != nil } // others wait for the primary
		if _, again := tell[s]; !again && l.fleet.Sessions()[s.Chunkserver.ID] == s && (len(configs) == 0 || slices.ContainsFunc(configs, member)) {
			w.fail(repeated, "chunkserver %d is not told again", s.Chunkserver.ID)
		}
	}
	clear(l.owed)
	sessions := slices.AppendSeq(make([]*fleet.Session, 0, maxChunkservers), maps.Keys(tell))
	slices.SortFunc(sessions, func(a, b *fleet.Session) int { // in a reproducible order
		return cmp.Or(l.index(a)-l.index(b), cmp.Compare(a.Chunkserver.ID, b.Chunkserver.ID))
	})
	for _, s := range sessions {
		if l.index(s) >= 0 {
			l.configure(l.calls[s], s, tell[s])
		}
	}
}

// index returns the position of a session's chunkserver, or -1 for a duplicate.
func (l *leader) index(s *fleet.Session) int { return slices.Index(l.w.chunkservers, l.calls[s]) }

func (l *leader) configure(cs *chunkserver, s *fleet.Session, what wire.Configure) {
	l.w.checkUnknown(cs, what.Copysets)
	done := false
	answer := func(confirmed bool) {
		if !done {
			done = true
			l.fleet.Told(s, what, confirmed)
			if confirmed {
				l.ring()
			} else if l.owed[s] = what.Copysets; cs.session == s && l.w.sound(cs) {
				l.w.stir() // no lull is to put off the pass that tells it again
			}
		}
	}
	l.later(5*time.Second, func() { answer(false) })
	l.w.count++
	nth := l.w.count
	l.ask(s, func(reply func(func())) {
		cs.configure(what, nth)
		reply(func() { answer(true) })
	})
}

// probe finds out which processes are gone.
func (l *leader) probe() {
	lost := l.fleet.Lost()
	if len(lost) == 0 {
		return
	}
	for _, cs := range l.w.chunkservers {
		if _, ok := lost[cs.id]; ok && !cs.up && !cs.dark && l.w.talks(cs.index, theLeader) {
			id := cs.id
			l.later(l.w.between(0, time.Second), func() {
				if l.fleet.Lose(id) {
					l.ring()
				}
			})
		}
	}
}

func (l *leader) tick() {
	if next, due := l.fleet.Tick(l.time()); due {
		if time.Duration(next.Clock)*time.Microsecond > l.w.now+time.Second {
			l.w.fail(timed, "the state's clock is to show %d s", next.Clock/1e6)
		}
		l.later(time.Millisecond, func() { l.w.must(next); l.learn() })
	}
}

// register takes in a chunkserver, unless that is a stranger.
func (l *leader) register(cs *chunkserver, s *fleet.Session) (reply wire.Registered, refused *fleet.Stranger) {
	l.fleet.Hear(l.time(), s)
	said := cs.introduce()
	registration, stranger := l.fleet.Admit(l.w.state.State(), cs.cluster, cs.store, said)
	l.learn()
	if stranger == nil {
		stranger = l.fleet.OlderCopy(l.time(), said)
	}
	if stranger != nil {
		if stranger.Newer {
			l.w.fail(truthful, "the chunkserver at %s is said to be newer than the metadata", cs.address)
		}
		l.fleet.Refuse(l.time(), *stranger)
		return reply, stranger
	}
	if cs.cluster != "" && cs.cluster != l.w.cluster {
		l.w.fail(ours, "a chunkserver at %s is taken in, whose disk is of cluster %s", cs.address, cs.cluster)
	}
	if _, err := l.fleet.Duplicate(l.time(), said); err != nil {
		l.w.logf("the chunkserver at %s is rejected: %v", cs.address, err)
		return reply, nil
	}
	value, err := l.w.apply(registration)
	if err != nil {
		l.w.fail(accepted, "chunkserver %d is refused: %v", cs.id, err)
	}
	for _, o := range l.w.chunkservers {
		if o != cs && o.id == value.(fsm.Chunkserver).ID {
			o.id = 0 // its number was forgotten by what was restored, and is another one's now
		}
	}
	delete(l.w.replaced, uint64(value.(fsm.Chunkserver).ID))
	if cs == l.w.doubtful && cs.lacksRecorded() {
		l.olderCopy = cs.run
	}
	if l.fleet.Register(l.time(), s, value.(fsm.Chunkserver), said) {
		reply.LostWrites, reply.Copysets = l.fleet.Recovery(l.w.state.State(), s)
		l.w.stir()
		l.ring()
	}
	return reply, nil
}

func (l *leader) hearLater(d time.Duration, s *fleet.Session, sign wire.Heartbeat) {
	l.later(d, func() { l.hear(l.calls[s], s, &sign) })
}

func (l *leader) hear(cs *chunkserver, s *fleet.Session, sign *wire.Heartbeat) {
	cs.heard = l.w.now
	l.fleet.Hear(l.time(), s)
	l.w.ranShort = l.w.ranShort || sign.Full || sign.Free < sign.Margin || len(sign.Crowded)+len(sign.NeedMargin) > 0
	if sign.Full && s.Sign.Full {
		for _, config := range l.fleet.Copysets() {
			if config.Member(s.Chunkserver.ID) != nil {
				l.full[member{config.ID, s.Chunkserver.ID}] = l.w.now
			}
		}
	}
	if sign.Disk.Pending && sign.Disk == s.Sign.Disk { // it may count as stalled
		l.w.lagged[s.Chunkserver.ID] = true
	}
	if l.fleet.Heartbeat(s, *sign) {
		l.w.stir()
		l.ring()
	}
	for _, r := range sign.Reports {
		l.w.tally.Suspected += len(r.Suspects)
		for _, id := range r.Lagging {
			l.w.lagged[id] = true
		}
		if len(r.Suspects) > 0 && !slices.Equal(r.Suspects, l.w.suspected) {
			l.w.suspected = r.Suspects
			l.w.logf("chunkserver %d tells that copies of copyset %d contradict themselves: %v", s.Chunkserver.ID, r.Copyset, r.Suspects)
		}
	}
}
