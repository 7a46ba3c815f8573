package fsm

import (
	"testing"

	"github.com/google/uuid"
)

func TestObstacles(t *testing.T) {
	var (
		attach   = Attach{Path: "/gold", Gateway: "g"}
		reserve  = Reserve{User: "ann", Path: "/gold", UUID: id(2), Machine: "m", Device: "d"}
		group    = GroupVolume{User: "ann", Path: "/gold", Group: "g"}
		dropV1   = DeleteSnapshot{User: "ann", UUID: id(1)}
		purged   = PurgeDone{Volume: 3, Snapshots: []uuid.UUID{id(1)}}
		remove   = Delete{User: "ann", Path: "/gold"}
		snapshot = CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: id(3)}
		rollback = Recover{User: "ann", Path: "/gold", Name: "v1", UUID: id(3)}
	)
	for name, test := range map[string]struct {
		before []Command
		next   Command
		waits  bool
	}{
		"last snapshot is deleted": {[]Command{dropV1}, remove, true},
		"name is deleted":          {[]Command{dropV1}, snapshot, true},
		"name of a member":         {[]Command{dropV1}, CreateSnapshots{User: "ann", Group: id(4), Members: []Member{{Path: "/gold", Name: "v1", UUID: id(3)}}}, true},
		"client, deletion":         {[]Command{dropV1, purged, attach}, remove, true},
		"client, deferred":         {[]Command{attach}, Delete{User: "ann", Path: "/gold", Deferred: true}, true},
		"client, rollback":         {[]Command{attach}, rollback, true},
		"client, group":            {[]Command{group, attach}, RecoverGroup{User: "ann", Path: "/gold", Name: "v1", UUID: id(3)}, true},
		"client, conversion":       {[]Command{attach}, ConvertToImages{User: "ann", Path: "/gold", UUID: id(3)}, true},
		"client, conversion back":  {[]Command{attach}, ConvertFromImages{User: "ann", Path: "/gold"}, true},

		"idle":          {[]Command{dropV1, purged}, remove, false},
		"live snapshot": {[]Command{attach}, remove, false},
		"live name":     {nil, snapshot, false},
		"disk":          {[]Command{reserve, Claim{Reservation: id(2), Gateway: "g"}}, rollback, false},
		"other user":    {[]Command{dropV1}, Delete{User: "bob", Path: "/gold"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := openGolden(t)
			do(t, f, test.before...)
			var bound Command
			var waits bool
			f.View(func(s *State) error { bound, waits = s.Obstructed(test.next); return nil })
			if waits != test.waits {
				t.Fatalf("the command waits: %v", waits)
			}
			if !waits {
				return
			}

			// Another volume takes the path while the command waits.
			do(t, f, Rename{User: "ann", Path: "/gold", Destination: "/old"})
			_, whileVacant := apply(t, f, test.next)
			do(t, f, CreateVolume{User: "ann", Path: "/gold", Size: gib}, CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: id(9)}, group)
			_, err := apply(t, f, bound)
			if err == nil || err.Error() != errReplaced("/gold").Error() {
				t.Fatal(err)
			}

			if got := UnboundError(test.next, err); kind(t, got) != kind(t, whileVacant) {
				t.Errorf("the caller gets %v, but a vacant path yields %v", got, whileVacant)
			}
			if got := UnboundError(bound, err); got != err {
				t.Errorf("a caller that has selected the volume gets %v", got)
			}
		})
	}
}

func TestKindsOfObstacles(t *testing.T) {
	var (
		attach = Attach{Path: "/gold", Gateway: "g"}
		read   = Attach{Path: "/gold", Snapshot: "v1", ReadOnly: true, Gateway: "g"}
		clone  = Clone{User: "ann", Path: "/gold", Name: "v1", Destination: "/c", Lazy: true, UUID: id(5)}
		dropV1 = DeleteSnapshot{User: "ann", UUID: id(1)}
		remove = Delete{User: "ann", Path: "/gold"}
	)
	for name, test := range map[string]struct {
		before  []Command
		next    Command
		cleanup bool
		clients int
	}{
		"purge":                       {[]Command{dropV1}, remove, true, 0},
		"purge and client":            {[]Command{dropV1, attach}, remove, true, 1},
		"purge and its reader":        {[]Command{read, dropV1}, remove, true, 0},
		"rollback by UUID":            {[]Command{attach}, Recover{User: "ann", Snapshot: id(1), UUID: id(3)}, false, 1},
		"reader of a cloned snapshot": {[]Command{clone, read}, DeleteSnapshot{User: "ann", UUID: id(1), Deferred: true}, false, 1},
	} {
		t.Run(name, func(t *testing.T) {
			f := openGolden(t)
			do(t, f, test.before...)
			got := obstacleTo(t, f, test.next)
			if got.Path != "/gold" || got.Cleanup != test.cleanup || len(got.Clients) != test.clients {
				t.Errorf("%+v", got)
			}
		})
	}
}

func obstacleTo(t *testing.T, f *FSM, c Command) Obstacle {
	return ask(t, f, func(s *State) (Obstacle, error) {
		_, obstacle := s.ObstacleTo(c)
		return obstacle, nil
	})
}

// A program that rotates its snapshots at the limit deletes one, and takes the next at once.
func TestSnapshotAtTheLimitAwaitsAPurge(t *testing.T) {
	t.Parallel()
	f := world(t)
	do(t, f, Upgrade{Format: Format})
	next := CreateSnapshot{User: "ann", Path: "/full", Name: "5", UUID: id(25)}
	if got := obstacleTo(t, f, next); got.Exists() {
		t.Errorf("without a deleted snapshot: %+v", got)
	}

	do(t, f, DeleteSnapshot{User: "ann", UUID: id(21)})
	if _, err := apply(t, f, next); kind(t, err) != SnapshotLimit {
		t.Fatalf("before the purge: %v", err)
	}
	if got := obstacleTo(t, f, next); !got.Cleanup {
		t.Errorf("before the purge: %+v", got)
	}
	if got := obstacleTo(t, f, CreateSnapshot{User: "ann", Path: "/a", Name: "new", UUID: id(25)}); got.Exists() {
		t.Errorf("below the limit: %+v", got)
	}
}

func TestPatientRequestRecordsOnlyALastingRefusal(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/a", Size: gib}, Attach{Path: "/a", Gateway: "g"})

	deletion := once("ann", "k", Delete{User: "ann", Path: "/a"})
	deletion.Patient = true
	if _, err := apply(t, f, deletion); !MustWait(err) || kind(t, err) != Occupied {
		t.Errorf("the deletion of an attached volume: %v", err)
	}
	if receiptOf(t, f, deletion) != nil {
		t.Error("the refusal for an obstacle is recorded")
	}

	creation := once("ann", "l", CreateDir{User: "ann", Path: "/a"})
	creation.Patient = true
	result := f.Apply([]LogEntry{{Index: f.Applied() + 1, Data: Encode(creation, Format)}})[0]
	if result.Err == nil || MustWait(result.Err) || receiptOf(t, f, creation) == nil {
		t.Errorf("a refusal without an obstacle is not final: %v", result.Err)
	}
}
