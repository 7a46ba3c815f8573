package api

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"html"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/fsm"
)

var checkbox = regexp.MustCompile(`<input type="checkbox" name="ID" value="([^"]*)"`)

// confirm selects all rows of a list, and returns the confirmation of a bulk action with the form that it would send.
func (b *browser) confirm(list, action string) (text string, form url.Values) {
	b.t.Helper()
	_, text, _ = b.get(list)
	selection := url.Values{}
	for _, box := range checkbox.FindAllStringSubmatch(text, -1) {
		selection.Add("ID", box[1])
	}
	return b.load("/bulk/" + action + "?" + selection.Encode())
}

// load returns a page and the hidden fields of its forms.
func (b *browser) load(path string) (text string, form url.Values) {
	b.t.Helper()
	_, text, _ = b.get(path)
	form = url.Values{}
	for _, field := range hidden.FindAllStringSubmatch(text, -1) {
		form.Add(field[1], html.UnescapeString(field[2]))
	}
	return text, form
}

// post sends a form, and returns the page that follows.
func (b *browser) post(path string, form url.Values) string {
	b.t.Helper()
	_, text, _ := b.read(b.PostForm(b.base+path, form))
	return text
}

// createVolumes creates volumes of ann.
func (w *world) createVolumes(t *testing.T, paths ...string) {
	t.Helper()
	for _, path := range paths {
		w.must(t, fsm.CreateVolume{User: "ann", Path: path, Size: 1 << 30})
	}
}

func TestPageBulkActions(t *testing.T) {
	t.Parallel()
	const odd, escaped = `/<i>"a" & b`, "/&lt;i&gt;&#34;a&#34; &amp; b"
	w := newWorld(t, func(*fsm.Settings) {})
	w.createVolumes(t, odd, "/b", "/c")
	w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/c", Name: "monday", UUID: uuid.New()})
	w.must(t, fsm.SetCluster{RecycleTime: 3 * 24 * 3600e6})
	b := browse(t, w)
	const trash = "/volumes?dir=%2FRecycleBin"
	for _, step := range []struct {
		list, action         string
		confirmation, result []string
		remaining            string // rows of the list afterward
	}{
		{"/volumes", "snapshot", []string{escaped, ">/b<", ">/c<"}, []string{"1 of 3 failed", "/c@monday already exists"}, odd[1:] + " b c"},
		{"/volume?file=%2Fb", "delete-snapshots", []string{">/b@monday<"}, []string{"1 of 1 succeeded"}, "monday"},
		{"/volume?file=" + url.QueryEscape(odd), "delete-snapshots", []string{escaped + "@monday<"}, []string{escaped + "@monday<"}, "monday"},
	} {
		text, form := b.confirm(step.list, step.action)
		checkPage(t, step.action, text, step.confirmation, []string{"<i>"})
		form.Set("Name", "monday")
		checkPage(t, step.action, b.post("/bulk/"+step.action, form), step.result, []string{"<i>"})
		if got, _ := b.rows(step.list); got != step.remaining {
			t.Errorf("after %s, %s lists %q", step.action, step.list, got)
		}
	}

	w.createVolumes(t, "/c2", "/c3", "/c4")
	text, form := b.confirm("/volumes?q=/c", "delete")
	checkPage(t, "the deletion", text, []string{"restore it for 3 days", "This will fail, because it has snapshots"}, nil)
	checkPage(t, "the deletion", b.post("/bulk/delete", form), []string{"1 of 4 failed", "/c has snapshots"}, nil)
	checkPage(t, "its repetition", b.post("/bulk/delete", form), []string{"4 of 4 failed", "already in the recycle bin"}, nil)
	_, form = b.confirm(trash+"&q=c2", "restore")
	b.post("/bulk/restore", form)
	_, form = b.confirm(trash+"&q=c3", "purge")
	b.post("/bulk/purge", form)
	live, _ := b.rows("/volumes?q=/c")
	if deleted, _ := b.rows(trash); live != "c c2" || !regexp.MustCompile(`^c4-\d+$`).MatchString(deleted) {
		t.Errorf("the volumes are %q, and the recycle bin has %q", live, deleted)
	}
}

// A confirmation applies to the volumes and snapshots that it has named, in the state that it has described.
func TestPageSparesReplacements(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.createVolumes(t, "/bulk-renamed", "/bulk-replaced", "/single", "/snapshots")
	w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/snapshots", Name: "s", UUID: uuid.New()})
	w.must(t, fsm.Clone{ // a private copy bypasses the recycle bin, so its deletion destroys its deleted clones
		User: "ann", Path: "/snapshots", Name: "s", Destination: "/bulk-source", Lazy: true, UUID: uuid.New(), ExpiresIn: 1 << 40, Disposable: true, Private: true,
	})
	b := browse(t, w)
	_, bulk := b.confirm("/volumes?q=bulk", "delete")
	forms := make(map[string]url.Values)
	for action, query := range map[string]string{"delete": "File=/single", "rename": "File=/single", "rollback": "File=/snapshots&Name=s", "delete-snapshot": "File=/snapshots&Name=s"} {
		_, forms[action] = b.load("/do/" + action + "?" + query)
	}
	forms["rename"].Set("Destination", "/other")

	for _, path := range []string{"/bulk-replaced", "/single"} {
		w.must(t, fsm.Delete{User: "ann", Path: path})
		w.createVolumes(t, path)
	}
	w.must(t, fsm.Rename{User: "ann", Path: "/bulk-renamed", Destination: "/keep"})
	w.must(t, fsm.Clone{User: "ann", Path: "/bulk-source", Destination: "/clone", Lazy: true, UUID: uuid.New(), Hidden: uuid.New()})
	w.must(t, fsm.Delete{User: "ann", Path: "/clone"})
	w.must(t, fsm.Rename{User: "ann", Path: "/snapshots", Destination: "/old"})
	w.createVolumes(t, "/snapshots")
	w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/snapshots", Name: "s", UUID: uuid.New()})

	checkPage(t, "the result", b.post("/bulk/delete", bulk), []string{"3 of 3 failed", "renamed to /keep", "already in the recycle bin", "list of deleted clones"}, nil)
	for action, form := range forms {
		checkPage(t, action, b.post("/do/"+action, form), []string{"has been replaced"}, []string{"<button class=\"danger\">", "<button>"})
	}
	if got, _ := b.rows("/volumes"); got != "bulk-replaced bulk-source keep old single snapshots" {
		t.Errorf("the volumes are %q", got)
	}
	// The API checks the ID too, so a replacement after the page's own check is safe as well.
	_, text, _ := b.get(servicePath + "?Version=1.5&Action=DeleteFile&User=ann&File=/single&ID=" + forms["delete"].Get("ID"))
	if !strings.Contains(text, `"Code":"-9"`) {
		t.Errorf("the API replies %s", text)
	}
}

func TestPageBulkRightsAndLimit(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.createVolumes(t, "/ann")
	w.must(t, fsm.CreateVolume{User: "bob", Path: "/secret", Size: 1 << 30})
	b := browse(t, w)
	_, form := b.confirm("/volumes", "delete")
	for _, user := range []string{"ann", "reader"} {
		w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte(user)), User: user, Admin: user == "reader", ReadOnly: user == "reader"}})
	}
	b.submit("/login", "token", "reader")
	checkPage(t, "a reader's deletion", b.post("/bulk/delete", form), []string{"read-only:"}, []string{"succeeded"})
	b.submit("/login", "token", "ann")
	text, _ := b.load("/bulk/delete?" + url.Values{"ID": form["ID"]}.Encode())
	checkPage(t, "ann's confirmation", text, []string{">/ann<", "omits 1 selected row"}, []string{"secret"})
	checkPage(t, "ann's deletion", b.post("/bulk/delete", form), []string{"1 of 2 failed"}, nil)
	w.volume(t, "/secret")

	for count, want := range map[int]int{0: http.StatusBadRequest, 50: http.StatusOK, 51: http.StatusBadRequest} {
		selection := url.Values{"ID": slices.Repeat([]string{"1-1"}, count)}
		if status, _, _ := b.get("/bulk/delete?" + selection.Encode()); status != want {
			t.Errorf("%d rows: status %d, want %d", count, status, want)
		}
	}
}

// interrupted is a world that applies a number of deletions, and then fails each further one.
type interrupted struct {
	*world
	left *atomic.Int32
}

func (w interrupted) Do(ctx context.Context, c fsm.Command) (any, error) {
	once, _ := c.(fsm.Once)
	if _, deletes := once.Command.(fsm.Delete); deletes && w.left.Add(-1) < 0 {
		return nil, errors.New("the log is not writable")
	}
	return w.world.Do(ctx, c)
}

// The largest selection of long paths is interrupted half way. Sending the form again completes it, and purges nothing.
func TestPageBulkActionIsInterrupted(t *testing.T) {
	t.Parallel()
	w := interrupted{newWorld(t, func(*fsm.Settings) {}), new(atomic.Int32)}
	dir := ""
	for range 15 {
		dir += "/" + strings.Repeat("é", 125)
		w.must(t, fsm.CreateDir{User: "ann", Path: dir})
	}
	for i := range 50 {
		w.createVolumes(t, fmt.Sprint(dir, "/", i))
	}
	b := browse(t, w)
	_, form := b.confirm("/volumes", "delete")
	w.left.Store(20)
	text := b.post("/bulk/delete", form)
	reached := w.left.Load() < 0 // on a busy machine, the time for the page can end first
	unexplained := reached && !strings.Contains(text, "the result is unknown")
	if unexplained || strings.Count(text, `well">deleted`) > 20 {
		t.Errorf("the result is %s", text)
	}
	w.left.Store(1000)
	var live string
	for range 10 {
		b.post("/bulk/delete", form)
		_, live, _ = b.get("/volumes")
		if !checkbox.MatchString(live) {
			break
		}
	}
	if _, trash, _ := b.get("/volumes?dir=%2FRecycleBin"); checkbox.MatchString(live) || len(checkbox.FindAllString(trash, -1)) != 50 {
		t.Errorf("%d volumes remain, and %d are in the recycle bin", len(checkbox.FindAllString(live, -1)), len(checkbox.FindAllString(trash, -1)))
	}
}
