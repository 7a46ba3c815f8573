package api

import (
	"html"
	"regexp"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/fsm"
)

func TestPageShowsImagesAndDrafts(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	b := browse(t, w)
	begin := func(machine string) uuid.UUID {
		draft := fsm.BeginDraft{User: fsm.Root, Path: "/cache", Size: 1 << 30, Machine: machine, Device: "d", UUID: uuid.New(), ExpiresIn: 600e6}
		w.must(t, draft)
		return draft.UUID
	}
	refused := []string{"/do/snapshot?", "/do/extend", "/do/rollback", "/do/schedule", "/do/protect", "localsnap attach"}

	first := begin("<i>runner")
	_, text, _ := b.get("/volume?file=/cache")
	checkPage(t, "the first draft", text, []string{"none yet", "&lt;i&gt;runner", "begun empty", "No job has saved"}, append(refused, "<i>"))

	w.must(t, fsm.SaveDraft{User: fsm.Root, Draft: first})
	begin("runner")
	_, text, _ = b.get("/volume?file=/cache")
	checkPage(t, "the second draft", text, []string{"saved by a job", "from <bdi>1970-", "Clone the newest image", "localsnap run /cache --mount /mnt/cache --save"}, refused)
	_, text, _ = b.get("/volumes")
	checkPage(t, "the list", text, []string{">image volume<", ">draft<"}, nil)
}

func TestPagePromisesNoRecycleBinForAPrivateCopy(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	draft := fsm.BeginDraft{User: fsm.Root, Path: "/cache", Size: 1 << 30, Machine: "m", Device: "d", UUID: uuid.New(), ExpiresIn: 600e6}
	w.must(t, draft)
	w.must(t, fsm.SaveDraft{User: fsm.Root, Draft: draft.UUID})
	w.must(t, fsm.Clone{User: fsm.Root, Path: "/cache", Image: true, Destination: "/job", Lazy: true, UUID: uuid.New(), ExpiresIn: 600e6, Disposable: true, Private: true})

	_, text, _ := browse(t, w).get("/do/delete?File=/job")
	checkPage(t, "the deletion", text, []string{"private copy is destroyed immediately"}, nil)
}

func TestPageShowsJobsThatWriteLocally(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	b := browse(t, w)
	draft := fsm.BeginDraft{User: fsm.Root, Path: "/cache", Size: 1 << 30, Machine: "m", Device: "d", UUID: uuid.New(), ExpiresIn: 600e6, LocalWrites: true}
	w.must(t, draft)
	_, text, _ := b.get("/volume?file=/cache")
	checkPage(t, "the draft", text, []string{"runner until it saves"}, nil)

	w.must(t, fsm.SaveDraft{User: fsm.Root, Draft: draft.UUID, Uploaded: true})
	w.must(t, fsm.Clone{User: fsm.Root, Path: "/cache", Image: true, Destination: "/job", Lazy: true, UUID: uuid.New(),
		ExpiresIn: 600e6, Disposable: true, Private: true, LocalWrites: true})
	refused := []string{"/do/snapshot?", "/do/clone", "/do/flatten", "/do/rename", "/do/remove-expiry", "/do/schedule", "/do/protect", "/do/find-backups"}
	_, text, _ = b.get("/volume?file=/job")
	checkPage(t, "the copy", text, []string{"only the job can use this copy", "/do/delete?"}, refused)
}

func TestPageShowsTheRunnerOfAnOpenVolume(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	draft := fsm.BeginDraft{User: fsm.Root, Path: "/cache", Size: 1 << 30, Machine: "<i>runner", Device: "d", UUID: uuid.New(), ExpiresIn: 600e6}
	w.must(t, draft)
	w.must(t, fsm.Claim{Reservation: draft.UUID})

	_, text, _ := browse(t, w).get("/nodes")
	checkPage(t, "the overview", text, []string{`"machine"><bdi>&lt;i&gt;runner`}, nil)
}

func TestPageShowsStaleImages(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	b := browse(t, w)
	const in2020, in2021 = 1600e12, 1630e12
	w.must(t, fsm.CreateVolume{User: fsm.Root, Path: "/cache", Size: 1 << 30})
	w.must(t, fsm.ConvertToImages{User: fsm.Root, Time: in2020, Path: "/cache", Name: "first", UUID: uuid.New()})
	w.must(t, fsm.ShareSnapshot{User: fsm.Root, Path: "/cache", Name: "first", All: true})
	for _, form := range []string{"unshare", "delete-snapshot"} {
		_, text, _ := b.get("/do/" + form + "?File=/cache&Name=first")
		checkPage(t, form, text, []string{"This is the newest image."}, nil)
	}

	w.must(t, fsm.BeginDraft{User: fsm.Root, Time: in2021, Path: "/cache", Machine: "m", Device: "d", UUID: uuid.New(), ExpiresIn: 600e6})
	_, text, _ := b.get("/volume?file=/cache")
	checkPage(t, "the volume", text, []string{`Last save<dd><time datetime="2020-`, `an image"><time datetime="2021-`}, nil)
	_, text, _ = b.get("/volumes")
	checkPage(t, "the list", text, []string{`saved <time datetime="2020-`, `used <time datetime="2021-`}, nil)
}

func TestPageEndsOnlyTheDraftThatItShows(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	b := browse(t, w)
	begin := func() (id uuid.UUID, form string) {
		id = uuid.New()
		w.must(t, fsm.BeginDraft{User: fsm.Root, Path: "/cache", Size: 1 << 30, Machine: "m", Device: "d", Purpose: "https://ci.example/<i>", UUID: id, ExpiresIn: 600e6})
		_, text, _ := b.get("/volume?file=/cache")
		checkPage(t, "the volume", text, []string{"https://ci.example/&lt;i&gt;", `Draft expires<dd><time datetime="20`}, nil)
		return id, html.UnescapeString(regexp.MustCompile(`/do/end-draft[^"]*`).FindString(text))
	}

	first, staleForm := begin()
	w.must(t, fsm.SaveDraft{User: fsm.Root, Draft: first})
	_, form := begin()

	_, text, _ := b.submit(staleForm)
	checkPage(t, "the stale form", text, []string{"has already ended"}, nil)
	_, text, _ = b.submit(form)
	checkPage(t, "the result", text, []string{"Draft ended.", "Draft<dd>none"}, nil)
}
