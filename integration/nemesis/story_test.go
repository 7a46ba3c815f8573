package nemesis

import (
	"testing"
	"time"
)

// A story is a fleet under write load from a writer and fio.
type story struct {
	*fleet
	writer *writer
	fio    *verifier
}

// The volumes of a story.
const (
	stampsVolume = "/stamps"
	fioVolume    = "/fio"
)

func begin(t *testing.T, l layout, depth int) *story {
	t.Helper()
	s := &story{fleet: startFleet(t, l)}
	s.createVolume(stampsVolume)
	s.createVolume(fioVolume)
	stamps, fio := socket(s.gateways[0]), socket(s.gateways[0])
	if l.reconnect {
		stamps, fio = s.reconnector(stamps, stampsVolume), s.reconnector(fio, fioVolume)
	}
	s.writer = startWriter(t, s.openAt(stamps, stampsVolume), newLedger(), depth)
	t.Cleanup(s.writer.stop) // runs before the disk is closed
	t.Cleanup(s.writer.disk.close)
	s.openAt(fio, fioVolume).close() // so that fio need not wait
	s.fio = startFio(t, fio, fioVolume)
	s.writer.goOn()
	return s
}

// survives injects a fault and checks that writes continue within limit, both during the fault
// and after it is healed and all replicas are in sync.
func (s *story) survives(what string, limit time.Duration, fail, heal func()) {
	s.t.Helper()
	if s.writer.thrifty.Load() {
		s.writer.goOn() // brings it to full speed
	}
	s.writer.reset()
	fail()
	s.writer.goOn()
	heal()
	s.writer.goOn()
	s.whole(2 * patient)
	if s.t.Failed() {
		s.t.Fatalf("%s: failed", what)
	}
	checkStall(s.t, what, s.writer.longest(), limit)
}

// checkStall compares the longest stall with its limit. Only -long enforces the limit, because it
// holds only on an idle machine.
func checkStall(t *testing.T, what string, stall, limit time.Duration) {
	t.Helper()
	t.Logf("%s: the longest stall was %v of %v", what, stall.Round(time.Millisecond), limit)
	if *long && stall > limit {
		t.Errorf("%s: I/O stalled for %v", what, stall)
	}
}

// end checks everything that was written.
func (s *story) end() {
	s.t.Helper()
	s.fio.stop()
	s.writer.stop()
	if s.t.Failed() {
		return
	}
	s.writer.checkAll()
	s.allRun()
	s.verify()
	s.t.Logf("%d operations, %d rounds of fio", s.writer.ops.Load(), s.fio.rounds.Load())
}
