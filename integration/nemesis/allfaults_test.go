package nemesis

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/internal/source"
)

// Each chunkserver is killed, paused, partitioned (from all hosts, one peer and both peers)
// and run out of disk space, and leaders are killed, while a snapshot is taken every second.
func TestEverythingFails(t *testing.T) {
	needLong(t)
	s := begin(t, layout{chunkservers: 3, gateways: 1, small: true}, 8)
	endSnapshots := s.snapshotEachSecond()
	for i, c := range s.chunkservers {
		other, third := s.chunkservers[(i+1)%3], s.chunkservers[(i+2)%3]
		disk := filepath.Dir(c.dir)
		for _, fault := range []struct {
			what       string
			limit      time.Duration
			fail, heal func()
		}{
			{"killed", killLimit, c.kill, c.start},
			{"stopped", silenceLimit, func() { c.signal(syscall.SIGSTOP) }, func() { c.signal(syscall.SIGCONT) }},
			{"cut off", silenceLimit, func() { must(t, c.cut()) }, func() { must(t, c.heal()) }},
			{"cut off from " + other.name, silenceLimit, func() { must(t, c.cutFrom(other.host)) }, func() { must(t, c.heal()) }},
			{"cut off from both others", silenceLimit, func() { must(t, c.cutFrom(other.host, third.host)) }, func() { must(t, c.heal()) }},
			{"out of disk", silenceLimit, func() { must(t, fillDisk(disk)) }, func() {
				must(t, emptyDisk(disk))
				if !c.runs() { // it may exit, as long as I/O continues
					c.start()
				}
			}},
		} {
			s.survives(c.name+" is "+fault.what, fault.limit, fault.fail, fault.heal)
		}
		leader := s.leader()
		s.survives("the metadata leader is killed", leaderLimit, leader.kill, leader.start)
	}
	endSnapshots()
	s.end()
}

// snapshotEachSecond takes a snapshot every second and retains the last few, until end is
// called.
func (s *story) snapshotEachSecond() (end func()) {
	const kept = 3
	stop := make(chan struct{})
	var taking sync.WaitGroup
	taking.Go(func() {
		tick := time.NewTicker(time.Second)
		defer tick.Stop()
		for n := 0; ; n++ {
			select {
			case <-stop:
				return
			case <-s.t.Context().Done():
				return
			case <-tick.C:
			}
			s.snapshot(stampsVolume, fmt.Sprint("s", n))
			if n >= kept {
				s.removeSnapshot(stampsVolume, fmt.Sprint("s", n-kept))
			}
		}
	})
	end = sync.OnceFunc(func() { close(stop); taking.Wait() })
	s.t.Cleanup(end)
	return end
}

// During a rolling restart of all processes, I/O and API clients see only pauses, never
// errors.
func TestRollingRestart(t *testing.T) {
	needLong(t)
	restartAll(begin(t, layout{chunkservers: 3, gateways: 1, reconnect: true}, 8), balancerConfig, func(*process) {})
}

var previous = flag.String("previous", "", "commit or tag of the version from which TestRollingUpgrade upgrades")

// TestRollingUpgrade is TestRollingRestart from the previous version to the current one, so
// the two versions must interoperate.
func TestRollingUpgrade(t *testing.T) {
	if *previous == "" {
		t.Skip("runs with make chaos")
	}
	needNamespaces(t)
	s := begin(t, layout{chunkservers: 3, gateways: 1, reconnect: true, program: os.Getenv(previousVariable)}, 8)
	restartAll(s, previousBalancerConfig(t), func(p *process) { p.program = os.Getenv(binaryVariable) })
}

// previousBalancerConfig returns the path of the previous version's haproxy.cfg. The manual replaces that file only
// after the upgrade, because the new one checks too seldom to notice the shutdown of an old server.
func previousBalancerConfig(t *testing.T) string {
	dir := t.TempDir()
	if err := source.Extract(t.Context(), *previous, dir); err != nil {
		t.Fatal(err)
	}
	return filepath.Join(dir, "deploy", "haproxy.cfg")
}

// restartAll calls prepare on each process and restarts it, in the documented order: the
// leader is the last of the metadata servers. config is the balancer's.
func restartAll(s *story, config string, prepare func(*process)) {
	s.t.Helper()
	processes := s.processes()
	leader := s.leader()
	last := len(s.servers) - 1
	at := slices.Index(processes, leader)
	processes[at], processes[last] = processes[last], processes[at]
	users := gather(s.fleet, 4, *seed, promisedReply, s.startBalancer(config))
	users.goOn(200) // The balancer aborts requests to a server that fails its first check, which can happen during an election.
	for _, p := range processes {
		prepare(p)
		s.survives(p.name+" is restarted", silenceLimit, p.restart, func() {})
	}
	users.judge()
	for _, err := range users.failed {
		s.t.Error(err)
	}
	s.end()
}
