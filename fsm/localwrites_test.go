package fsm

import (
	"slices"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func localDraft() BeginDraft {
	begin := newDraft()
	begin.LocalWrites = true
	return begin
}

// localJob returns the commands with which a job claims the local copy /v.
func localJob() (Clone, Reserve) {
	clone, reserve := privateCopy("ann"), reserveSubject
	clone.Destination, clone.LocalWrites = "/v", true
	reserve.Exclusive = true
	return clone, reserve
}

func TestLocalDraftIsSavedOnlyAfterItsUpload(t *testing.T) {
	s := newJobScene(t)
	begin := localDraft()
	draft := s.do(begin).(Reservation)
	writer := s.do(Claim{Reservation: draft.UUID}).(Grant).Token

	save := SaveDraft{User: "ann", Draft: draft.UUID}
	if _, cuts := s.State().InTheWay(draft.Volume, save); cuts {
		t.Error("the leader would cut the writer for a save that it refuses")
	}
	save.Writer = chunk.Token{Attachment: writer.Attachment, Seq: writer.Seq + 1}
	s.refuses(save, BadStatus)
	if again := s.do(begin).(Reservation); again != draft || !again.LocalWrites {
		t.Errorf("the draft was %+v, and is %+v after the refusal", draft, again)
	}

	s.do(TakeOver{User: "ann", UUID: draft.UUID}, RenewReservation{User: "ann", UUID: draft.UUID, ExpiresIn: sceneHour})
	s.refuses(save, BadStatus)
	s.refuses(Reserve{User: "ann", Path: cachePath, Machine: "n", Device: "d", After: draft.UUID, UUID: uuid.New()}, BadStatus)
	s.wantImages()

	save.Uploaded = true
	s.do(save)
	s.wantImages(s.do(save).([]Snapshot)...)
}

func TestLocalDraftThatDiesDuringItsUploadSavesNothing(t *testing.T) {
	s := newJobScene(t)
	image := s.save(newDraft())
	begin := localDraft()
	begin.ExpiresIn = 1000 * sceneHour
	writer := s.do(begin, Claim{Reservation: begin.UUID}).(Grant).Attachment

	s.do(RenewReservation{User: "ann", UUID: begin.UUID, ExpiresIn: sceneHour}, Tick{Clock: 2 * sceneHour}, Detach{Attachment: writer.ID})
	s.refuses(SaveDraft{User: "ann", Draft: begin.UUID, Uploaded: true}, NotExist)
	if s.volume(cachePath).Saved != image.UUID {
		t.Error("the head keeps the partial upload")
	}
	s.wantImages(image, s.save(newDraft()))
}

func TestRepeatCannotChangeLocalWrites(t *testing.T) {
	s := newJobScene(t)
	s.save(newDraft())
	for _, first := range []bool{false, true} {
		begin, clone := newDraft(), privateCopy("ann")
		begin.LocalWrites, clone.LocalWrites = first, first
		s.do(begin, begin, clone, clone)

		begin.LocalWrites, clone.LocalWrites = !first, !first
		s.refuses(begin, Exists)
		s.refuses(clone, Exists)
		s.do(Unreserve{User: "ann", UUID: begin.UUID})
	}
}

func TestLocalWritesNeedFormat14(t *testing.T) {
	clone, _ := localJob()
	for _, c := range []Command{clone, localDraft()} {
		if _, err := admit(c, 13); err != errNotUpgraded {
			t.Errorf("%T in format 13: %v", c, err)
		}
	}
	if save, err := admit(SaveDraft{Uploaded: true}, 13); save != (SaveDraft{}) {
		t.Errorf("format 13 admits %+v, %v", save, err)
	}
}

func TestLocalCopyServesOnlyItsJob(t *testing.T) {
	s := newJobScene(t)
	s.save(newDraft())
	clone, reserve := localJob()
	public, flattened := clone, clone
	public.Private, flattened.Lazy = false, false
	s.refuses(public, InvalidArgument)
	s.refuses(flattened, InvalidArgument)

	if disk := s.do(clone, reserve, reserve).(Reservation); !disk.LocalWrites {
		t.Errorf("the job has got %+v", disk)
	}
	if _, err := s.State().ContentOf("ann", "/v", ""); kind(t, err) != BadStatus {
		t.Errorf("a diff of the copy: %v", err)
	}
	writer := s.do(Claim{Reservation: sceneDisk}).(Grant).Attachment
	s.do(MarkVolume{User: "ann", Reservation: sceneDisk, Mark: Formatting}, MarkVolume{User: "ann", Reservation: sceneDisk},
		Detach{Attachment: writer.ID}, Unreserve{User: "ann", UUID: sceneDisk}, SetExpiry{User: "ann", Path: "/v", ExpiresIn: sceneHour})

	reserve.UUID = uuid.New()
	s.refuses(reserve, BadStatus)
}

// A local copy cannot be a column of TestInterplay, whose subject has a snapshot. This test plays the same operations.
// After each, the job dies, and the copy must end by itself.
func TestNoOperationKeepsALocalCopy(t *testing.T) {
	t.Parallel()
	always := []string{
		"ProtectVolume, off", "DisableUser", "Extend", "SetExpiry", "LabelVolume", "LimitVolume", "LowerLimit", "SetEncrypted",
		"SetPersistentVolume", "DeleteSnapshot", "DeleteSnapshot, deferred", "ReleaseSnapshot", "DeleteSnapshot of a user snapshot",
		"RemoveSchedule", "Detach", "Unreserve", "ConvertFromImages", "CancelMove", "Revive", "DeleteUser", "DeleteUser and its purge",
	}
	clone := cloneSubject(sceneHour, true)
	clone.Private, clone.LocalWrites = true, true
	_, reserve := localJob()

	s := &scene{t: t, Trial: NewTrial()}
	for _, state := range []struct {
		act
		allowed []string
	}{
		{fixed("idle", clone), []string{"Delete", "Delete, deferred", "Delete, permanent", "Delete, with images"}},
		{fixed("reserved", clone, reserve), []string{"Claim", "Supersede", "TakeOver", "MarkVolume", "RenewReservation"}},
	} {
		for i, op := range localCopyOperations(Volume{}) {
			s.cell = op.name + " (" + state.name + ")"
			s.newCluster()
			s.do(Tick{Clock: 1})
			state.play(s)
			v, err := s.State().Volume("ann", "/v")
			must(err)

			localCopyOperations(v)[i].play(s)
			allowed := slices.Contains(always, op.name) || slices.Contains(state.allowed, op.name)
			if allowed != (s.refusal == nil) {
				t.Errorf("%s has the error %v", s.cell, s.refusal)
			}
			s.checkInvariants()

			s.refusal = nil
			s.do(Tick{Clock: 2 * sceneHour})
			if v, exists := s.current(v); exists && !s.State().SkipsBackup(v) {
				t.Errorf("after %s, backups include the copy", s.cell)
			}
			s.fence()
			s.do(Tick{Clock: 3 * sceneHour})
			if _, exists := s.current(v); exists {
				t.Errorf("after %s, the copy outlasts its job", s.cell)
			}
		}
	}
}

func localCopyOperations(v Volume) []act {
	return append(operations(v),
		fixed("Clone of its content", Clone{User: "ann", Path: v.Path, Destination: "/new", Lazy: true, UUID: sceneNew, Hidden: id(30)}),
		fixed("Flatten by its task", Flatten{User: "ann", UUID: sceneTask}),
		fixed("Attach, read-only", Attach{Path: v.Path, ReadOnly: true}),
		fixed("Reserve for a takeover", Reserve{User: "ann", Path: v.Path, Machine: "n", Device: "d", After: sceneDisk, UUID: sceneNew}),
		fixed("MarkVolume for a restore", MarkVolume{User: "ann", Reservation: sceneDisk, Mark: Restoring}),
		fixed("BeginUpdate", updateSubject),
	)
}
