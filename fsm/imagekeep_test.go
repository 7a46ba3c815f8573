package fsm

import "testing"

// saveKeeping plays some jobs that give a number of images to keep, or none for 0. It returns their images.
func (s jobScene) saveKeeping(keep, jobs int) (images []Snapshot) {
	s.t.Helper()
	for range jobs {
		begin := newDraft()
		begin.Keep = keep
		images = append(images, s.save(begin))
	}
	return images
}

func TestVolumeRemembersItsKeep(t *testing.T) {
	s := newJobScene(t)
	images := append(s.saveKeeping(6, 4), s.saveKeeping(0, 3)...)
	s.wantImages(images[1:]...)

	discarded := newDraft()
	discarded.Keep = 1
	s.do(discarded, Unreserve{User: "ann", UUID: discarded.UUID})
	images = append(images, s.saveKeeping(0, 1)...)
	s.wantImages(images[2:]...)

	s.saveKeeping(2, 1)
	s.wantImages(s.saveKeeping(0, 2)...)
}

func TestVolumeWithoutAKeepKeepsItsCount(t *testing.T) {
	s := newJobSceneIn(t, rememberedKeepFormat-1)
	images := s.saveKeeping(30, 10)

	running := newDraft()
	s.do(running, Upgrade{Format: Format})
	images = append(images, s.do(SaveDraft{User: "ann", Draft: running.UUID}).([]Snapshot)...)
	s.wantImages(images[1:]...)

	// A held image must not raise the number.
	s.do(HoldSnapshot{User: "ann", UUID: images[1].UUID, Owner: "o", Time: sceneHour})
	images = append(images, s.saveKeeping(0, 3)...)
	s.wantImages(append(images[1:2:2], images[4:]...)...)
}
