package fleet_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/cluster/internal/nodes"
	"github.com/localsnap/localsnap/fsm"
)

const (
	available    promise = "no job stops a node that the quorum or the write minimum needs, unless an operator accepts a pause"
	undiminished promise = "no job leaves fewer replicas, machines or servers, unless an operator accepts that"
	alive        promise = "no running machine is retired as dead"
	orderly      promise = "a rolling restart waits for each resync, restarts the leader last, and stops at a node that does not return"
	postponed    promise = "a node in maintenance has no primaries, and its replicas are rebuilt only for writes or when the time is up"
	finished     promise = "every job ends, under any number of leaders"
)

// unnoticed is for how long a leader may take a stopped process for running.
const unnoticed = 3 * time.Second

// TestJobs runs removals, retirements, maintenance and rolling restarts, while machines, drives and
// leaders fail. It takes the flags of TestCluster, and plays a tenth as many schedules.
func TestJobs(t *testing.T) {
	t.Parallel()
	state, accepted := fsm.NewTrial(), make(map[inventory.Kind]int)
	n := (scheduleCount() + 9) / 10
	for seed := *firstSchedule; seed < *firstSchedule+n; seed++ {
		playJobs(t, state, seed, func(w *world) { w.randomJobs(accepted) })
	}
	t.Logf("%d schedules; accepted jobs by kind: %v", n, accepted)
	for _, kind := range []inventory.Kind{inventory.Remove, inventory.Retire, inventory.Replace, inventory.Maintain, inventory.Restart} {
		if n >= 100 && accepted[kind] < int(n)/20 {
			t.Errorf("only %d jobs of kind %d were accepted", accepted[kind], kind)
		}
	}
}

// playJobs plays one schedule, and tells its story if it fails.
func playJobs(t *testing.T, state *fsm.Trial, seed uint64, happen func(*world)) {
	t.Helper()
	if _, err := (schedule{seed: seed}).inWorld(state, nil, happen); err != nil {
		story := new(strings.Builder)
		schedule{seed: seed}.inWorld(state, story, happen)
		t.Fatalf("schedule %d: %v\nits story:\n%s", seed, err, story)
	}
}

func (w *world) randomJobs(accepted map[inventory.Kind]int) {
	w.replicas = []int{2, 3, 3, 3}[w.rng.IntN(4)]
	machines := 3 + w.rng.IntN(3)
	s := w.newSite(machines, 1+w.rng.IntN(2), 3+w.rng.IntN(machines-2))
	for range 4 + w.rng.IntN(8) {
		m := s.machines[w.rng.IntN(len(s.machines))]
		if w.rng.IntN(5) < 3 {
			s.someJob(m, accepted)
		} else {
			s.someFault(m)
		}
		w.run(w.now+w.between(0, []time.Duration{time.Second, 20 * time.Second, w.replaceAfter * 2}[w.rng.IntN(3)]), nil)
	}
	w.run(w.now+2*w.replaceAfter, nil) // all faults have ended
	s.finish(accepted)
}

func (s *site) someJob(m *machine, accepted map[inventory.Kind]int) {
	w := s.w
	job := inventory.Job{Name: m.name, AllowDegraded: w.rng.IntN(4) == 0, AllowPause: w.rng.IntN(8) == 0, Cancel: w.rng.IntN(10) == 0}
	switch w.rng.IntN(4) {
	case 0:
		job.Kind, job.Name = inventory.Remove, fmt.Sprintf("%s:%d", m.name, 1+w.rng.IntN(m.highest))
		if w.rng.IntN(2) == 0 && m.up && !s.retiring(m) {
			s.addDrive(m)
			w.run(w.now+2*time.Second, nil)
		}
	case 1:
		job.Kind, job.Dead = inventory.Retire, m.lost || w.rng.IntN(3) == 0
	case 2:
		job.Kind, job.Duration = inventory.Maintain, w.between(time.Minute, 4*w.replaceAfter)
	case 3:
		job.Kind = inventory.Restart
	}
	recorded, _ := s.ask(job)
	if !recorded || job.Cancel {
		return
	}
	accepted[job.Kind]++
	if job.Kind == inventory.Maintain {
		w.after(w.between(0, resumed), func() { s.stop(m) })
		w.after(resumed+w.between(0, 2*w.replaceAfter-resumed), func() { s.start(m) })
	}
}

func (s *site) someFault(m *machine) {
	w := s.w
	long := w.between(time.Second, 2*w.replaceAfter)
	switch w.rng.IntN(6) {
	case 0, 1:
		w.depose(never)
		w.disturb()
	case 2:
		s.stop(m)
		w.after(long, func() { s.start(m) })
	case 3:
		if cs := m.drives[1+w.rng.IntN(m.highest)]; cs != nil {
			w.logf("chunkserver %d dies", cs.id)
			s.kill(cs)
			w.after(long, func() {
				if m.up {
					cs.start()
				}
			})
		}
	case 4, 5:
		voters, _ := s.voters()
		if w.good() && voters >= 3 && s.spread() && s.idle() && !slices.ContainsFunc(s.machines, func(m *machine) bool { return m.lost }) {
			s.lose(m)
		}
	}
}

// spread reports whether every copyset is on several machines.
func (s *site) spread() bool {
	return !slices.ContainsFunc(s.w.inUse(), func(config chunk.Copyset) bool { return s.hosts(config, 0) < 2 })
}

// finish does what the refusals and the lists ask of an operator, and waits for all jobs.
func (s *site) finish(accepted map[inventory.Kind]int) {
	w := s.w
	w.logf("the operator finishes")
	for _, m := range slices.Clone(s.machines) {
		s.start(m)
		m.each(func(_ int, cs *chunkserver) { cs.start() })
	}
	w.run(w.now+resumed, nil)
	for _, m := range slices.Clone(s.machines) {
		if m.lost && !s.retiring(m) {
			s.endMaintenance()
			if !s.await(complete, func() bool { return s.replace(m) }) {
				w.fail(finished, "%s cannot be replaced", m.name)
			}
			accepted[inventory.Replace]++
		}
	}
	staying, servers := 0, 0
	for _, m := range s.machines {
		stays := false
		m.each(func(_ int, cs *chunkserver) { stays = stays || s.record(cs.id).Removal == fsm.NoRemoval })
		staying, servers = staying+count(stays && !s.retiring(m)), servers+count(m.server && !s.retiring(m))
	}
	for i := range max(3-staying, 3-servers) {
		s.addMachine(100+i, true)
	}
	if !s.await(4*w.replaceAfter+complete, s.idle) {
		w.fail(finished, "jobs are left: %+v", s.status())
	}
	w.calm()
}

// endMaintenance ends each maintenance, since one can block the replacement of another machine.
func (s *site) endMaintenance() {
	for _, m := range s.machines {
		if record, _ := s.w.state.State().NodeRecord(m.name); record.Maintenance != 0 {
			s.ask(inventory.Job{Kind: inventory.Maintain, Name: m.name, Cancel: true})
		}
	}
}

func (s *site) retiring(m *machine) bool {
	record, _ := s.w.state.State().NodeRecord(m.name)
	return record.Retirement != nil
}

func (s *site) record(id chunk.ChunkserverID) fsm.Chunkserver {
	cs, _ := s.w.state.State().Chunkserver(id)
	return cs
}

// maintained reports whether a maintenance that ends at a time of the cluster clock has a while to go.
func (s *site) maintained(until uint64) bool {
	return until > s.leader.fleet.Clock(s.leader.time())+uint64(time.Second.Microseconds())
}

// dependable reports whether a machine is running, and in no maintenance.
func (s *site) dependable(m *machine) bool {
	record, _ := s.w.state.State().NodeRecord(m.name)
	return (m.up || s.w.now-m.changed < unnoticed) && !s.maintained(record.Maintenance)
}

// checkDispensable checks that the cluster stays available without a machine.
func (s *site) checkDispensable(m *machine) {
	w := s.w
	voters, _ := s.voters()
	running := 0
	for _, other := range s.machines {
		running += count(other != m && other.server && s.dependable(other))
	}
	if m.server && running <= voters/2 {
		w.fail(available, "without %s, %d of %d servers are dependable", m.name, running, voters)
	}
	for _, config := range w.inUse() {
		here, elsewhere := false, 0
		for _, member := range fleet.InSync(config) {
			cs, at := w.byID(member.Chunkserver), s.machineOf(member.Chunkserver)
			here = here || at == m
			elsewhere += count(at != nil && at != m && s.dependable(at) && (cs.up || w.now-s.down[cs] < unnoticed))
		}
		if here && elsewhere < config.WriteMinimum() {
			w.fail(available, "copyset %d needs %s: %s", config.ID, m.name, shown(config))
		}
	}
}

func (s *site) checkAccepted(job inventory.Job) {
	i := slices.IndexFunc(s.machines, func(m *machine) bool { return m.name == job.Name })
	switch {
	case i < 0 || job.Cancel || !s.machines[i].up:
	case job.Kind == inventory.Retire && job.Dead:
		s.w.fail(alive, "%s is running", job.Name)
	case job.Kind == inventory.Maintain && !job.AllowPause:
		s.checkDispensable(s.machines[i])
	}
}

func (s *site) checkRestart(m *machine) {
	if !s.w.state.State().Restart().AllowPause {
		s.checkDispensable(m)
	}
}

// checkProgress checks the next state of a rolling restart.
func (s *site) checkProgress(next fsm.Restart) {
	w, before := s.w, s.w.state.State().Restart()
	if next.Current == s.leading.name && before.Current == "" && len(next.Pending) > 1 && next.Failure == "" {
		w.fail(orderly, "the leader %s restarts before %v", next.Current, next.Pending)
	}
	i := slices.IndexFunc(s.machines, func(m *machine) bool { return m.name == before.Current })
	if len(next.Done) <= len(before.Done) || i < 0 || s.retiring(s.machines[i]) || w.now-w.disturbed < 50*time.Millisecond {
		return
	}
	if fmt.Sprint(s.machines[i].process) == before.Process {
		w.fail(orderly, "%s has not restarted", before.Current)
	}
	for _, config := range w.inUse() {
		for _, id := range before.Chunkservers {
			if m := config.Member(id); m != nil && m.State != chunk.InSync && w.now-w.decided[config.ID][len(w.decided[config.ID])-1] > 100*time.Millisecond {
				w.fail(orderly, "%s counts as restarted, but copyset %d is %s", before.Current, config.ID, shown(config))
			}
		}
	}
}

func (s *site) checkForget(cs *chunkserver) {
	for _, config := range s.w.inUse() {
		if m := config.Member(cs.id); m != nil && m.State == chunk.InSync {
			s.w.fail(undiminished, "chunkserver %d is stopped, but copyset %d is %s", cs.id, config.ID, shown(config))
		}
	}
}

func (s *site) checkServerRemoval(m *machine) {
	voters, running := 0, 0
	for _, other := range s.machines {
		voters += count(other != m && other.server)
		running += count(other != m && other.server && s.dependable(other))
	}
	if running <= voters/2 {
		s.w.fail(available, "without %s, %d of %d servers are dependable", m.name, running, voters)
	}
	record, _ := s.w.state.State().NodeRecord(m.name)
	if r := record.Retirement; voters < 3 && r != nil && r.Removal == fsm.SafeRemoval && !m.lost {
		s.w.fail(undiminished, "without %s, there are %d servers", m.name, voters)
	}
}

// hosts counts the machines of a copyset's members, without one of them.
func (s *site) hosts(config chunk.Copyset, except chunk.ChunkserverID) int {
	hosts := make(map[string]bool)
	for _, m := range config.Members {
		if m.Chunkserver != except {
			hosts[s.record(m.Chunkserver).Host] = true
		}
	}
	return len(hosts)
}

// checkConfiguration checks a decision that the leader has made on the current metadata.
func (s *site) checkConfiguration(before, next chunk.Copyset) {
	w, inSync := s.w, len(fleet.InSync(before))
	var safe []chunk.ChunkserverID
	degrading := false
	for _, m := range before.Members {
		record, leaves := s.record(m.Chunkserver), next.Member(m.Chunkserver) == nil
		degrading = degrading || record.Removal == fsm.DegradingRemoval
		if record.Removal == fsm.SafeRemoval {
			safe = append(safe, m.Chunkserver)
		}
		if leaves && len(next.Members) < next.ReplicaCount() && record.Removal != fsm.DegradingRemoval {
			w.fail(undiminished, "copyset %d is to be %s after %s", next.ID, shown(next), shown(before))
		}
		replaced := leaves && m.State == chunk.Out && len(next.Members) == len(before.Members) && len(before.Members) == before.ReplicaCount()
		cs := w.byID(m.Chunkserver)
		down := cs == nil || !cs.up
		if replaced && down && s.leader == w.leader && s.maintained(record.Maintenance) && !record.Draining && inSync >= before.WriteMinimum() {
			w.fail(postponed, "copyset %d is to be %s after %s", next.ID, shown(next), shown(before))
		}
	}
	moves := inSync == before.ReplicaCount() && len(before.Members) == inSync && len(next.Members) > inSync && len(fleet.InSync(next)) == inSync
	keeps := func(id chunk.ChunkserverID) bool { return s.hosts(next, id) >= s.hosts(before, 0) }
	if moves && len(safe) > 0 && !degrading && !slices.ContainsFunc(safe, keeps) {
		w.fail(undiminished, "copyset %d is to be on fewer machines: %s after %s", next.ID, shown(next), shown(before))
	}
}

// must requests a job that the leader has to accept.
func (s *site) must(job inventory.Job) {
	if recorded, err := s.ask(job); !recorded {
		s.w.fail(finished, "%+v is not accepted: %v", job, err)
	}
}

// mustNot requests a job that the leader has to refuse for a reason.
func (s *site) mustNot(job inventory.Job, why string) {
	if _, err := s.ask(job); err == nil || !strings.Contains(err.Error(), why) {
		s.w.fail(undiminished, "%+v: got %v, want a refusal with %q", job, err, why)
	}
}

// changeLeaders deposes each leader after a few seconds, until all jobs have ended.
func (s *site) changeLeaders() {
	for began := s.w.now; !s.idle(); s.w.run(s.w.now+s.w.between(time.Second, 8*time.Second), nil) {
		if s.w.now-began > complete {
			s.w.fail(finished, "jobs are left: %+v", s.status())
		}
		s.w.depose(never)
	}
}

// replicas counts the replicas on a machine, and the primaries among them.
func (s *site) replicas(m *machine) (replicas, primaries int) {
	for _, config := range s.w.inUse() {
		for _, member := range config.Members {
			replicas += count(s.machineOf(member.Chunkserver) == m)
		}
		primaries += count(s.machineOf(config.Primary) == m)
	}
	return replicas, primaries
}

// With three machines, a drive leaves only for another one in the same machine, whether it is dead or alive.
func TestJobsReplaceDrive(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.copysets = 8
		s := w.newSite(3, 1, 3)
		s.addDrive(s.machines[0])
		w.run(w.now+resumed, nil)
		m := s.machines[2]
		for number, dead := range []bool{false, true} {
			job := inventory.Job{Kind: inventory.Remove, Name: fmt.Sprint("m2:", number+1)}
			if dead {
				s.kill(m.drives[number+1])
				w.run(w.now+resumed, nil)
			}
			s.mustNot(job, "some replicas would share a machine")
			s.addDrive(m)
			w.run(w.now+resumed, nil)
			s.must(job)
			s.changeLeaders()
			s.must(job)
			w.calm()
			if replicas, _ := s.replicas(m); replicas != w.copysets || len(m.drives) != 1 {
				w.fail(finished, "%s has %d replicas on %d drives", m.name, replicas, len(m.drives))
			}
		}
	})
}

// A removal waits if the new drive fails, unless the operator accepts two replicas on one machine.
func TestJobsRemovalWaits(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.copysets = 8
		s := w.newSite(3, 2, 3)
		m, job := s.machines[2], inventory.Job{Kind: inventory.Remove, Name: "m2:1"}
		s.must(job)
		s.kill(m.drives[2])
		w.run(w.now+w.replaceAfter/2, nil)
		if d := s.status().Nodes[2].Drives[0]; !strings.Contains(d.Waiting, "share a machine") {
			w.fail(undiminished, "the drive is %+v", d)
		}
		job.AllowDegraded = true
		s.must(job)
		s.changeLeaders()
	})
}

// Of three machines, one retires only with fewer replicas, and a second never does.
func TestJobsRetireDegraded(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.copysets = 8
		s := w.newSite(3, 1, 3)
		job := inventory.Job{Kind: inventory.Retire, Name: s.leading.name}
		s.mustNot(job, "no other drive can take the replicas")
		job.AllowDegraded = true
		s.must(job)
		s.changeLeaders()
		s.mustNot(inventory.Job{Kind: inventory.Retire, Name: s.leading.name, AllowDegraded: true}, "too few replicas for writes")
		s.addMachine(3, true)
		w.calm()
	})
}

// Maintenance moves the leader and the primaries, postpones the rebuild, and ends by itself.
func TestJobsMaintenance(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.copysets = 8
		s := w.newSite(4, 1, 3)
		m := s.leading
		s.must(inventory.Job{Kind: inventory.Maintain, Name: m.name, Duration: 3 * w.replaceAfter})
		w.run(w.now+resumed, nil)
		held, primaries := s.replicas(m)
		if primaries > 0 || s.leading == m {
			w.fail(postponed, "%s has %d primaries, and %s leads", m.name, primaries, s.leading.name)
		}
		s.mustNot(inventory.Job{Kind: inventory.Maintain, Name: s.leading.name, Duration: time.Hour}, "maintenance "+m.name+" --end")
		s.stop(m)
		w.run(w.now+w.replaceAfter, nil)
		w.depose(never)
		w.run(w.now+w.replaceAfter, nil)
		if replicas, _ := s.replicas(m); replicas != held {
			w.fail(postponed, "%s has %d of %d replicas left", m.name, replicas, held)
		}
		w.run(w.now+w.replaceAfter+2*unled, nil)
		if replicas, _ := s.replicas(m); replicas > 0 {
			w.fail(postponed, "after its maintenance, %s is down and has %d replicas", m.name, replicas)
		}
	})
}

// A maintenance does not postpone a rebuild that writes wait for.
func TestJobsMaintenanceAndFailure(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.copysets = 8
		s := w.newSite(5, 1, 5)
		members := w.configs()[0].Members
		dead, m := s.machineOf(members[0].Chunkserver), s.machineOf(members[1].Chunkserver)
		s.must(inventory.Job{Kind: inventory.Maintain, Name: m.name, Duration: never})
		s.stop(dead)
		w.run(w.now+resumed, nil)
		s.stop(m)
		w.run(w.now+w.replaceAfter+2*unled, nil)
		for _, config := range w.inUse() {
			if running := slices.DeleteFunc(fleet.InSync(config), func(m chunk.Member) bool { return !w.byID(m.Chunkserver).up }); len(running) < config.WriteMinimum() {
				w.fail(postponed, "writes wait in copyset %d: %s", config.ID, shown(config))
			}
		}
	})
}

// A rolling restart reaches every node under changing leaders, and stops at one that does not return.
func TestJobsRestart(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.copysets = 8
		s, job := w.newSite(4, 1, 3), inventory.Job{Kind: inventory.Restart}
		s.must(job)
		s.changeLeaders()
		if i := slices.IndexFunc(s.machines, func(m *machine) bool { return m.process != 1 }); i >= 0 {
			w.fail(orderly, "%s has restarted %d times", s.machines[i].name, s.machines[i].process)
		}
		for _, m := range s.machines {
			m.broken = true
		}
		w.run(w.now+resumed, nil)
		s.must(job)
		w.run(w.now+nodes.RestartTimeout+unled, nil)
		stopped := slices.DeleteFunc(slices.Clone(s.machines), func(m *machine) bool { return m.up })
		if r := s.status().Restart; len(stopped) != 1 || !strings.Contains(r.Failure, stopped[0].name+" has not returned") {
			w.fail(orderly, "%d nodes have stopped, and the restart is %+v", len(stopped), r)
		}
	})
}
