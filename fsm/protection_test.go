package fsm

import (
	"fmt"
	"testing"

	"github.com/google/uuid"
)

// A protectedGroup has the volumes /log and /db of ann, with an hourly schedule. Only /db is protected.
type protectedGroup struct {
	*Trial
	t *testing.T
}

func newProtectedGroup(t *testing.T) protectedGroup {
	t.Parallel()
	g := protectedGroup{NewTrial(), t}
	g.do(InitCluster{Settings: DefaultSettings(id(1))}, Upgrade{Format: Format})
	for _, path := range []string{"/log", "/db"} {
		g.do(CreateVolume{User: "ann", Path: path, Size: gib}, GroupVolume{User: "ann", Path: path, Group: "g"})
	}
	g.do(SetSchedule{User: "ann", Path: "/db", Every: sceneHour, Keep: "48"}, ProtectVolume{Path: "/db", Protect: true})
	return g
}

func (g protectedGroup) do(commands ...Command) (value any) {
	g.t.Helper()
	for _, c := range commands {
		var err error
		if value, err = g.Apply(c); err != nil {
			g.t.Fatalf("%#v: %v", c, err)
		}
	}
	return value
}

func (g protectedGroup) refuses(c Command, want Kind) {
	g.t.Helper()
	if _, err := g.Apply(c); kind(g.t, err) != want {
		g.t.Errorf("%#v returned %v", c, err)
	}
}

func (g protectedGroup) volume(path string) Volume {
	v, err := g.State().Volume(Root, path)
	must(err)
	return v
}

// run writes to /db, and returns the snapshots of the next scheduled run.
func (g protectedGroup) run() []Snapshot {
	g.t.Helper()
	g.do(Detach{Attachment: g.do(Attach{Path: "/db"}).(Grant).Attachment.ID})

	v := g.volume("/db")
	run, _ := g.State().GroupRun(v, v.Schedule.Next, 0, uuid.New())
	for i, m := range run.Set.Members {
		run.Set.Members[i].Left = g.volume(m.Path).Left
	}
	set, taken := g.do(run).([]Snapshot)
	if !taken {
		g.t.Fatalf("the run was missed: %s", kindNames[g.volume("/db").Schedule.Missed])
	}
	return set
}

func TestOtherSnapshotsDoNotStopAProtectedSchedule(t *testing.T) {
	g := newProtectedGroup(t)
	for i := range maxSystemSnapshots {
		g.do(CreateSnapshot{User: "ann", Path: "/log", Name: fmt.Sprint(i), UUID: uuid.New(), MadeBy: ByBackup})
	}
	g.refuses(CreateSnapshot{User: "ann", Path: "/log", Name: "more", UUID: uuid.New(), MadeBy: ByBackup}, SnapshotLimit)
	g.run()
}

func TestQuotaDoesNotStopAProtectedSchedule(t *testing.T) {
	g := newProtectedGroup(t)
	g.do(SetQuota{User: "ann", Quota: gib})
	for range maxPinnedOverQuota + 1 {
		for _, n := range g.run() {
			g.do(HoldSnapshot{User: "ann", UUID: n.UUID, Owner: "o", Time: maxHoldTime})
		}
	}
}

func TestOwnerCausesNoExtraRun(t *testing.T) {
	g := newProtectedGroup(t)
	g.run()
	due := g.volume("/db").Schedule.Next

	g.do(Reserve{User: "ann", Path: "/log", Machine: "m", Device: "d", UUID: sceneDisk})
	g.refuses(updateSubject, BadStatus)
	g.do(ByAdmin(updateSubject), commitSubject)
	g.refuses(ActivateStandby{User: "ann", Path: "/log"}, BadStatus)

	g.do(Delete{User: "ann", Path: "/log"})
	g.run()
	if interval := g.volume("/db").Schedule.Next - due; interval != sceneHour {
		t.Errorf("after the deletion of another member, the next run follows in %v", duration(interval))
	}
}

func TestFailoverOfAProtectedVolume(t *testing.T) {
	g := newProtectedGroup(t)
	reserve := Reserve{User: "ann", Path: "/db", Machine: "m", Device: "d", Mark: Restoring, UUID: sceneDisk}
	update := g.do(reserve, ByAdmin(updateSubject), ByAdmin(commitSubject)).(Snapshot)
	g.do(reserve, ByAdmin(updateSubject), Unreserve{User: "ann", UUID: sceneDisk})

	discard := Recover{User: "ann", Snapshot: update.UUID, UUID: sceneNew}
	g.refuses(Delete{User: "ann", Path: "/db"}, BadStatus)
	g.refuses(discard, BadStatus)
	g.do(ByAdmin(discard), ByAdmin(ActivateStandby{User: "ann", Path: "/db"}))
	g.run()
}

func TestCloneOfAProtectedVolumeIsUnprotected(t *testing.T) {
	g := newProtectedGroup(t)
	g.do(Clone{User: "ann", Snapshot: g.run()[1].UUID, Destination: "/copy", Lazy: true, UUID: sceneNew}, Delete{User: "ann", Path: "/copy"})
}

func TestOwnerCannotStopAnAdministratorsBackup(t *testing.T) {
	g := newProtectedGroup(t)
	backUp := func() Command {
		return CreateSnapshot{User: "ann", Path: "/log", Name: uuid.NewString(), UUID: uuid.New(), MadeBy: ByBackup}
	}
	for range maxSystemSnapshots {
		g.do(backUp())
	}
	g.do(SetQuota{User: "ann", Quota: gib})
	g.run()

	if _, err := g.State().nameMoveSnapshot(g.volume("/log"), sceneNew); err != nil {
		t.Errorf("a move gets no snapshot: %v", err)
	}

	set := CreateSnapshots{User: Root, Group: sceneNew, MadeBy: ByBackup, Members: []Member{{Path: "/log", Name: "set", UUID: sceneNew}}}
	g.refuses(set, OverQuota)
	g.do(ByAdmin(set))
	for range adminReserve - 1 {
		g.do(ByAdmin(backUp()))
	}
	g.refuses(ByAdmin(backUp()), SnapshotLimit)
}

func TestOnlyAnAdministratorRecordsABackupOfAProtectedVolume(t *testing.T) {
	g := newProtectedGroup(t)
	record := RecordBackup{User: "ann", Snapshot: g.run()[1].UUID}
	g.refuses(record, BadStatus)
	g.do(ByAdmin(record))
}
