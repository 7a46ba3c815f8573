package fsm

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func freshDraft() BeginDraft {
	begin := newDraft()
	begin.Fresh = true
	return begin
}

// convertClone creates the volume as a clone, and returns its first image.
func (s jobScene) convertClone() Snapshot {
	return s.do(CreateVolume{User: "ann", Path: "/source", Size: gib},
		Clone{User: "ann", Path: "/source", Destination: cachePath, Lazy: true, UUID: uuid.New(), Hidden: uuid.New()},
		ConvertToImages{User: "ann", Path: cachePath, UUID: uuid.New()}).([]Snapshot)[0]
}

// fail plays a job that fails, and returns the layer that it has written.
func (s jobScene) fail(begin BeginDraft) chunk.Seq {
	s.t.Helper()
	writer := s.do(begin, Claim{Reservation: begin.UUID}).(Grant)
	s.do(Unreserve{User: "ann", UUID: begin.UUID}, Detach{Attachment: writer.Attachment.ID})
	return writer.Token.Seq
}

// wantHead checks that the head has exactly the layers of an image.
func (s jobScene) wantHead(image Snapshot) {
	s.t.Helper()
	if v := s.volume(cachePath); !slices.Equal(v.Lineage.Freeze(v.Seq-1), image.Lineage) {
		s.t.Errorf("the head sees %v, but the image sees %v", v.Lineage, image.Lineage)
	}
}

func (s jobScene) nextPurge() Purge {
	p, err := s.State().Purge(s.volume(cachePath).ID)
	must(err)
	return p
}

// wantFreed checks whether the next purge frees a layer.
func (s jobScene) wantFreed(layer chunk.Seq, want bool) {
	s.t.Helper()
	p := s.nextPurge()
	visited := p.Volume.Garbage != 0 && overlaps(p.Ranges, chunk.Range{From: layer, To: layer})
	seen := slices.ContainsFunc(p.Views, func(v *chunk.View) bool { return v.Lineage().Sees(layer) })
	if got := visited && !seen; got != want {
		s.t.Errorf("a purge frees layer %d: %v, want %v", layer, got, want)
	}
}

func TestFailedDraftIsFreedAfterItsFence(t *testing.T) {
	const discard, expire, fence = 0, 1, 2
	for name, order := range map[string][2]int{
		"discarded": {discard, fence}, "expired": {expire, fence}, "closed and discarded": {fence, discard}, "closed and expired": {fence, expire},
	} {
		t.Run(name, func(t *testing.T) {
			s := newJobScene(t)
			image, begin := s.save(newDraft()), newDraft()
			begin.Size = 2 * gib
			writer := s.do(begin, Claim{Reservation: begin.UUID}).(Grant)
			steps := []Command{discard: Unreserve{User: "ann", UUID: begin.UUID}, expire: Tick{Clock: 2 * sceneHour}, fence: Detach{Attachment: writer.Attachment.ID}}

			s.do(steps[order[0]])
			s.wantFreed(writer.Token.Seq, false)
			s.do(steps[order[1]])
			s.wantFreed(writer.Token.Seq, true)
			s.wantHead(image)
			if got := s.State().account("ann").Size; got != gib {
				t.Errorf("ann still has %d provisioned bytes", got)
			}
		})
	}
}

func TestFailedFirstDraftIsFreed(t *testing.T) {
	s := newJobScene(t)
	s.wantFreed(s.fail(newDraft()), true)
}

func TestRevivedHeadIsNeverCleaned(t *testing.T) {
	for name, format := range map[string]uint64{"revived before the upgrade": 13, "revived after it": Format} {
		t.Run(name, func(t *testing.T) {
			s := newJobSceneIn(t, format)
			images := []Snapshot{s.save(newDraft()), s.save(newDraft())}
			begin := newDraft()
			writer := s.do(begin, Claim{Reservation: begin.UUID}).(Grant)
			s.revive()
			for _, n := range images {
				s.do(ConfirmImage{User: "ann", Path: cachePath, Name: n.Name, UUID: uuid.New()})
			}

			s.do(Upgrade{Format: Format}, withdraw(images[1]))
			s.wantWarning(withdraw(images[0]), "image confirm")
			s.refuses(ConvertFromImages{User: "ann", Path: cachePath}, BadStatus)
			current := s.do(ConfirmImage{User: "ann", Path: cachePath, UUID: uuid.New()}).([]Snapshot)[0]
			if !current.Lineage.Sees(writer.Token.Seq) {
				t.Errorf("the current content %v has lost layer %d", current.Lineage, writer.Token.Seq)
			}
		})
	}
}

// A restore upgrades the metadata before it revives it, so that upgrade cleans a head to which later jobs have saved.
func TestUpgradeBeforeARevivalKeepsLaterSaves(t *testing.T) {
	lost := newJobSceneIn(t, 13)
	lost.save(newDraft())
	lost.fail(newDraft())
	later := lost.save(newDraft())

	t.Run("restored", func(t *testing.T) {
		s := newJobSceneIn(t, 13)
		s.save(newDraft())
		s.fail(newDraft())
		s.do(Upgrade{Format: Format})
		s.revive()
		if head := s.volume(cachePath).Lineage; !slices.Equal(head.Freeze(later.Seq), later.Lineage) {
			t.Errorf("the head sees %v, but the lost image saw %v", head, later.Lineage)
		}
	})
}

func TestUpgradeKeepsADeletedLastImage(t *testing.T) {
	s := newJobSceneIn(t, 13)
	image := s.save(newDraft())
	s.do(withdraw(image), Upgrade{Format: Format}, ConvertFromImages{User: "ann", Path: cachePath})
	s.wantHead(image)
}

// Version 0.10.0 wrote the fixture. Each of its image volumes has one image, and then had a failed job. That job was a
// fresh one on the clones /lazy and /flattening.
func TestUpgradeCleansTheHeadsOfTheLastRelease(t *testing.T) {
	t.Parallel()
	f := openReleased(t, "testdata/206d75c5/leftovers.gz")
	paths := []string{"/plain", "/lazy", "/flattening"}
	var before []Volume
	for _, path := range paths {
		before = append(before, volume(t, f, path))
	}

	do(t, f, Upgrade{Format: Format})
	for _, old := range before {
		v, unsaved := volume(t, f, old.Path), chunk.Range{From: old.Seq - 1, To: old.Seq}
		if want := chunk.NewLineage().Freeze(1).Rollback(old.Seq + 1); !slices.Equal(v.Lineage, want) || !v.awaitsPurge(unsaved) {
			t.Errorf("%s saw %v and sees %v, want %v; its garbage is %v", v.Path, old.Lineage, v.Lineage, want, v.Dirty)
		}
	}
	must(f.Check())
}

func TestQuotaRefusalOfADraftNamesTheWayOut(t *testing.T) {
	s := newJobScene(t)
	s.save(newDraft())
	s.do(LimitSpace{User: "ann", Quota: gib}, NoteSpace{Users: []Taken{{"ann", gib}}})
	if _, err := s.Apply(freshDraft()); kind(t, err) != OverQuota || !strings.Contains(err.Error(), "volume delete /ci/cache --images") {
		t.Errorf("the draft returned %v", err)
	}
	s.do(deleteWithImages)
}

func TestQuotaRefusalWithoutAnImageAdvisesNoSnapshotDelete(t *testing.T) {
	for advice, prepare := range map[string]func(jobScene){
		"volume delete /ci/cache --images --now": func(s jobScene) { s.do(withdraw(s.save(newDraft()))) },
		"retry in a few minutes":                 func(s jobScene) { s.fail(newDraft()) },
	} {
		t.Run(advice, func(t *testing.T) {
			s := newJobScene(t)
			prepare(s)
			s.do(LimitSpace{User: "ann", Quota: gib}, NoteSpace{Users: []Taken{{"ann", gib}}})

			_, err := s.Apply(freshDraft())
			if kind(t, err) != OverQuota || !strings.Contains(err.Error(), advice) || strings.Contains(err.Error(), "delete old images") {
				t.Errorf("the draft returned %v, want the advice %q", err, advice)
			}
		})
	}
}

func TestClonesOfDeletedImagesAreReportedEarly(t *testing.T) {
	s := newJobScene(t)
	first := s.wantCopyOf("ann", s.save(newDraft()))
	for saves := 1; ; saves++ {
		crowded, _ := s.State().CrowdedImageVolumes(everything)
		if len(crowded) == 0 {
			s.wantCopyOf("ann", s.save(newDraft()))
			continue
		}

		c := crowded[0]
		if saves != 514 || c.Clones != saves-defaultKeep || c.Oldest[0] != first.Path {
			t.Errorf("after %d saves: %+v", saves, c)
		}
		return
	}
}
