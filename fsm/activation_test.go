package fsm

import (
	"testing"

	"github.com/google/uuid"
)

// newStandbyGroup returns ann's standby volumes /log and /db in one group. Only /db has a pending protection.
func newStandbyGroup(t *testing.T, format uint64) protectedGroup {
	g := protectedGroup{NewTrial(), t}
	g.do(InitCluster{Settings: DefaultSettings(id(1))}, Upgrade{Format: format})
	for _, path := range []string{"/log", "/db"} {
		g.do(CreateVolume{User: "ann", Path: path, Size: gib})
		g.do(CommitUpdate{User: "ann", Reservation: g.beginUpdate(path), Size: gib}, GroupVolume{User: "ann", Path: path, Group: "g"})
	}
	g.do(ProtectVolume{Path: "/db", Protect: true})
	return g
}

func (g protectedGroup) beginUpdate(path string) (reservation uuid.UUID) {
	update := updateSubject
	update.Reservation = uuid.New()
	g.do(Reserve{User: "ann", Path: path, Mark: Restoring, Machine: "m", Device: "d", UUID: update.Reservation}, update)
	return update.Reservation
}

func (g protectedGroup) wantInService(want int) {
	g.t.Helper()
	got := 0
	for _, path := range []string{"/log", "/db"} {
		if g.volume(path).Restored.State != Standby {
			got++
		}
	}
	if got != want {
		g.t.Errorf("%d volumes are in service, want %d", got, want)
	}
}

func TestOwnerActivatesAProtectedGroupAsAWhole(t *testing.T) {
	t.Parallel()
	for first, second := range map[string]string{"/db": "/log", "/log": "/db"} {
		g := newStandbyGroup(t, Format)
		activate := ActivateStandby{User: "ann", Path: first, Failover: true}

		unfinished := g.beginUpdate(second)
		g.refuses(activate, BadStatus)
		g.wantInService(0)

		g.do(CommitUpdate{User: "ann", Reservation: unfinished, Size: gib}, activate)
		g.wantInService(2)
		if !g.volume("/db").protected() || g.volume("/log").protected() {
			t.Error("the activation has not kept each member's protection")
		}
		g.do(ActivateStandby{User: "ann", Path: second, Failover: true})
	}
}

func TestOtherActivationsConcernOneVolume(t *testing.T) {
	t.Parallel()
	activate := ActivateStandby{User: "ann", Path: "/db"}
	for _, c := range []struct {
		format   uint64
		commands []Command
	}{
		{12, []Command{activate}},
		{Format, []Command{ByAdmin(activate)}},
		{Format, []Command{ProtectVolume{Path: "/db"}, activate}},
	} {
		g := newStandbyGroup(t, c.format)
		g.do(c.commands...)
		g.wantInService(1)
	}
}
