package nemesis

import (
	"syscall"
	"testing"
	"time"
)

// Limits on I/O stalls.
const (
	killLimit    = time.Second     // the machine refuses connections
	silenceLimit = 5 * time.Second // the peer is silent
	leaderLimit  = time.Second     // no I/O goes through the leader
)

func TestNothingFails(t *testing.T) {
	needLong(t)
	s := begin(t, layout{chunkservers: 3, gateways: 1}, 8)
	s.end()
}

// An immediate restart loses no data; I/O waits for the process if necessary.
func TestRestartAtOnce(t *testing.T) {
	needLong(t)
	s := begin(t, layout{chunkservers: 3, gateways: 1, small: true}, 8)
	c := s.chunkservers[1]
	s.survives("a chunkserver is killed and restarted", silenceLimit, func() { c.kill(); c.start() }, func() {})
	leader := s.leader()
	s.survives("the metadata leader is killed", leaderLimit, leader.kill, leader.start)
	s.end()
}

func TestSomethingFails(t *testing.T) {
	s := begin(t, layout{chunkservers: 3, gateways: 2}, 8)
	s.writer.thrifty.Store(!*long)
	killed, stopped := s.chunkservers[0], s.chunkservers[1]
	s.survives("a chunkserver is killed", killLimit, killed.kill, killed.start)
	s.survives("a chunkserver is paused", silenceLimit,
		func() { stopped.signal(syscall.SIGSTOP) }, func() { stopped.signal(syscall.SIGCONT) })
	leader := s.leader()
	s.survives("the metadata leader is killed", leaderLimit, leader.kill, leader.start)
	still := s.leader()
	s.survives("the metadata leader is paused", leaderLimit, func() {
		still.signal(syscall.SIGSTOP)
		s.snapshot(stampsVolume, "beside") // proves that the new leader knows the writer's attachment
	}, func() { still.signal(syscall.SIGCONT) })
	s.end()
	outliveGateways(s.fleet, 6)
}
