package fsm

import (
	"testing"

	"github.com/google/uuid"
)

func disposableClone(path string) Clone {
	c := cloneGolden(path, 100)
	c.Disposable = true
	return c
}

func TestDisposableCloneIsFencedFirst(t *testing.T) {
	f := openGolden(t)
	do(t, f, disposableClone("/job"), CreateSnapshot{User: "ann", Path: "/job", Name: "s", UUID: id(2)})
	attach := Attach{Path: "/job", Gateway: "g"}
	writer := do(t, f, attach).(Grant).Attachment.ID
	reserve := Reserve{User: "ann", Path: "/job", Snapshot: "s", Machine: "m", Device: "d", UUID: id(3)}
	ended := func() bool {
		return ask(t, f, func(s *State) (bool, error) { return s.Ended(s.Attachments()[0]), nil })
	}

	do(t, f, reserve, HoldSnapshot{User: "ann", UUID: id(2), Owner: "audit", Time: 250}, Tick{Clock: 200})
	if ended() {
		t.Fatal("the client is fenced despite a hold")
	}

	do(t, f, Tick{Clock: 300}, Tick{Clock: 400})
	wantLastEvent(t, f, "1 clone lost all clients: /job")
	if !ended() {
		t.Fatal("the client is not fenced")
	}
	wantRefusal(t, f, NotExist, Claim{Reservation: reserve.UUID})

	job := volume(t, f, "/job")
	do(t, f, Detach{Attachment: writer})
	for _, c := range []Command{attach, reserve, Attach{Path: "/job", Snapshot: "s", ReadOnly: true}} {
		wantRefusal(t, f, BadStatus, c)
	}
	do(t, f, Tick{Clock: 500})
	wantLastEvent(t, f, "1 clone expired: /job")

	do(t, f, RestoreFile{User: "ann", Path: reload(t, f, job).Path})
	wantRefusal(t, f, Stale, Reattach{Attach: attach, Line: writer})
	wantRefusal(t, f, UnderSnapshot, Delete{User: "ann", Path: "/job"}) // the snapshot is the user's again
}

func TestRenewalEndsFencing(t *testing.T) {
	f := openGolden(t)
	do(t, f, disposableClone("/job"), Attach{Path: "/job"}, Tick{Clock: 200}, Detach{Attachment: 1},
		SetExpiry{User: "ann", Path: "/job", ExpiresIn: 500}, Tick{Clock: 300}, Attach{Path: "/job"})
}

func TestExpiryAwaitsALostClient(t *testing.T) {
	f := openGolden(t)
	do(t, f, cloneGolden("/job", 100), Attach{Path: "/job"}, Tick{Clock: 200}, Detach{Attachment: 1, Clock: 300},
		SetExpiry{User: "ann", Path: "/job", ExpiresIn: 1}, Tick{Clock: 299 + reconnectTime, First: true})
	volume(t, f, "/job")
	do(t, f, Tick{Clock: 300 + reconnectTime})
	wantLastEvent(t, f, "1 clone expired: /job")
}

// Servers of version 0.8.0 must derive the same state.
func TestFormat11HasNoNewObstacles(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: 11}, CreateVolume{User: "ann", Path: "/gold", Size: gib}, CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: id(1)},
		cloneGolden("/job", 100), SetSchedule{User: "ann", Path: "/job", Every: minEvery, Keep: "1"}, Attach{Path: "/job"}, Detach{Attachment: 1})
	job := volume(t, f, "/job")
	do(t, f, Tick{Clock: 200})
	if v := reload(t, f, job); v.Trash == nil || v.Expiry != (Expiry{At: 101}) {
		t.Errorf("the clone is %+v", v)
	}
}

func TestBackupsOfDisposableClones(t *testing.T) {
	f := openGolden(t)
	wantMissing := func(when string, want int) {
		t.Helper()
		gaps := ask(t, f, func(s *State) (BackupGaps, error) { return s.BackupGaps(2 * defaultBackupAge), nil })
		if len(gaps.Missing) != want || gaps.Pending != 0 {
			t.Errorf("%s: %+v, want %d missing", when, gaps, want)
		}
	}
	child := Clone{User: "ann", Path: "/job", Destination: "/child", Lazy: true, UUID: uuid.New(), Hidden: uuid.New(), ExpiresIn: 900, Disposable: true}
	grandchild := Clone{User: "ann", Path: "/child", Destination: "/db", Lazy: true, UUID: uuid.New(), Hidden: uuid.New()}

	do(t, f, CreateSnapshot{User: "ann", Path: "/gold", Name: "b", UUID: id(2), Time: 1}, RecordBackup{User: "ann", Snapshot: id(2)}, disposableClone("/job"), child)
	wantMissing("with a disposable clone", 0)
	do(t, f, grandchild)
	wantMissing("with an ordinary descendant", 3)
	do(t, f, Delete{User: "ann", Path: "/db"})
	wantMissing("with a recycled descendant", 0)
	do(t, f, Tick{Clock: 200})
	wantMissing("when it is overdue", 1)
}
