package nemesis

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/internal/qemu"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// The moments of a migration at which a fault can strike.
const (
	oncePaired = iota
	duringTransfer
	beforeResume
	duringHandover
	afterSourceQuit
	moments
)

// The faults of a migration.
const (
	noFault = iota
	cancelMigration
	killSourceGateway
	killTargetGateway
	killLeader
	migrationFaults

	cutPath // needs a storage network
)

// A guest that writes and verifies without a pause survives 50 migrations between two QEMUs, each
// with its own gateway. Every fault strikes at every moment. As in Proxmox VE, the target resumes
// while the source still has the disk open.
func TestGuestSurvivesMigrations(t *testing.T) {
	needLong(t) // make test-kernel runs it
	t.Logf("-seed=%d", *seed)
	m := &migrations{fleet: startFleet(t, layout{chunkservers: 3, gateways: 2}), rng: rand.New(rand.NewPCG(*seed, 0))}
	m.boot()
	order, canceled := m.rng.Perm(moments*migrationFaults), 0
	for n := 0; n-canceled < 50; n++ {
		plan := order[n%len(order)]
		m.fault, m.moment = plan/moments, plan%moments
		began := time.Now()
		if !m.migrate(n) {
			canceled++
		}
		m.awaitProgress()
		t.Logf("attempt %d, fault %d at moment %d: %v", n, m.fault, m.moment, time.Since(began).Round(time.Millisecond))
	}
	t.Logf("50 migrations completed, %d canceled, %d processes killed", canceled, m.kills)
	m.guest.Kill()
	m.allRun()
	m.verify()
}

// migrations is a fleet with one guest.
type migrations struct {
	*fleet
	rng           *rand.Rand
	guest         *side
	fault, moment int // of the current migration
	kills         int
	down          *process // a victim that stays down until the target has done I/O
	cut           func()   // the fault cutPath
}

// A side is one QEMU with its disk.
type side struct {
	*qemu.Machine
	at       int // index of its gateway
	reserved client.Reservation
}

func (m *migrations) boot() {
	m.createVolume("/vm")
	image := filepath.Join(m.dir, "guest")
	qemu.BuildGuest(m.t, image)
	sector, err := os.ReadFile(image)
	must(m.t, err)
	m.guest = m.reserve(0, "boot", "")
	d := m.open(m.gateways[0], m.guest.reserved.Export())
	must(m.t, d.writeAt(sector, 0))
	d.close()
	m.run(m.guest)
	m.awaitProgress()
}

// reserve creates the reservation of a side. A pairing is refused until the source has reconnected.
func (m *migrations) reserve(at int, device, with string) *side {
	s := &side{at: at}
	polltest.AwaitWithin(m.t, patient, "a reservation", func() bool {
		var err error
		s.reserved, err = m.api.CreateReservation(m.t.Context(), client.CreateReservationRequest{
			User: user, File: "/vm", Machine: m.gateways[at].name, Device: device, With: with,
		})
		if !client.Refused(err, client.InvalidStatus) && !client.Refused(err, client.NotSupported) {
			must(m.t, err)
		}
		return err == nil
	})
	return s
}

// run starts a side's QEMU. Without a geometry it reads the disk at once, which takes the volume from a
// running source.
func (m *migrations) run(s *side, args ...string) {
	s.Machine = qemu.Start(m.t, socket(m.gateways[s.at]), s.reserved.Export(), "", args...)
}

// end stops a side, and deletes its reservation.
func (m *migrations) end(s *side) {
	if s.Machine != nil {
		s.Kill()
	}
	must(m.t, m.api.DeleteReservation(m.t.Context(), client.DeleteReservationRequest{User: user, UUID: s.reserved.UUID}))
}

func (m *migrations) awaitProgress() {
	m.t.Helper()
	qemu.AwaitGuest(m.t, patient, m.guest.Serial)
}

// awaitMigration waits until the source reports a status.
func (m *migrations) awaitMigration(source *side, want string) {
	polltest.AwaitWithin(m.t, patient, "the migration to be "+want, func() bool {
		status := source.Status("query-migrate")
		if status == "failed" {
			m.t.Fatal("the migration has failed")
		}
		return status == want
	})
}

// migrate runs one migration, and reports whether the guest has moved.
func (m *migrations) migrate(n int) (moved bool) {
	source := m.guest
	target := m.reserve(1-source.at, fmt.Sprint(n), source.reserved.UUID)
	if m.strike(oncePaired, source, target) {
		m.end(target)
		return false
	}
	incoming := filepath.Join(m.dir, fmt.Sprint("migration", n))
	m.run(target, "-S", "-incoming", "unix:"+incoming)
	uri, release := qemu.HoldMigration(m.t, incoming)
	source.Execute("migrate-set-parameters", map[string]any{"downtime-limit": 1}) // or it would pause the guest early
	source.Execute("migrate", map[string]any{"uri": uri})
	m.awaitMigration(source, "active")
	if m.strike(duringTransfer, source, target) {
		source.Execute("migrate_cancel", nil)
		m.awaitMigration(source, "cancel"+"led") // QEMU's spelling, which lint rejects
		m.end(target)
		return false
	}
	source.Execute("migrate-set-parameters", map[string]any{"downtime-limit": 300})
	release()
	m.awaitMigration(source, "completed")
	polltest.AwaitWithin(m.t, patient, "the target to load the guest", func() bool { return target.Status("query-status") == "paused" })
	if m.strike(beforeResume, source, target) {
		source.Execute("cont", nil)
		m.awaitProgress()
		m.end(target)
		return false
	}
	m.guest = target
	target.Execute("cont", nil)
	time.Sleep(time.Duration(m.rng.IntN(20)) * time.Millisecond) // to hit every stage of the handover
	m.strike(duringHandover, source, target)
	m.awaitProgress()
	if m.down != nil {
		m.down.start()
		m.down = nil
	}
	if m.rng.IntN(2) == 0 {
		source.Execute("quit", nil)
	}
	source.Kill()
	m.strike(afterSourceQuit, source, target)
	m.end(source)
	return true
}

// strike injects the fault if this is its moment. It reports whether the caller must cancel the
// migration, which is too late once the target has resumed.
func (m *migrations) strike(moment int, source, target *side) (cancel bool) {
	if moment != m.moment || m.fault == noFault || m.fault == cancelMigration {
		return moment == m.moment && m.fault == cancelMigration
	}
	if m.fault == cutPath {
		m.cut()
		return false
	}
	victim := m.leader()
	switch m.fault {
	case killSourceGateway:
		victim = m.gateways[source.at]
	case killTargetGateway:
		victim = m.gateways[target.at]
	}
	victim.kill()
	m.kills++
	switch {
	case victim == m.gateways[target.at] && moment == beforeResume:
	case moment == beforeResume: // the target must wait for the source's lease, or for the next leader
		m.down = victim
		return false
	case victim != m.gateways[m.guest.at]:
		m.awaitProgress()
	}
	victim.start()
	return false
}
