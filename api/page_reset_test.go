package api

import (
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/fsm"
)

func TestPageResetsAClone(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	first, second := uuid.New(), uuid.New()
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/golden", Size: 1 << 30})
	w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/golden", Name: "v1", UUID: first})
	w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/golden", Name: "v2", UUID: second})
	w.must(t, fsm.Clone{User: "ann", Snapshot: first, Destination: "/pr", Lazy: true, UUID: uuid.New()})
	b := browse(t, w)

	_, text, _ := b.get("/volume?file=/golden")
	checkPage(t, "the source", text, nil, []string{"/do/reset"})
	_, text, _ = b.get("/volume?file=/pr")
	checkPage(t, "the clone", text, []string{"/do/reset"}, nil)

	for _, step := range []struct {
		typed  []string
		parent uuid.UUID
	}{{nil, first}, {[]string{"Newest", "on"}, second}, {[]string{"To", "/golden@v1"}, first}} {
		old := w.volume(t, "/pr")
		_, text, _ = b.submit("/do/reset?File=/pr", step.typed...)
		checkPage(t, "the result", text, []string{"Clone reset."}, nil)
		if v := w.volume(t, "/pr"); v.ID == old.ID || v.Parent != step.parent || v.User != "ann" {
			t.Errorf("with %v, the clone is %+v", step.typed, v)
		}
	}

	_, form := b.load("/do/reset?File=/pr")
	b.post("/do/reset", form)
	fresh := w.volume(t, "/pr")
	checkPage(t, "a second click", b.post("/do/reset", form), []string{"has been replaced"}, nil)
	if w.volume(t, "/pr").ID != fresh.ID {
		t.Error("a second click has discarded the new clone")
	}
}
