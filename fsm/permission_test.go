package fsm

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// An attempt is the most harmful form of a command against ann's volume /v, which the scene has prepared with a
// schedule, the scheduled snapshot /v@scheduled, and the snapshot /v@mine.
type attempt struct {
	command Command
	before  []Command // an administrator applies these after the volume has become protected
}

var (
	scheduledSnapshot = id(30)
	secondDisk        = Reserve{User: "ann", Path: "/v", Machine: "other", Device: "d", UUID: id(31), After: sceneDisk}
	stageSubject      = CommitUpdate{User: "ann", Reservation: sceneDisk, Size: gib, Stage: true}
)

// attempts has one entry for each command that acts for a user. subject is the ID of /v.
func attempts(subject chunk.VolumeID) []attempt {
	const ann, path = "ann", "/v"
	reserved := []Command{reserveSubject}
	unschedule := RemoveSchedule{User: ann, Path: path}
	converted := []Command{unschedule, ConvertToImages{User: ann, Path: path, UUID: id(32)}}
	lostRollback := VerifyVolumes{Records: []chunk.Liveness{{Volume: subject, Rollback: 1 << 50}}}
	return []attempt{
		{command: CreateVolume{User: ann, Path: "/new", Size: gib}},
		{command: Delete{User: ann, Path: path, Deferred: true}},
		{RestoreFile{User: ann, Path: "/gold"}, []Command{Delete{User: ann, Path: "/gold", Deferred: true}}},
		{command: Rename{User: ann, Path: path, Destination: "/w"}},
		{command: Extend{User: ann, Path: path, Size: 2 * gib}},
		{command: SetExpiry{User: ann, Path: path, ExpiresIn: 1}},
		{command: LabelVolume{User: ann, Path: path, Label: "l"}},
		{command: LimitVolume{User: ann, Path: path, Limit: chunk.Limit{IOPS: 1000}}},
		{command: LowerLimit{User: ann, Path: path, IOPS: 1000}},
		{command: SetEncrypted{User: ann, Path: path, Encrypted: true}},
		{command: SetPersistentVolume{User: ann, Path: path, Record: PersistentVolume{Namespace: "n", Claim: "c"}}},

		{command: CreateSnapshot{User: ann, Path: path, Name: "new", UUID: sceneNew}},
		{command: CreateSnapshots{User: ann, Group: sceneNew, Members: []Member{{Path: path, Name: "new", UUID: sceneNew}}}},
		{command: DeleteSnapshot{User: ann, UUID: scheduledSnapshot, Held: true, Deferred: true}},
		{command: HoldSnapshot{User: ann, UUID: scheduledSnapshot, Owner: "o", Time: sceneHour}},
		{command: ReleaseSnapshot{User: ann, UUID: scheduledSnapshot, Owner: "o"}},
		{command: shareImage},
		{command: UnshareSnapshot{User: ann, UUID: takeImage.UUID}},
		{command: SetSchedule{User: ann, Path: path, Every: minEvery, Keep: "1"}},
		{command: RemoveSchedule{User: ann, Path: path, Snapshots: true}},
		{command: GroupVolume{User: ann, Path: path, Group: "g"}},
		{command: Recover{User: ann, Snapshot: takeImage.UUID, UUID: sceneNew}},
		{RecoverGroup{User: ann, Path: path, Name: takeImage.Name, UUID: sceneNew}, []Command{GroupVolume{User: ann, Path: path, Group: "g"}}},

		{command: Clone{User: ann, Snapshot: scheduledSnapshot, Destination: "/new", Lazy: true, UUID: sceneNew}},
		{ResetClone{User: ann, Path: path, Volume: subject, UUID: sceneNew}, []Command{deleteImage, PurgeDone{Volume: subject, Snapshots: []uuid.UUID{takeImage.UUID}}}},
		{command: Flatten{User: ann, Path: path}},
		{CleanTask{User: ann, UUID: sceneTask}, []Command{Flatten{User: ann, Path: path}, FlattenDone{Volume: subject}}},

		{command: reserveSubject},
		{Unreserve{User: ann, UUID: sceneDisk}, reserved},
		{TakeOver{User: ann, UUID: secondDisk.UUID}, []Command{reserveSubject, secondDisk}},
		{Pair{User: ann, UUID: secondDisk.UUID}, []Command{reserveSubject, Claim{Reservation: sceneDisk}, secondDisk}},
		{MarkVolume{User: ann, Reservation: sceneDisk, Mark: Formatting}, reserved},
		{PlanCopy{User: ann, Reservation: sceneDisk, Bytes: gib}, reserved},

		{ConvertToImages{User: ann, Path: path, UUID: sceneNew}, []Command{unschedule}},
		{Rescue{User: ann, Path: path}, []Command{restoreSubject, lostRollback}},
		{command: ConvertFromImages{User: ann, Path: path}},
		{command: ConfirmImage{User: ann, Path: path, Name: takeImage.Name, UUID: sceneNew}},
		{draftSubject, converted},
		{saveSubject, append(converted, draftSubject)},
		{RenewReservation{User: ann, UUID: sceneDisk, ExpiresIn: 1}, append(converted, draftSubject)},

		{command: ExpectBackup{User: ann, Path: path, MaxAge: sceneHour}},
		{command: RecordBackup{User: ann, Snapshot: scheduledSnapshot}},
		{command: CreateStandby{Reserve: Reserve{User: ann, Path: "/new", Machine: "m", Device: "d", UUID: sceneNew}, Owner: ann, Cluster: "c", Source: "s", Parent: scheduledSnapshot}},
		{updateSubject, reserved},
		{commitSubject, []Command{reserveSubject, updateSubject}},
		{CommitStaged{User: ann, Snapshots: []uuid.UUID{uuid.NewSHA1(sceneDisk, []byte("update"))}}, []Command{reserveSubject, updateSubject, stageSubject}},
		{SetSourceDeleted{User: ann, Path: path, Deleted: true}, []Command{reserveSubject, updateSubject, commitSubject}},
		{ActivateStandby{User: ann, Path: path}, []Command{reserveSubject, updateSubject, commitSubject}},
	}
}

// The field User of these commands names an account, and not the user who acts on a volume.
var commandsAboutUsers = []string{"CreateDir", "SetQuota", "LimitSpace", "DisableUser", "DeleteUser", "AdvanceUserDeletion", "Once"}

// Each command does to a protected volume what its row in the table of commands says.
func TestPermissionsOnProtectedVolumes(t *testing.T) {
	t.Parallel()
	subject, err := attempt{}.scene(t, false).State().Volume(Root, "/v")
	must(err)
	all := attempts(subject.ID)

	for _, row := range commands[1:] {
		name := commandName(row.command)
		t.Run(name, func(t *testing.T) {
			_, namesUser := reflect.TypeOf(row.command).FieldByName("User")
			actsForUser := namesUser && !slices.Contains(commandsAboutUsers, name)
			i := slices.IndexFunc(all, func(a attempt) bool { return commandName(a.command) == name })

			switch {
			case row.protected == 0:
				t.Fatal("its row in the table of commands does not say who may run it on a protected volume")
			case row.protected == notByOwner && actsForUser:
				t.Fatal("it acts for a user, so its row cannot be notByOwner")
			case row.protected == notByOwner:
			case i < 0:
				t.Fatal("add its most harmful form to attempts")
			default:
				all[i].check(t, row.protected)
			}
		})
	}
}

func (a attempt) check(t *testing.T, who permission) {
	if _, err := a.scene(t, false).Apply(a.command); err != nil {
		t.Fatalf("it fails without protection too: %v", err)
	}

	if who == neverApplies {
		wantPermitted(t, "the preparation", false, a.prepare(t, true).refusal)
		return
	}

	asOwner := a.scene(t, true)
	before := protectedParts(asOwner.State())
	_, err := asOwner.Apply(a.command)
	wantPermitted(t, "the owner", who == ownerMay, err)
	if diff := cmp.Diff(before, protectedParts(asOwner.State())); diff != "" {
		t.Errorf("the owner has changed what protection covers (-before +after):\n%s", diff)
	}

	_, err = a.scene(t, true).Apply(ByAdmin(a.command))
	wantPermitted(t, "an administrator", who != noneMay, err)
}

func wantPermitted(t *testing.T, caller string, permitted bool, err error) {
	t.Helper()
	refusedForProtection := err != nil && strings.Contains(err.Error(), "is protected")
	switch {
	case permitted && err != nil:
		t.Errorf("%s is refused: %v", caller, err)
	case !permitted && !refusedForProtection:
		t.Errorf("%s gets %v, but protection must refuse the command", caller, err)
	}
}

// scene returns a new state in which the attempt can be made.
func (a attempt) scene(t *testing.T, protect bool) *Trial {
	t.Helper()
	s := a.prepare(t, protect)
	if s.refusal != nil {
		t.Fatalf("the preparation fails: %v", s.refusal)
	}
	return s.Trial
}

func (a attempt) prepare(t *testing.T, protect bool) *scene {
	s := &scene{t: t, Trial: NewTrial()}
	s.setUp(lifetimes[0], fixed("scheduled", takeImage, scheduleSubject, Extend{User: "ann", Path: "/v", Size: gib}))
	s.do(RunSchedule{Volume: s.v.ID, UUID: scheduledSnapshot}, ProtectVolume{Path: "/v", Protect: protect})
	for _, c := range a.before {
		s.do(ByAdmin(c))
	}
	return s
}

// protectedParts describes everything about /v that its owner must be unable to change.
func protectedParts(s *State) map[string]string {
	v, err := s.Volume(Root, "/v")
	if err != nil {
		return nil
	}

	n, _ := load[Snapshot](s, scheduledSnapshot[:])
	return map[string]string{
		"identity": fmt.Sprint(v.ID, v.User, v.Protection, v.Group),
		"life":     fmt.Sprint(v.Deleting, v.Expiry),
		"content":  fmt.Sprint(v.Recovered, v.Mark, v.Restored),
		"schedule": fmt.Sprint(v.Schedule),
		"backups":  fmt.Sprint(v.BackedUp, v.BackupAge),
		"snapshot": fmt.Sprint(n.UUID, n.Name, n.Status, n.Hidden, n.Until, n.MadeBy),
	}
}
