package fleet_test

import (
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster/internal/nodes"
	"github.com/localsnap/localsnap/fsm"
)

// A site groups the chunkservers of a world into nodes, and models what the coordinator and the nodes do
// around package nodes. Its metadata servers need a quorum.
type site struct {
	w        *world
	machines []*machine

	leader  *leader  // that tracker belongs to
	leading *machine // where that runs
	next    *machine // the target of a transfer
	tracker nodes.Tracker
	turn    bool // steps are in flight

	down map[*chunkserver]time.Duration // when each was last stopped
}

type machine struct {
	name    string
	number  int
	up      bool
	changed time.Duration // when it last started or stopped
	lost    bool          // it will not return
	broken  bool          // it does not return from a restart
	server  bool          // it has a voting metadata server
	process int
	drives  map[int]*chunkserver // by number
	highest int
}

// never is later than any schedule ends.
const never = 1e4 * time.Hour

// newSite begins a cluster of machines with some drives each. Up to servers of them have a server.
func (w *world) newSite(machines, drives, servers int) *site {
	w.shape, w.sparse, w.tight = [2]int{machines, drives}, true, false // a sparse world has the newest format
	w.begin()
	s := &site{w: w, down: make(map[*chunkserver]time.Duration)}
	for i := range machines {
		s.machines = append(s.machines, &machine{name: fmt.Sprint("m", i), number: i, up: true, server: i < servers, drives: make(map[int]*chunkserver)})
	}
	for i, cs := range w.chunkservers {
		s.machines[i%machines].plug(cs)
	}
	w.site = s
	var again func()
	again = func() {
		s.beat()
		w.chore(500*time.Millisecond, again)
	}
	again()
	w.run(w.now+resumed, nil)
	return s
}

func (m *machine) plug(cs *chunkserver) {
	m.highest++
	m.drives[m.highest] = cs
}

// each calls do for the drives of a machine, in the order of their numbers.
func (m *machine) each(do func(number int, cs *chunkserver)) {
	for number := 1; number <= m.highest; number++ {
		if cs := m.drives[number]; cs != nil {
			do(number, cs)
		}
	}
}

func (s *site) addDrive(m *machine) {
	cs := s.w.newChunkserver(m.number)
	m.plug(cs)
	s.w.logf("%s gets drive %d", m.name, m.highest)
	if m.up {
		cs.start()
	}
}

// addMachine adds a machine with one drive.
func (s *site) addMachine(number int, server bool) *machine {
	m := &machine{name: fmt.Sprint("m", number), number: number, up: true, changed: s.w.now, server: server, drives: make(map[int]*chunkserver)}
	s.machines = append(s.machines, m)
	s.addDrive(m)
	return m
}

func (s *site) machineOf(id chunk.ChunkserverID) *machine {
	cs := s.w.byID(id)
	for _, m := range s.machines {
		for _, other := range m.drives {
			if other == cs {
				return m
			}
		}
	}
	return nil
}

func (s *site) kill(cs *chunkserver) {
	if cs.up {
		s.down[cs] = s.w.now
	}
	cs.die()
}

func (s *site) stop(m *machine) {
	if !m.up {
		return
	}
	s.w.logf("%s stops", m.name)
	m.up, m.changed = false, s.w.now
	m.each(func(_ int, cs *chunkserver) { s.kill(cs) })
	s.w.disturb()
	if m == s.leading || !s.quorum() {
		s.w.depose(never)
	}
}

func (s *site) start(m *machine) {
	if m.up || m.lost {
		return
	}
	s.w.logf("%s starts", m.name)
	m.up, m.changed = true, s.w.now
	m.process++
	m.each(func(_ int, cs *chunkserver) { cs.start() })
	s.w.disturb()
}

// lose stops a machine permanently.
func (s *site) lose(m *machine) {
	s.stop(m)
	m.lost = true
	m.each(func(_ int, cs *chunkserver) { cs.leaving, cs.left = true, true })
}

// voters returns the number of metadata servers, and those that are running.
func (s *site) voters() (n int, running []*machine) {
	for _, m := range s.machines {
		n += count(m.server)
		if m.server && m.up {
			running = append(running, m)
		}
	}
	return n, running
}

func (s *site) quorum() bool {
	n, running := s.voters()
	return len(running) > n/2
}

// beat elects a leader if that is possible, and has it continue the jobs.
func (s *site) beat() {
	w := s.w
	if w.leader == nil && s.quorum() {
		w.elect()
		return
	}
	if v := s.view(); v != nil && !s.turn {
		s.execute(v.Steps())
	}
}

// view delivers the nodes' reports, and returns the leader's view, or nil if no leader is running.
func (s *site) view() *nodes.View {
	w, l := s.w, s.w.leader
	if l == nil || l.frozen > w.now || !s.quorum() {
		return nil
	}
	if l != s.leader {
		_, running := s.voters()
		s.leader, s.leading, s.tracker, s.turn = l, running[w.rng.IntN(len(running))], nodes.Tracker{}, false
		if slices.Contains(running, s.next) {
			s.leading, s.next = s.next, nil
		}
		w.logf("%s leads", s.leading.name)
	}
	l.fleet.Stir(l.time())
	l.learn()
	for _, m := range s.machines {
		if m.up && w.leader == l {
			s.report(m)
		}
	}
	if w.leader != l {
		return nil
	}
	return s.look()
}

func (s *site) look() *nodes.View {
	s.tracker.Servers = nil
	for _, m := range s.machines {
		if m.server {
			s.tracker.Servers = append(s.tracker.Servers, nodes.Server{ID: m.name, Host: m.name, Voter: true, Leader: m == s.leading, Healthy: m.up})
		}
	}
	return s.tracker.View(s.leader.time(), s.w.state.State(), s.leader.fleet, nil)
}

// report is one exchange between a node and the leader.
func (s *site) report(m *machine) {
	w, l := s.w, s.leader
	r := inventory.Report{Name: m.name, Host: m.name, Address: m.name + ":5555", Server: m.name, Process: fmt.Sprint(m.process), Manager: "systemd"}
	m.each(func(number int, cs *chunkserver) {
		d := inventory.Drive{Number: number, Store: cs.store.String(), Address: cs.address, State: inventory.Serving}
		if !cs.up {
			d.State = inventory.Failed
		}
		r.Drives = append(r.Drives, d)
	})
	record, err := s.tracker.Check(l.time(), w.state.State(), l.fleet, inventory.Sender{}, r)
	if err != nil {
		w.fail(accepted, "the report of %s is rejected: %v", m.name, err)
	}
	if record != nil {
		w.must(record)
	}
	s.tracker.Receive(l.time(), r)
	if !nodes.Ordered(w.state.State(), m.name) {
		return
	}
	orders := s.look().Orders(m.name)
	for _, number := range orders.Forget {
		cs := m.drives[number]
		w.logf("%s forgets drive %d", m.name, number)
		s.checkForget(cs)
		s.kill(cs)
		cs.leaving, cs.left = true, true
		delete(m.drives, number)
	}
	if orders.Restart == r.Process {
		s.checkRestart(m)
		s.stop(m)
		if !m.broken {
			w.after(w.between(100*time.Millisecond, 20*time.Second), func() { s.start(m) })
		}
	}
}

// execute has the leader take steps, one commit after the other. It may be deposed in between.
func (s *site) execute(steps []nodes.Step) {
	s.turn = len(steps) > 0
	if !s.turn {
		return
	}
	s.w.stir()
	s.leader.later(s.w.between(time.Millisecond, 30*time.Millisecond), func() {
		if !s.take(steps[0]) {
			steps = steps[:1]
		}
		s.execute(steps[1:])
	})
}

func (s *site) take(step nodes.Step) (ok bool) {
	w := s.w
	w.logf("the leader takes the step %T%+v", step.Command, step)
	w.stir()
	server := func(id string) *machine {
		return s.machines[slices.IndexFunc(s.machines, func(m *machine) bool { return m.name == id && m.server })]
	}
	switch {
	case step.Transfer != "":
		s.next = server(step.Transfer)
		w.depose(never)
	case step.RemoveServer != "":
		m := server(step.RemoveServer)
		if step.Dead == m.up { // package cluster refuses
			return false
		}
		s.checkServerRemoval(m)
		m.server = false
		if m == s.leading || !s.quorum() {
			w.depose(never)
		}
	default:
		if r, restarts := step.Command.(fsm.Restart); restarts {
			s.checkProgress(r)
		}
		if _, err := w.apply(step.Command); err != nil {
			w.logf("that is refused: %v", err)
			return false
		}
		if c, removed := step.Command.(fsm.RemoveChunkserver); removed && w.byID(c.Chunkserver) != nil {
			w.byID(c.Chunkserver).id = 0
		}
		s.leader.ring()
	}
	return true
}

// ask sends a job to the leader, and waits for the reply. It reports whether the job was recorded, or
// may have been.
func (s *site) ask(job inventory.Job) (recorded bool, refusal error) {
	w := s.w
	w.run(w.now+time.Second, func() bool { return !s.turn })
	v := s.view()
	if v == nil || s.turn {
		return false, nil
	}
	steps, err := v.Start(job)
	w.logf("an operator requests %+v: %v", job, err)
	if err != nil {
		return false, err
	}
	if len(steps) > 0 {
		s.checkAccepted(job)
	}
	l := s.leader
	s.execute(steps)
	w.run(w.now+time.Second, func() bool { return !s.turn || w.leader != l })
	return !s.turn, nil
}

// replace has a successor of the same name join in the place of a lost machine.
func (s *site) replace(m *machine) bool {
	w, served := s.w, m.server
	job := inventory.Job{Kind: inventory.Replace, Name: m.name, Successor: fsm.MachineRoles()}
	recorded, _ := s.ask(job)
	if record, _ := w.state.State().NodeRecord(m.name); !recorded || record.Retirement == nil {
		return false
	}
	token := fsm.CreateJoinToken{Profile: fsm.Profile{Name: m.name, Roles: job.Successor, Addresses: []string{m.name}}, Expires: 2, Replace: true}
	w.must(token)
	w.must(fsm.EnrollMachine{Key: m.name, Time: 1, Expires: 2})
	s.machines = slices.DeleteFunc(s.machines, func(other *machine) bool { return other == m })
	s.addMachine(m.number, served)
	return true
}

// status returns the leader's list of nodes, which is empty without a leader.
func (s *site) status() inventory.Status {
	if v := s.view(); v != nil {
		return v.Status()
	}
	return inventory.Status{}
}

// idle reports whether a leader is running and has no job left.
func (s *site) idle() bool {
	v := s.view()
	return v != nil && !v.Busy()
}

// await lets time pass until a condition holds, and reports whether it did within a limit.
func (s *site) await(limit time.Duration, so func() bool) bool {
	for end := s.w.now + limit; !so(); s.w.run(s.w.now+min(limit/20, lull), nil) {
		if s.w.now > end {
			return false
		}
	}
	return true
}
