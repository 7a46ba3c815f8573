package fsm

import (
	"strings"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

var flattenCache = Flatten{User: "ann", Path: cachePath}

// saveFresh plays a job that formats its draft and saves it.
func (s jobScene) saveFresh() Snapshot {
	begin := freshDraft()
	return s.do(begin, MarkVolume{User: "ann", Reservation: begin.UUID}, SaveDraft{User: "ann", Draft: begin.UUID}).([]Snapshot)[0]
}

func TestFreshDraftOfACloneSeesTheFlattenLayer(t *testing.T) {
	s := newJobScene(t)
	s.convertClone()
	if image := s.saveFresh(); !image.Lineage.Sees(chunk.FlattenSeq) {
		t.Errorf("the image sees %v", image.Lineage)
	}
	s.do(freshDraft(), flattenCache)
	s.refuses(CancelFlatten{Volume: s.volume(cachePath).ID}, Stale)
}

func TestCanceledFlattenAdmitsDraftsAgain(t *testing.T) {
	s := newJobSceneIn(t, 13)
	s.convertClone()
	image := s.saveFresh()
	s.do(Upgrade{Format: Format}, flattenCache)
	s.refuses(newDraft(), Occupied)

	cancel := CancelFlatten{Volume: s.volume(cachePath).ID}
	s.do(cancel, cancel, newDraft())
	if events := s.State().Events(); len(events) != 1 || !strings.Contains(events[0].Why, image.Name) {
		t.Errorf("the events are %+v", events)
	}
}

func TestHeadGainsTheFlattenLayerOnlyIfThatIsEmpty(t *testing.T) {
	s := newJobSceneIn(t, 13)
	s.do(withdraw(s.convertClone()), ConvertFromImages{User: "ann", Path: cachePath}, Upgrade{Format: Format})
	cancel := CancelFlatten{Volume: s.volume(cachePath).ID}
	s.do(flattenCache, cancel)

	reader := s.do(s.nextPurge().Done(), Attach{Path: cachePath, ReadOnly: true}).(Grant)
	s.do(flattenCache, cancel)

	s.do(Detach{Attachment: reader.Attachment.ID}, flattenCache)
	s.refuses(cancel, Stale)
}
