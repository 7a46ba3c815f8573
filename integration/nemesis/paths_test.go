package nemesis

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/pages"
)

func nothing() {}

// beginCabled starts a fleet with writers on the first node and on the client machine, and adds the storage
// network under their load.
func beginCabled(t *testing.T, kind cabling) *cabledFleet {
	s := startCabled(t, kind)
	s.createVolume("/large")
	s.write(s.data[0], s.client)
	s.pauses("the nodes get their storage addresses", func() {
		out := s.setAddresses()
		t.Log(out)
		if strings.Count(out, " reaches 10.") != len(s.data)-1 || strings.Contains(out, "warning") {
			t.Error("node set does not say that each peer reaches the last node")
		}
		must(t, pages.CheckSample("../../docs/install/storage-network.md", "localsnap node set --storage-address", out))
	})
	s.carries(s.data[1], s.storageCards(), s.lanCards())
	return s
}

// A running cluster gets a storage network, and each network takes over when a cable of the other one is pulled.
func TestStorageNetwork(t *testing.T) {
	s := beginCabled(t, switched)
	m2, m3 := s.data[1], s.data[2]
	for _, port := range []string{apiPort, controlPort, chunkPort, "5560"} {
		if reaches(t, m2.host, s.cards[m3][0].address+":"+port) {
			t.Errorf("the storage address serves port %s", port)
		}
	}
	s.survives("the storage cable of m3", pulled, func() {
		s.carries(m3, s.lanCards(), s.cards[m3])
		s.awaitListed("data: storage, but main to " + m3.name + "; control: main")
	}, s.cards[m3]...)
	s.survives("the LAN cable of m3", pulled, func() { s.awaitNoPrimaries(m3) }, s.lan(m3))
	s.end()
}

func (s *cabledFleet) awaitListed(paths string) {
	s.t.Helper()
	s.await("node list to show "+paths, func() bool { return strings.Contains(s.command("node list %s", s.access), paths) })
}

func (s *cabledFleet) awaitNoPrimaries(n *process) {
	s.t.Helper()
	s.await(n.name+" to give up its primaries", func() bool {
		drives := s.node(n).Drives
		reply, err := s.api.ListCopysets(s.t.Context(), client.ListCopysetsRequest{})
		return err == nil && len(drives) > 0 && !slices.ContainsFunc(reply.Copysets, func(c client.Copyset) bool { return c.Primary == drives[0].Chunkserver })
	})
}

// Each kind of failure of each network costs only a short pause, also for a machine that has only the LAN.
func TestPathFaults(t *testing.T) {
	needLong(t)
	s := beginCabled(t, switched)
	m1, m2, m3 := s.data[0], s.data[1], s.data[2]
	for _, fault := range []cardFault{pulled, blackholed, deaf, mute, smallOnly} {
		s.lead(m2)
		s.survives("the storage link of m3", fault, nothing, s.cards[m3]...)
		s.forgetFaults()
		s.survives("the LAN link of a follower", fault, func() { s.awaitNoPrimaries(m3) }, s.lan(m3))
		s.forgetFaults()
		s.lead(m1)
		s.survives("the LAN link of the leader", fault, func() { s.awaitNoPrimaries(m1) }, s.lan(m1))
		s.forgetFaults()
	}
	s.survives("the storage switch", blackholed, func() { s.carries(m2, s.lanCards(), s.storageCards()) }, s.storageCards()...)
	s.forgetFaults()
	s.stopWriter(s.client) // it has no other network
	s.survives("the LAN switch", blackholed, func() { s.snapshot("/"+m1.name, "without the LAN") }, s.lanCards()...)
	s.end()
}

// A flapping path costs one switch, and a paused process none.
func TestPathFlaps(t *testing.T) {
	needLong(t)
	s := beginCabled(t, switched)
	m3 := s.data[2]
	s.pauses("m3 is paused again and again", func() {
		for range 3 {
			m3.signal(syscall.SIGSTOP)
			time.Sleep(1200 * time.Millisecond) // longer than a path may be silent, and shorter than the leader's patience
			m3.signal(syscall.SIGCONT)
			time.Sleep(time.Second)
		}
	})
	if s.logged("a network path has failed") > 0 {
		t.Fatal("a pause has caused a switch")
	}
	rng := rand.New(rand.NewPCG(*seed, 0))
	t.Logf("-seed=%d", *seed)
	for _, c := range []card{s.cards[m3][0], s.lan(m3)} {
		s.pauses(c.device+" of m3 flaps", func() {
			for range 5 {
				must(t, blackholed.fail(c))
				time.Sleep(time.Duration(1500+rng.IntN(1000)) * time.Millisecond)
				must(t, blackholed.heal(c))
				time.Sleep(time.Duration(200+rng.IntN(2000)) * time.Millisecond)
			}
		})
		if s.logged("a network path is stable again") > 0 {
			t.Fatal("connections have returned to a flapping path")
		}
		s.forgetFaults()
	}
	s.end()
}

// A path fails at the moment of a snapshot, and of a restart of the leader.
func TestPathFaultsDuringWork(t *testing.T) {
	needLong(t)
	s := beginCabled(t, switched)
	m1, m2, m3 := s.data[0], s.data[1], s.data[2]
	for i, c := range []card{s.cards[m1][0], s.lan(m1)} {
		s.lead(m2)
		s.pauses("a snapshot without "+c.device, func() {
			must(t, blackholed.fail(c))
			s.snapshot("/"+m1.name, fmt.Sprint("cut", i))
			s.goOn()
			must(t, blackholed.heal(c))
		})
		s.forgetFaults()
		s.lead(m3)
		must(t, blackholed.fail(c))
		s.writers[m1].reset()
		m3.restart()
		s.goOn()
		s.whole(patient)
		checkStall(t, "a restart of the leader without "+c.device, s.writers[m1].longest(), pathLimit)
		must(t, blackholed.heal(c))
		s.forgetFaults()
	}
	s.end()
}

// A resync survives the loss of the storage network, and then leaves half of the LAN to others.
func TestResyncOnFallback(t *testing.T) {
	needLong(t)
	const size, mbits = 192 << 20, 200
	s := beginCabled(t, switched)
	m2, m3 := s.data[1], s.data[2]
	m3.kill()
	d := s.open(m2, "/large")
	for off := uint64(0); off < size; off += 1 << 20 {
		must(t, d.writeAt(slices.Repeat([]byte{2}, 1<<20), off*5))
	}
	speed := filepath.Join(s.dir, "speed")
	must(t, os.WriteFile(speed, fmt.Appendln(nil, mbits), 0o644))
	m3.args = append([]string{"-c", `mount --bind "$0" /sys/class/net/eth0/speed && exec "$@"`, speed, m3.program}, m3.args...)
	m3.program = "sh"
	must(t, s.cards[m3][0].shape("200mbit", "256k")) // so that the cut comes half way
	began, _ := s.receivedAt(s.cards[m3][0])
	m3.start()
	s.await("the resync to begin", func() bool { n, _ := s.receivedAt(s.cards[m3][0]); return n > began+size/8 })
	must(t, blackholed.fail(s.cards[m3][0]))
	began, _ = s.receivedAt(s.lan(m3))
	var from uint64
	var since time.Time
	s.await("the resync to continue", func() bool { from, since = s.receivedAt(s.lan(m3)); return from > began+size/4 })
	s.whole(2 * patient)
	to, until := s.receivedAt(s.lan(m3))
	rate := float64(to-from) * 8 / 1e6 / until.Sub(since).Seconds()
	t.Logf("the LAN carried %.0f Mbit/s to m3, with the writers' data", rate)
	if rate > 0.6*mbits {
		t.Errorf("the resync has used more than half of %d Mbit/s", mbits)
	}
	s.end()
}

// receivedAt returns the bytes that a bridge has sent to a card so far, and the time.
func (s *cabledFleet) receivedAt(c card) (uint64, time.Time) {
	n, err := (&host{port: c.port}).received(s.t.Context())
	must(s.t, err)
	return n, time.Now()
}

// After a power failure, the cluster starts with either network down, and has all acknowledged writes.
func TestPowerFailureWithOneNetwork(t *testing.T) {
	needLong(t)
	s := beginCabled(t, switched)
	m1 := s.data[0]
	s.stopWriter(s.client)
	for _, down := range [][]card{s.lanCards(), s.storageCards()} {
		w := s.writers[m1]
		w.mayFail.Store(true)
		for _, n := range s.data {
			n.kill()
		}
		w.stop()
		for _, c := range down {
			must(t, pulled.fail(c))
		}
		for _, n := range s.data {
			n.start()
		}
		next := startWriter(t, s.open(m1, "/"+m1.name), w.ledger, 0)
		next.checkAll()
		s.writers[m1] = startWriter(t, next.disk, w.ledger, 4)
		s.goOn()
		s.whole(patient)
		for _, c := range down {
			must(t, pulled.heal(c))
		}
		s.awaitPreferred()
	}
	s.end()
}

// In a mesh, only the pair whose cable fails uses the LAN. The addresses of other cables are no finding.
func TestMesh(t *testing.T) {
	needLong(t)
	s := beginCabled(t, meshed)
	m1, m2, m3 := s.data[0], s.data[1], s.data[2]
	if out, _ := run(t.Context(), "", s.program, "doctor", s.access); strings.Contains(out, "storage") {
		t.Errorf("doctor has a finding about a healthy mesh:\n%s", out)
	}
	for _, fault := range []cardFault{pulled, deaf} {
		s.survives("the cable between m1 and m2", fault, func() {
			s.carries(m3, s.cards[m3], []card{s.lan(m3)})
			s.awaitListed("data: storage, but main to " + m2.name + "; control: main")
		}, s.cards[m1][0])
		s.forgetFaults()
	}
	s.survives("the LAN cable of m2", pulled, func() { s.awaitNoPrimaries(m2) }, s.lan(m2))
	s.end()
}

// Whichever server leads, the node that loses the LAN keeps its replicas, and the other one takes the leadership.
func TestWitnessAndCable(t *testing.T) {
	needLong(t)
	s := beginCabled(t, witnessed)
	m1, m2 := s.data[0], s.data[1]
	for _, leader := range s.servers {
		for _, fault := range []cardFault{blackholed, mute} {
			s.lead(leader)
			s.survives("while "+leader.name+" leads, the LAN link of m1", fault, func() {
				s.awaitNoPrimaries(m1)
				s.await("m2 to lead", func() bool {
					reply, _ := s.api.ListServers(t.Context(), client.ListServersRequest{})
					return slices.ContainsFunc(reply.Servers, func(s client.Server) bool { return s.ID == m2.name && s.Role == client.ServerLeader })
				})
			}, s.lan(m1))
			s.forgetFaults()
		}
	}
	s.survives("the cable", pulled, func() { s.carries(m2, s.lanCards(), s.storageCards()) }, s.cards[m1]...)
	s.end()
}

// Each failure sends one message. The connections return after a minute, and a second message says so.
func TestPathFindings(t *testing.T) {
	needLong(t)
	s := beginCabled(t, switched)
	s.watch(s.access)
	m3 := s.data[2]
	for _, tt := range []struct {
		subject string
		cards   []card
	}{
		{"the storage network of node " + m3.name, s.cards[m3]},
		{"the main network of node " + m3.name, []card{s.lan(m3)}},
	} {
		s.survives(tt.subject, blackholed, func() { s.expect(tt.subject + " has failed") }, tt.cards...)
		healed := time.Now()
		s.pauses("the return", s.awaitPreferred)
		if took := time.Since(healed); took < 50*time.Second {
			t.Errorf("the connections have returned after %v", took)
		}
		s.expect(tt.subject + ` works again\n.* resolved`)
		s.carries(m3, s.storageCards(), s.lanCards())
	}
	s.end()
}

// A guest survives the loss of either network at each moment of a live migration.
func TestMigrationOnFallback(t *testing.T) {
	needLong(t)
	s := startCabled(t, switched)
	s.setAddresses()
	m := &migrations{fleet: s.fleet, rng: rand.New(rand.NewPCG(*seed, 0)), fault: cutPath}
	m.boot()
	for n := range 2 * moments {
		c := s.lanCards()[n%2]
		if n >= moments {
			c = s.storageCards()[n%2]
		}
		m.moment, m.cut = n%moments, func() { must(t, blackholed.fail(c)) }
		m.migrate(n)
		m.awaitProgress()
		must(t, blackholed.heal(c))
		s.forgetFaults()
	}
	m.guest.Kill()
	s.end()
}

// With a slow LAN beside it, the storage network gives large writes the rate that it gives alone. The figures
// depend on the machine, so this only logs them.
func TestStorageNetworkRate(t *testing.T) {
	if !*scale {
		t.Skip("a measurement: -scale")
	}
	alone, both := startCabled(t, switched), startCabled(t, switched)
	both.setAddresses()
	for i := range 3 {
		must(t, alone.lanCards()[i].shape("2500mbit", "1m"))
		must(t, both.lanCards()[i].shape("100mbit", "128k"))
		must(t, both.storageCards()[i].shape("2500mbit", "1m"))
	}
	measure := func(s *cabledFleet) float64 {
		out, err := run(t.Context(), "", "fio", "--name=rate", "--ioengine=nbd", "--uri=nbd+unix:////large?socket="+socket(s.data[0]), "--size=256M",
			"--rw=write", "--bs=1M", "--iodepth=8", "--time_based", "--runtime=3", "--output-format=terse")
		must(t, err)
		var kib float64
		_, err = fmt.Sscan(strings.Split(out, ";")[47], &kib)
		must(t, err)
		return kib / 1024
	}
	for _, s := range []*cabledFleet{alone, both} {
		s.createVolume("/large")
		s.open(s.data[0], "/large").close()
		measure(s) // allocates the space
	}
	var ratios []float64
	for range 5 {
		a, b := measure(alone), measure(both)
		t.Logf("one network: %.0f MiB/s; with the slow LAN: %.0f MiB/s", a, b)
		ratios = append(ratios, b/a)
	}
	slices.Sort(ratios)
	t.Logf("median ratio: %.2f", ratios[2])
	for _, c := range both.storageCards() {
		must(t, blackholed.fail(c))
	}
	both.await("the switch", func() bool { return both.logged("a network path has failed") >= 6 })
	t.Logf("on the LAN: %.1f MiB/s", measure(both))
}
