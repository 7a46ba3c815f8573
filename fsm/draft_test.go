package fsm

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A jobScene has ann's directory /ci. Its jobs use the volume /ci/cache.
type jobScene struct{ protectedGroup }

const cachePath = "/ci/cache"

func newJobScene(t *testing.T) jobScene { return newJobSceneIn(t, Format) }

func newJobSceneIn(t *testing.T, format uint64) jobScene {
	t.Parallel()
	s := jobScene{protectedGroup{NewTrial(), t}}
	s.do(InitCluster{Settings: DefaultSettings(id(1))}, Upgrade{Format: format}, register(1, ""),
		CreatePool{Name: DefaultPool, Copysets: rangeOn(1, 0, 1, 1)}, CreateDir{User: "ann", Path: "/ci"})
	return s
}

func newDraft() BeginDraft {
	return BeginDraft{User: "ann", Path: cachePath, Size: gib, Machine: "m", Device: uuid.NewString(), UUID: uuid.New(), ExpiresIn: sceneHour}
}

// save plays a job that succeeds, and returns its image.
func (s jobScene) save(begin BeginDraft) Snapshot {
	s.t.Helper()
	s.do(begin)
	s.do(Detach{Attachment: s.do(Claim{Reservation: begin.UUID}).(Grant).Attachment.ID})
	return s.do(SaveDraft{User: "ann", Draft: begin.UUID}).([]Snapshot)[0]
}

func (s jobScene) wantImages(want ...Snapshot) {
	s.t.Helper()
	names := func(images []Snapshot) (all []string) {
		for _, n := range images {
			all = append(all, n.Name)
		}
		return all
	}
	if diff := cmp.Diff(names(want), names(s.State().userSnapshots(s.volume(cachePath)))); diff != "" {
		s.t.Errorf("the images (-want +got):\n%s", diff)
	}
}

func privateCopy(user string) Clone {
	return Clone{User: user, Path: cachePath, Image: true, Destination: "/" + uuid.NewString(), Lazy: true, UUID: uuid.New(),
		ExpiresIn: sceneHour, Disposable: true, Private: true}
}

func (s jobScene) wantCopyOf(user string, want Snapshot) Volume {
	s.t.Helper()
	c := privateCopy(user)
	s.do(c)
	v := s.volume(c.Destination)
	if v.Parent != want.UUID {
		s.t.Errorf("%s has got snapshot %s, want %s", user, v.Parent, want.Name)
	}
	return v
}

func TestDraftCreatesAVolumeOnlyInTheUsersDirectory(t *testing.T) {
	s := newJobScene(t)
	for _, c := range []struct {
		change func(*BeginDraft)
		want   Kind
	}{
		{func(c *BeginDraft) { c.Path = "/cache" }, NotOwner},
		{func(c *BeginDraft) { c.User = "bob" }, NotOwner},
		{func(c *BeginDraft) { c.Size = 0 }, NotExist},
		{func(c *BeginDraft) { c.Name = "v1" }, NotExist},
		{func(c *BeginDraft) { c.ExpiresIn = 0 }, InvalidArgument},
		{func(c *BeginDraft) { c.Keep = 1 << 20 }, InvalidArgument},
		{func(c *BeginDraft) { c.With = []string{""} }, InvalidArgument},
	} {
		begin := newDraft()
		c.change(&begin)
		s.refuses(begin, c.want)
	}

	begin := newDraft()
	if first, again := s.do(begin).(Reservation), s.do(begin).(Reservation); first.UUID != again.UUID || !first.IsDraft() {
		t.Errorf("the drafts are %+v and %+v", first, again)
	}
	s.refuses(newDraft(), Reserved)
	s.refuses(privateCopy("ann"), NotExist)
}

func TestSavesKeepTheirLastImages(t *testing.T) {
	s := newJobScene(t)
	s.do(CreateVolume{User: "ann", Path: cachePath, Size: gib})
	s.refuses(newDraft(), BadStatus)
	first := s.do(ConvertToImages{User: "ann", Path: cachePath, UUID: uuid.New()}).([]Snapshot)[0]

	held := s.save(newDraft())
	s.do(HoldSnapshot{User: "ann", UUID: held.UUID, Owner: "o", Time: sceneHour})
	cloned := s.save(newDraft())
	job := s.wantCopyOf("ann", cloned)
	s.save(newDraft())
	a, b, c := s.save(newDraft()), s.save(newDraft()), s.save(newDraft())
	s.wantImages(first, held, a, b, c)
	if parent := s.State().snapshot(job.Parent); !parent.Hidden || parent.Status != SnapshotDone {
		t.Errorf("the running job has lost its image: %+v", parent)
	}

	s.do(ReleaseSnapshot{User: "ann", UUID: held.UUID, Owner: "o"})
	one := newDraft()
	one.Keep = 1
	s.wantImages(first, s.save(one))
}

func TestSaveKeepsTheGuests(t *testing.T) {
	s := newJobScene(t)
	s.save(newDraft())
	s.refuses(privateCopy("web"), NotExist)

	begin := newDraft()
	begin.With = []string{"web", "ann", "db"}
	s.save(begin)
	s.wantCopyOf("web", s.save(newDraft()))

	asGuest := newDraft()
	asGuest.User = "web"
	s.refuses(asGuest, NotOwner)

	begin = newDraft()
	begin.With = []string{"db"}
	if got := s.save(begin).Share.Users; !slices.Equal(got, begin.With) {
		t.Errorf("the guests are %q", got)
	}
}

func TestUntrimmedDraftGetsNoGuests(t *testing.T) {
	s := newJobScene(t)
	untrimmed := func(begin BeginDraft) SaveDraft {
		s.do(begin)
		s.do(Detach{Attachment: s.do(Claim{Reservation: begin.UUID}).(Grant).Attachment.ID})
		return SaveDraft{User: "ann", Draft: begin.UUID, Untrimmed: true}
	}
	s.do(untrimmed(newDraft()))

	named := newDraft()
	named.With = []string{"web"}
	s.refuses(untrimmed(named), BadStatus)
	s.do(SaveDraft{User: "ann", Draft: named.UUID})

	inheriting := newDraft()
	s.refuses(untrimmed(inheriting), BadStatus)
}

func TestDraftChecksWhatCouldFailItsSave(t *testing.T) {
	s := newJobScene(t)
	s.save(newDraft())
	s.do(SetQuota{User: "ann", Quota: 2 * gib})
	larger := newDraft()
	larger.Size = 3 * gib
	s.refuses(larger, OverQuota)

	larger.Size = 2 * gib
	s.do(larger, SetQuota{User: "ann", Quota: gib})
	if image := s.do(SaveDraft{User: "ann", Draft: larger.UUID}).([]Snapshot)[0]; image.Size != 2*gib {
		t.Errorf("the image has %d bytes", image.Size)
	}
	s.refuses(newDraft(), OverQuota)

	s.do(SetQuota{User: "ann"})
	for range s.State().Settings().SnapshotLimit - 2 {
		s.wantCopyOf("ann", s.save(newDraft()))
	}
	s.refuses(newDraft(), SnapshotLimit)
}

func TestEveryOtherEndFencesTheDraft(t *testing.T) {
	for name, end := range map[string]func(draft uuid.UUID) Command{
		"discarded": func(draft uuid.UUID) Command { return Unreserve{User: "ann", UUID: draft} },
		"expired":   func(uuid.UUID) Command { return Tick{Clock: 2 * sceneHour} },
		"restored":  func(uuid.UUID) Command { return Revive{Time: 1 << 40, Chunkservers: 1} },
	} {
		t.Run(name, func(t *testing.T) {
			s := newJobScene(t)
			image, begin := s.save(newDraft()), newDraft()
			writer := s.do(begin, Claim{Reservation: begin.UUID}).(Grant)
			renew := RenewReservation{User: "ann", UUID: begin.UUID, ExpiresIn: sceneHour, Clock: sceneHour}
			s.do(renew, Tick{Clock: 2*sceneHour - 1})
			if s.State().Ended(writer.Attachment) || s.State().TickDeadline() != 2*sceneHour {
				t.Fatal("the renewal has not moved the expiry")
			}

			s.do(end(begin.UUID))
			if !s.State().Ended(writer.Attachment) {
				t.Error("the leader would not fence the writer")
			}
			s.refuses(renew, NotExist)
			s.refuses(SaveDraft{User: "ann", Draft: begin.UUID, Writer: chunk.Token{Attachment: writer.Attachment.ID, Seq: writer.Token.Seq + 1}}, NotExist)
			s.do(ConfirmImage{User: "ann", Path: cachePath, Name: image.Name, UUID: uuid.New()})
			s.refuses(newDraft(), Occupied)

			s.do(Detach{Attachment: writer.Attachment.ID}, newDraft())
			if s.volume(cachePath).Lineage.Sees(writer.Token.Seq) {
				t.Error("the next draft sees the unsaved writes")
			}
			s.wantImages(image)
		})
	}
}

func TestImageVolumeRefusesOtherClients(t *testing.T) {
	s := newJobScene(t)
	image, begin := s.save(newDraft()), newDraft()
	reserve := Reserve{User: "ann", Path: cachePath, Machine: "m", Device: "other", UUID: uuid.New()}
	others := []Command{
		Attach{Path: cachePath}, Attach{Path: cachePath, ReadOnly: true}, reserve,
		CreateSnapshot{User: "ann", Path: cachePath, Name: "s", UUID: uuid.New(), MadeBy: ByBackup},
		Clone{User: "ann", Path: cachePath, Destination: "/c", UUID: uuid.New(), Hidden: uuid.New()},
		Recover{User: "ann", Snapshot: image.UUID, UUID: uuid.New()},
		ProtectVolume{Path: cachePath, Protect: true}, GroupVolume{User: "ann", Path: cachePath, Group: "g"},
		SetSchedule{User: "ann", Path: cachePath, Every: sceneHour, Keep: "1"},
	}
	for _, c := range others {
		s.refuses(c, BadStatus)
	}

	s.do(begin)
	after, with := reserve, reserve
	after.After, with.With = begin.UUID, begin.UUID
	for _, c := range append(others, after, with) {
		s.refuses(c, BadStatus)
	}
	s.refuses(ConvertFromImages{User: "ann", Path: cachePath}, Reserved)
	s.wantCopyOf("ann", image)
}

func TestEncryptedVolumeStaysEncrypted(t *testing.T) {
	s := newJobScene(t)
	begin := newDraft()
	s.do(begin, SetEncrypted{User: "ann", Path: cachePath, Encrypted: true}, SaveDraft{User: "ann", Draft: begin.UUID})

	fresh := newDraft()
	fresh.Fresh = true
	if draft := s.do(fresh).(Reservation); !draft.Encrypted || draft.Draft.Base != "" {
		t.Errorf("the fresh draft is %+v", draft)
	}
	s.refuses(SetEncrypted{User: "ann", Path: cachePath}, BadStatus)
}

// revive restores the metadata, locates the replicas, and ends the placeholders of unknown writers.
func (s jobScene) revive() { s.reviveWith(Revive{}) }

func (s jobScene) reviveWith(c Revive) {
	c.Time, c.Chunkservers = 1<<40, 1
	s.do(c)
	located := rangeOn(1, 0, 1, 1)
	located[0].Epoch = 1<<40 + 1
	s.do(Reconfigure{Pool: DefaultPool, Copysets: located})
	for _, a := range s.State().Attachments() {
		s.do(Detach{Attachment: a.ID})
	}
}

func TestRestoredImagesAwaitTheirOwner(t *testing.T) {
	for name, confirm := range map[string]func(s jobScene, older Snapshot) Snapshot{
		"an image": func(s jobScene, older Snapshot) Snapshot {
			return s.do(ConfirmImage{User: "ann", Path: cachePath, Name: older.Name, UUID: uuid.New()}).([]Snapshot)[0]
		},
		"the current content": func(s jobScene, _ Snapshot) Snapshot {
			return s.do(ConfirmImage{User: "ann", Path: cachePath, UUID: uuid.New()}).([]Snapshot)[0]
		},
		"a fresh start": func(s jobScene, _ Snapshot) Snapshot {
			failed, fresh := newDraft(), newDraft()
			failed.Fresh, fresh.Fresh = true, true
			s.do(failed, Unreserve{User: "ann", UUID: failed.UUID})
			s.refuses(ConfirmImage{User: "ann", Path: cachePath, UUID: uuid.New()}, BadStatus)
			s.refuses(newDraft(), BadStatus)
			return s.save(fresh)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, begin := newJobScene(t), newDraft()
			begin.With = []string{"web"}
			older, newer := s.save(begin), s.save(newDraft())
			s.revive()

			readNewer := Attach{Path: cachePath, Snapshot: newer.Name, ReadOnly: true}
			for _, c := range []Command{privateCopy("ann"), privateCopy("web"), newDraft(), readNewer, ConvertFromImages{User: "ann", Path: cachePath},
				Clone{User: "ann", Snapshot: newer.UUID, Destination: "/c", UUID: uuid.New()},
				Reserve{User: "ann", Path: cachePath, Snapshot: newer.Name, Machine: "m", Device: "d", UUID: uuid.New()}} {
				if _, err := s.Apply(c); err == nil || !strings.Contains(err.Error(), "the metadata was restored") {
					t.Errorf("%T returned %v", c, err)
				}
			}
			s.wantDoubtful(1)

			confirmed := confirm(s, older)
			s.wantDoubtful(0)
			s.wantCopyOf("ann", confirmed)
			s.wantCopyOf("web", confirmed)
			s.refuses(readNewer, BadStatus)

			draft := s.do(newDraft()).(Reservation)
			if head := s.volume(cachePath); draft.Draft.Base != confirmed.Name || !slices.Equal(head.Lineage.Freeze(head.Seq-1), confirmed.Lineage) {
				t.Errorf("the next draft begins with %q, and sees %v instead of %v", draft.Draft.Base, head.Lineage, confirmed.Lineage)
			}
		})
	}
}

func (s jobScene) wantDoubtful(want int) {
	s.t.Helper()
	if _, got, _ := s.State().ImageVolumes("ann", true, everything); got != want {
		s.t.Errorf("%d volumes are in doubt, want %d", got, want)
	}
}

func TestPrivateCopyEndsWithItsDisk(t *testing.T) {
	s := newJobScene(t)
	image := s.save(newDraft())
	for name, end := range map[string]func(Reserve) []Command{
		"detached": func(r Reserve) []Command {
			return []Command{Unreserve{User: "ann", UUID: r.UUID}, Tick{Clock: s.State().Clock()}}
		},
		"deleted": func(r Reserve) []Command {
			return []Command{Unreserve{User: "ann", UUID: r.UUID}, Delete{User: "ann", Path: r.Path}}
		},
		"expired": func(Reserve) []Command { return []Command{Tick{Clock: s.State().Clock() + 2*sceneHour}} },
	} {
		s.do(Tick{Clock: s.State().Clock() + 1})
		v := s.wantCopyOf("ann", image)
		disk := Reserve{User: "ann", Path: v.Path, Machine: "m", Device: "d", UUID: uuid.New(), Exclusive: true}
		renew := RenewReservation{User: "ann", UUID: disk.UUID, ExpiresIn: 2 * sceneHour}
		s.do(disk, renew, Tick{Clock: s.State().Clock() + sceneHour})
		s.refuses(Reserve{User: "ann", Path: v.Path, Machine: "other", Device: "d", UUID: uuid.New(), After: disk.UUID}, Unsupported)

		s.do(end(disk)...)
		s.refuses(renew, NotExist)
		if !s.State().volume(v.ID).Purging {
			t.Errorf("%s: the copy is not purged", name)
		}
		if events := s.State().Events(); slices.ContainsFunc(events, Event.NotesExpiry) {
			t.Errorf("%s: the job has left a note: %+v", name, events)
		}
	}
}

// The oldest layer of a clone shows its source, and no rollback can hide that layer.
func TestFreshDraftOfACloneMustBeFormatted(t *testing.T) {
	s := newJobScene(t)
	s.convertClone()

	fresh := freshDraft()
	s.do(Detach{Attachment: s.do(fresh, Claim{Reservation: fresh.UUID}).(Grant).Attachment.ID})
	s.refuses(SaveDraft{User: "ann", Draft: fresh.UUID}, BadStatus)
	s.do(MarkVolume{User: "ann", Reservation: fresh.UUID}, SaveDraft{User: "ann", Draft: fresh.UUID})
}

// A move reads each snapshot. If it began with one in doubt, it could not finish, and would keep all drafts out.
func TestMoveWaitsUntilNoSnapshotIsInDoubt(t *testing.T) {
	s := newJobScene(t)
	s.do(register(2, "ssd"), AddPool{Name: "fast", Class: "ssd", Replicas: 1, Copysets: rangeOn(2, 1, 1, 1)})
	older, newer := s.save(newDraft()), s.save(newDraft())
	s.revive()
	s.do(register(1, ""), register(2, "ssd"))
	s.do(ConfirmImage{User: "ann", Path: cachePath, Name: newer.Name, UUID: uuid.New()})

	move := BeginMove{Path: cachePath, Pool: "fast", Mover: uuid.New()}
	for _, before := range []Command{Tick{Clock: 1}, ConvertFromImages{User: "ann", Path: cachePath}} {
		s.do(before)
		if _, err := s.Apply(move); err == nil || !strings.Contains(err.Error(), cachePath+"@"+older.Name) {
			t.Fatalf("after %T, the move returned %v", before, err)
		}
	}
	s.do(DeleteSnapshot{User: "ann", UUID: older.UUID}, move)
}

func TestSavesKeepTheConfirmedContent(t *testing.T) {
	s := newJobScene(t)
	s.save(newDraft())
	s.revive()
	confirmed := s.do(ConfirmImage{User: "ann", Path: cachePath, UUID: uuid.New()}).([]Snapshot)[0]

	one := newDraft()
	one.Keep = 1
	s.wantImages(confirmed, s.save(one))
}

func TestActivationChecksTheConversionOfAReadOnlyVolume(t *testing.T) {
	s := newJobScene(t)
	s.do(CreateVolume{User: "ann", Path: cachePath, Size: gib})
	s.do(CommitUpdate{User: "ann", Reservation: s.beginUpdate(cachePath), Size: gib, ReadOnly: true},
		ConvertToImages{User: "ann", Path: cachePath, UUID: uuid.New(), AtActivation: true},
		GroupVolume{User: "ann", Path: cachePath, Group: "g"})
	s.refuses(ActivateStandby{User: "ann", Path: cachePath}, BadStatus)
}

func TestLatestSaveIsNewestAfterTheClockStepsBack(t *testing.T) {
	s := newJobScene(t)
	for _, now := range []uint64{2 * sceneHour, sceneHour} {
		begin := newDraft()
		s.do(begin)
		saved := s.do(SaveDraft{User: "ann", Draft: begin.UUID, Time: now}).([]Snapshot)[0]
		s.wantCopyOf("ann", saved)
	}
}
