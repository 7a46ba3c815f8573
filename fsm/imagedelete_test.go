package fsm

import (
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/internal/phrase"
)

var deleteWithImages = Delete{User: "ann", Path: cachePath, Images: true}

func withdraw(n Snapshot) DeleteSnapshot {
	return DeleteSnapshot{User: "ann", UUID: n.UUID, Deferred: true}
}

func holdForBackup(n Snapshot) HoldSnapshot {
	return HoldSnapshot{User: "ann", UUID: n.UUID, Owner: phrase.BackupHold + "r", Time: sceneHour}
}

// wantWarning applies c, whose warning must contain a text. If the text is empty, c must not warn.
func (s jobScene) wantWarning(c Command, text string) {
	s.t.Helper()
	got := WarningOf(s.do(c))
	if !strings.Contains(got, text) || (got == "") != (text == "") {
		s.t.Errorf("%T warns %q, want %q", c, got, text)
	}
}

func TestHeadKeepsTheLastImageUntilADraft(t *testing.T) {
	for name, prepare := range map[string]func(jobScene, Snapshot){
		"unused":           func(jobScene, Snapshot) {},
		"cloned":           func(s jobScene, n Snapshot) { s.wantCopyOf("ann", n) },
		"held by a backup": func(s jobScene, n Snapshot) { s.do(holdForBackup(n)) },
		"a job has failed": func(s jobScene, _ Snapshot) { s.fail(freshDraft()) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newJobScene(t)
			last, bad := s.save(newDraft()), s.save(newDraft())
			s.wantWarning(withdraw(bad), "")
			s.wantFreed(bad.Seq, true)

			prepare(s, last)
			s.wantWarning(withdraw(last), "last image")
			s.wantHead(last)

			unsaved := s.fail(newDraft())
			s.wantWarning(ConvertFromImages{User: "ann", Path: cachePath}, "no image")
			if head := s.volume(cachePath).Lineage; head.Sees(unsaved) || head.Sees(last.Seq) {
				t.Errorf("the head still sees %v", head)
			}
		})
	}
}

func TestRefusalOfACopyNamesTheKeptContent(t *testing.T) {
	s := newJobScene(t)
	s.do(withdraw(s.save(newDraft())))
	if _, err := s.State().imageFor("ann", cachePath); kind(t, err) != NotExist || !strings.Contains(err.Error(), "image disable /ci/cache") {
		t.Errorf("the copy returned %v", err)
	}
}

func TestLastImageDeletedDuringADraftKeepsNoWrites(t *testing.T) {
	s := newJobScene(t)
	image, begin := s.save(newDraft()), newDraft()
	writer := s.do(begin, Claim{Reservation: begin.UUID}).(Grant)
	s.wantWarning(withdraw(image), "empty unless that job saves; a running job has begun from it")
	s.do(Unreserve{User: "ann", UUID: begin.UUID}, Detach{Attachment: writer.Attachment.ID})
	s.wantFreed(writer.Token.Seq, true)
}

func TestDeletionsWaitForTheFenceOfAJob(t *testing.T) {
	s := newJobScene(t)
	image, begin := s.save(newDraft()), newDraft()
	writer := s.do(begin, Claim{Reservation: begin.UUID}).(Grant)
	wantWait := func(want bool) {
		t.Helper()
		for _, c := range []Command{withdraw(image), deleteWithImages} {
			if _, got := s.State().Obstructed(c); got != want {
				t.Errorf("%T waits: %v", c, got)
			}
		}
	}

	wantWait(false)
	s.do(Unreserve{User: "ann", UUID: begin.UUID})
	wantWait(true)
	s.do(Detach{Attachment: writer.Attachment.ID})
	wantWait(false)
}

func TestOnlyTheNewestImageWarnsOfGuests(t *testing.T) {
	s, begin := newJobScene(t), newDraft()
	begin.With = []string{"db", "web"}
	oldest, previous, newest := s.save(begin), s.save(newDraft()), s.save(newDraft())
	unshare := func(n Snapshot) Command { return UnshareSnapshot{User: "ann", UUID: n.UUID, With: []string{"web"}} }

	s.wantWarning(unshare(oldest), "")
	s.wantWarning(unshare(newest), `no longer shared with "web", and still build on`)
	s.wantWarning(withdraw(newest), `also shared with "web", but later saves are not`)
	s.wantWarning(withdraw(previous), "")
}

func TestDeletionWithImagesChecksFirst(t *testing.T) {
	s := newJobScene(t)
	oldest, older, newest := s.save(newDraft()), s.save(newDraft()), s.save(newDraft())
	s.refuses(Delete{User: "ann", Path: cachePath}, UnderSnapshot)

	draft, clone := newDraft(), privateCopy("ann")
	reader := Reserve{User: "ann", Path: cachePath, Snapshot: older.Name, Machine: "m", Device: "d", UUID: uuid.New()}
	for _, obstacle := range []struct {
		begin, end Command
		want       Kind
	}{
		{draft, Unreserve{User: "ann", UUID: draft.UUID}, Reserved},
		{reader, Unreserve{User: "ann", UUID: reader.UUID}, Reserved},
		{clone, Delete{User: "ann", Path: clone.Destination}, UnderSnapshot},
		{HoldSnapshot{User: "ann", UUID: older.UUID, Owner: "o", Time: sceneHour}, ReleaseSnapshot{User: "ann", UUID: older.UUID, Owner: "o"}, SnapshotInUse},
	} {
		s.do(obstacle.begin)
		s.refuses(deleteWithImages, obstacle.want)
		s.wantImages(oldest, older, newest)
		s.do(obstacle.end)
	}

	id := s.volume(cachePath).ID
	s.do(withdraw(oldest), holdForBackup(older), holdForBackup(newest))
	running := s.nextPurge()
	s.do(deleteWithImages, deleteWithImages, running.Done())
	s.do(RestoreFile{User: "ann", Path: s.State().volume(id).Path})
	s.wantImages(newest)
	s.wantHead(newest)

	s.do(ConvertFromImages{User: "ann", Path: cachePath})
	s.refuses(deleteWithImages, UnderSnapshot)
}

func TestUndoOfADoubtfulVolumeHasAllImages(t *testing.T) {
	s := newJobScene(t)
	older, newer := s.save(newDraft()), s.save(newDraft())
	s.revive()
	s.do(deleteWithImages)
	s.do(RestoreFile{User: "ann", Path: s.State().volume(older.Volume).Path})
	s.wantImages(older, newer)
	s.wantDoubtful(1)
}

func TestDoubtfulLastImageIsNotKept(t *testing.T) {
	s := newJobScene(t)
	older, newer := s.save(newDraft()), s.save(newDraft())
	s.revive()
	s.fail(freshDraft())
	s.wantWarning(withdraw(newer), "")
	s.wantWarning(withdraw(older), "last image, and was not confirmed")
	s.wantFreed(older.Seq, true)
}

func TestLastImageDeletedInTheRecycleBinIsKept(t *testing.T) {
	s := newJobScene(t)
	last := s.save(newDraft())
	s.do(deleteWithImages)
	s.wantWarning(withdraw(last), "restore the volume, and run localsnap image disable "+cachePath)

	s.do(RestoreFile{User: "ann", Path: s.State().volume(last.Volume).Path})
	s.wantWarning(ConvertFromImages{User: "ann", Path: cachePath}, "")
	if head := s.volume(cachePath).Lineage; !head.Sees(last.Seq) {
		t.Errorf("the head %v has lost layer %d", head, last.Seq)
	}
}

// A clone keeps the deleted image, but no rollback can return to that.
func TestRollbackOfKeptContentHasAnUndo(t *testing.T) {
	s := newJobScene(t)
	older := s.do(CreateVolume{User: "ann", Path: cachePath, Size: gib},
		CreateSnapshot{User: "ann", Path: cachePath, Name: "older", UUID: uuid.New(), MadeBy: ByBackup}).(Snapshot)
	last := s.do(ConvertToImages{User: "ann", Path: cachePath, UUID: uuid.New()}).([]Snapshot)[0]
	s.wantCopyOf("ann", last)
	s.do(withdraw(last), ConvertFromImages{User: "ann", Path: cachePath})

	if task := s.do(Recover{User: "ann", Snapshot: older.UUID, UUID: uuid.New()}).(Task); task.Undo == "" {
		t.Error("the rollback has dropped the content without an undo snapshot")
	}
}
