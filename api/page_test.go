package api

import (
	"crypto/sha256"
	"fmt"
	"html"
	"io"
	"maps"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/page"
	"github.com/localsnap/localsnap/fsm"
)

// browser looks at the page as people do.
type browser struct {
	t *testing.T
	http.Client
	base string
}

// browse starts a server with a page, and a browser that has yet to log in.
func browse(t *testing.T, w Metadata) *browser { return browseUI(t, w, page.New) }

// browseUI is like browse, with the given constructor of the web UI.
func browseUI(t *testing.T, w Metadata, newUI func(api http.Handler) http.Handler) *browser {
	server := httptest.NewServer((&Server{Metadata: w, Page: newUI}).Handler())
	t.Cleanup(server.Close)
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	return &browser{t, http.Client{Jar: jar, Transport: server.Client().Transport}, server.URL}
}

// get returns a page, and where it was found.
func (b *browser) get(path string) (status int, text, at string) {
	b.t.Helper()
	return b.read(b.Get(b.base + path))
}

func (b *browser) read(r *http.Response, err error) (status int, text, at string) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
	defer r.Body.Close()
	content, err := io.ReadAll(r.Body)
	if err != nil {
		b.t.Fatal(err)
	}
	return r.StatusCode, string(content), r.Request.URL.RequestURI()
}

var hidden = regexp.MustCompile(`<input type="hidden" name="(\w+)" value="([^"]*)">`)

// submit fills in the form that is at path, and sends it.
func (b *browser) submit(path string, typed ...string) (status int, text, at string) {
	b.t.Helper()
	_, text, _ = b.get(path)
	form := url.Values{}
	for _, field := range hidden.FindAllStringSubmatch(text, -1) {
		form.Set(field[1], html.UnescapeString(field[2]))
	}
	for i := 0; i < len(typed); i += 2 {
		form.Set(typed[i], typed[i+1])
	}
	to, _, _ := strings.Cut(path, "?")
	return b.read(b.PostForm(b.base+to, form))
}

// The page shows space usage once it has been measured.
func TestPageShowsSpace(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateVolume{User: fsm.Root, Path: "/v", Size: 1 << 30})
	w.must(t, fsm.CreateSnapshot{User: fsm.Root, Path: "/v", Name: "s", UUID: uuid.New()})
	b := browse(t, w)
	for _, known := range []bool{false, true} {
		w.measured = known
		for path, want := range map[string]string{"/volumes": "48.0 KiB", "/volume?file=/v": `>8.0 KiB<td>`} {
			if status, text, _ := b.get(path); status != http.StatusOK || strings.Contains(text, want) != known {
				t.Errorf("%s, known: %t: status %d\n%s", path, known, status, text)
			}
		}
	}
}

// A volume's page lists system snapshots too, such as the undo snapshot of a rollback.
func TestPageHasAllSnapshots(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/v", Size: 1 << 30})
	for i, by := range []fsm.Maker{fsm.ByUser, fsm.ByBackup, fsm.ByUser} {
		w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/v", Name: fmt.Sprint("snapshot", i), UUID: uuid.New(), MadeBy: by})
	}
	_, text, _ := browse(t, w).get("/volume?file=/v")
	var shown []string
	for _, row := range regexp.MustCompile(`<bdi>(snapshot\d)</bdi>( <span class="tag">created by backup</span>)?`).FindAllStringSubmatch(text, -1) {
		shown = append(shown, row[1]+row[2])
	}
	if want := []string{"snapshot2", `snapshot1 <span class="tag">created by backup</span>`, "snapshot0"}; !slices.Equal(shown, want) {
		t.Errorf("it shows %q", shown)
	}
}

// The cluster page truncates long job lists.
func TestPageCutsJobs(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/v", Size: 1 << 30})
	for i := range 60 {
		name := fmt.Sprint(i)
		w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/v", Name: name, UUID: uuid.New()})
		w.must(t, fsm.DeleteSnapshot{User: "ann", Path: "/v", Name: name})
	}
	if _, text, _ := browse(t, w).get("/nodes"); strings.Count(text, "<progress") != 50 || !strings.Contains(text, "and 10 more") {
		t.Errorf("it shows %d jobs", strings.Count(text, "<progress"))
	}
}

// After logging in with a token, a visitor has exactly the rights of the token's user.
func TestPageAuthentication(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	for _, user := range []string{"ann", "bob"} {
		w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte(user + "'s secret")), User: user}})
		w.must(t, fsm.CreateVolume{User: user, Path: "/" + user + "'s", Size: 1 << 30})
	}
	w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte("all")), User: "eve", Admin: true}})
	b := browse(t, w)
	if _, text, at := b.get("/volumes?dir=%2F"); at != "/login?to=%2Fvolumes%3Fdir%3D%252F" || !strings.Contains(text, "Log in") {
		t.Errorf("an anonymous visitor gets %s: %s", at, text)
	}
	if status, text, _ := b.submit("/login", "token", "guessed"); status != http.StatusForbidden || !strings.Contains(text, "unknown or revoked") {
		t.Errorf("a wrong token: %d, %s", status, text)
	}
	if _, text, at := b.submit("/login?to=%2Fvolumes", "token", "ann's secret"); at != "/volumes" || !strings.Contains(text, "/ann&#39;s") && !strings.Contains(text, "ann&#39;s</bdi>") || strings.Contains(text, "bob&#39;s") {
		t.Errorf("ann gets %s: %s", at, text)
	}
	for _, path := range []string{"/nodes", "/volume?file=%2Fbob's"} {
		if status, text, _ := b.get(path); status != http.StatusForbidden || strings.Contains(text, "1 GiB") {
			t.Errorf("ann gets %s: %d, %s", path, status, text)
		}
	}
	if status, _, _ := b.submit("/do/delete?File=%2Fbob's"); status != http.StatusConflict {
		t.Errorf("ann deletes bob's volume: status %d, want 409", status)
	}
	// The API doesn't know the page's cookies.
	if _, text, _ := b.get(servicePath + "?Action=ListFile&Version=1&User=ann&Dir=/"); !strings.Contains(text, `"Code":"-7"`) {
		t.Errorf("the API answers %s", text)
	}
	for _, elsewhere := range []string{"//elsewhere.example", "/\\elsewhere.example", "/\t/elsewhere.example", "https://elsewhere.example"} {
		if _, _, at := b.submit("/login?to="+url.QueryEscape(elsewhere), "token", "all"); at != "/nodes" {
			t.Errorf("login with target %q redirects to %s", elsewhere, at)
		}
	}
	if _, text, _ := b.get("/volumes"); !strings.Contains(text, "bob&#39;s</bdi>") {
		t.Errorf("an administrator sees %s", text)
	}
}

// Another site can neither submit forms nor read pages through a visitor's browser.
func TestPageRejectsCrossSiteRequests(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/vol", Size: 1 << 30})
	b := browse(t, w)
	b.get("/volumes")
	if status, _, _ := b.read(b.PostForm(b.base+"/do/delete", url.Values{"File": {"/vol"}})); status != http.StatusForbidden {
		t.Errorf("a form without the visitor's secret: %d", status)
	}
	ask := func(method, path string, change func(*http.Request)) (int, string) {
		r, err := http.NewRequest(method, b.base+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		change(r)
		status, text, _ := b.read(b.Do(r))
		return status, text
	}
	if status, _ := ask(http.MethodPost, "/do/delete", func(r *http.Request) { r.Header.Set("Sec-Fetch-Site", "cross-site") }); status != http.StatusForbidden {
		t.Errorf("a form from elsewhere: %d", status)
	}
	// DNS rebinding: a foreign name that resolves to this machine.
	if _, text := ask(http.MethodGet, "/volumes", func(r *http.Request) { r.Host = "elsewhere.example" }); strings.Contains(text, "1 GiB") {
		t.Errorf("another site is shown %s", text)
	}
	w.volume(t, "/vol")
}

// Each form performs its action, and a rejected form keeps the user's input.
func TestPageForms(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	b := browse(t, w)
	w.must(t, fsm.CreateVolume{User: "<b>ann</b>", Path: `/<script>alert("x")`, Size: 1 << 30})
	for _, step := range []struct {
		path  string
		typed []string
		shows string // on the page that it leads to
	}{
		{"/do/create", []string{"File", "/vol", "Size", "lots"}, `value="lots"`},
		{"/do/create", []string{"File", "/vol", "Size", "1G", "Owner", "ann"}, "Volume created."},
		{"/do/extend?File=%2Fvol", []string{"Size", "1.5G", "Exact", "yes"}, "1.5 GiB"},
		{"/do/extend?File=%2Fvol", []string{"Size", "2G"}, "2 GiB"},
		{"/do/snapshot?File=%2Fvol", []string{"Name", "monday"}, "Snapshot created."},
		{"/do/snapshot?File=%2Fvol", []string{"Name", "monday"}, "/vol@monday already exists"},
		{"/do/clone?File=%2Fvol&Name=monday", []string{"Destination", "/copy", "ExpiresIn", "0"}, "Flatten"},
		{"/do/clone?File=%2Fvol", []string{"Destination", "/twin", "Flatten", "yes", "ExpiresIn", "0"}, "flattening, 0%"},
		{"/do/delete-snapshot?File=%2Fvol&Name=monday", nil, "has 1 clone that must be"},
		{"/do/flatten?File=%2Fcopy", nil, "Flattening started."},
		{"/do/rollback?File=%2Fvol&Name=monday", nil, "Volume rolled back."},
		{"/do/delete?File=%2Fvol", nil, "snapshots"},
	} {
		if _, text, at := b.submit(step.path, step.typed...); !strings.Contains(text, step.shows) {
			t.Errorf("%s leads to %s, which does not contain %q: %s", step.path, at, step.shows, text)
		}
	}
	if owner := w.volume(t, "/copy").User; owner != "ann" {
		t.Errorf("a clone of ann's belongs to %s", owner)
	}
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/old", Size: 1 << 30})
	if _, text, at := b.submit("/do/delete?File=%2Fold"); at != "/volumes?done=delete" || strings.Contains(text, ">old<") {
		t.Errorf("a deleted volume leads to %s: %s", at, text)
	}
	trash := regexp.MustCompile(`/volume\?file=(%2FRecycleBin%2Fold[^"]*)"`)
	_, text, _ := b.get("/volumes?dir=%2FRecycleBin")
	found := trash.FindStringSubmatch(text)
	if found == nil {
		t.Fatalf("the recycle bin has %s", text)
	}
	if _, text, _ := b.submit("/do/restore?File=" + found[1]); !strings.Contains(text, ">old<") {
		t.Errorf("restored: %s", text)
	}
	for _, path := range []string{"/volumes", "/nodes", "/volume?file=" + url.QueryEscape(`/<script>alert("x")`)} {
		if _, text, _ := b.get(path); strings.Contains(text, "<script>a") || strings.Contains(text, "<b>ann") {
			t.Errorf("%s has a name as HTML: %s", path, text)
		}
	}
}

// The "Create a volume" link proposes a path in the current directory.
func TestPageProposesPath(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateDir{User: "ann", Path: "/team"})
	b := browse(t, w)
	for dir, want := range map[string]string{"/": "/", "/team": "/team/"} {
		_, text, _ := b.get("/volumes?dir=" + dir)
		if _, text, _ = b.get(linkTo(t, text, "Create a volume")); !strings.Contains(text, `name="File" value="`+want+`"`) {
			t.Errorf("the form in %s does not propose %s:\n%s", dir, want, text)
		}
	}
}

// linkTo returns the target of the link with the given label.
func linkTo(t *testing.T, page, label string) string {
	t.Helper()
	m := regexp.MustCompile(`href="([^"]*)">` + label + `</a>`).FindStringSubmatch(page)
	if m == nil {
		t.Fatalf("no link %q in\n%s", label, page)
	}
	return html.UnescapeString(m[1])
}

func TestPageEncodesNBDAddress(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	b := browse(t, w)
	for file, want := range map[string]string{
		"/vol":       "'nbd+unix:////vol?socket=/run/localsnap-gateway/nbd.sock'",
		"/a b?c#5%é": "'nbd+unix:////a%20b%3Fc%235%25%C3%A9?socket=/run/localsnap-gateway/nbd.sock'",
		"/r&d's":     "'nbd+unix:////r&d%27s?socket=/run/localsnap-gateway/nbd.sock'",
	} {
		w.must(t, fsm.CreateVolume{User: "ann", Path: file, Size: 1 << 30})
		if _, text, _ := b.get("/volume?file=" + url.QueryEscape(file)); !strings.Contains(html.UnescapeString(text), "nbdinfo "+want+"<") {
			t.Errorf("the page of %s does not contain %s:\n%s", file, want, text)
		}
	}
}

// The form for a volume in /RecycleBin states that the deletion is permanent, whichever link led to it.
func TestPageDeletesPermanently(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/v", Size: 1 << 30})
	trash := fsm.RecycleBin + "/" + fsm.TrashName("v", w.volume(t, "/v").ID)
	w.must(t, fsm.Delete{User: "ann", Path: "/v"})
	b := browse(t, w)
	_, text, _ := b.get("/volume?file=" + trash)
	form := linkTo(t, text, "Delete permanently")
	for _, path := range []string{form, "/do/delete?File=" + trash} {
		if _, text, _ := b.get(path); !strings.Contains(text, "cannot be undone") || strings.Contains(text, "restore") {
			t.Errorf("%s does not state that the deletion is permanent:\n%s", path, text)
		}
	}
	b.submit(form)
	if status, _, _ := b.get("/volume?file=" + trash); status != http.StatusNotFound {
		t.Errorf("status %d after the deletion, want 404", status)
	}
}

// A deletion that destroys clones in /RecycleBin names them, and does not proceed with a form that
// was loaded before they were deleted.
func TestPageNamesPurgedClones(t *testing.T) {
	t.Parallel()
	const deletion, purge = "/do/delete?File=%2Fv", "/do/purge?File=%2FRecycleBin%2Fv-3"
	w, trash := worldWithDeletedClone(t, "")
	b := browse(t, w)

	if _, text, _ := b.get(deletion); strings.Contains(text, trash+"</bdi>") { // a deletion that can be undone destroys nothing
		t.Errorf("%s names %s:\n%s", deletion, trash, text)
	}
	b.submit(deletion)

	if _, text, _ := b.get(purge); !strings.Contains(text, trash+"</bdi>") {
		t.Errorf("%s does not name %s:\n%s", purge, trash, text)
	}
	if status, text, _ := b.submit(purge, "Purged", ""); status != http.StatusConflict || !strings.Contains(text, trash+"</bdi>") {
		t.Errorf("%s without confirmation: status %d, want 409 and the clone's name:\n%s", purge, status, text)
	}
	w.volume(t, trash)

	b.submit(purge)
	if status, _, _ := b.get("/volume?file=" + trash); status != http.StatusNotFound {
		t.Errorf("the clone has status %d after the confirmed deletion, want 404", status)
	}
}

func TestPageKeepsClonesOfDeletedSnapshot(t *testing.T) {
	t.Parallel()
	const form = "/do/delete-snapshot?File=%2Fv&Name=s"
	w, trash := worldWithDeletedClone(t, "s")
	b := browse(t, w)

	if _, text, _ := b.get(form); !strings.Contains(text, "stay restorable") {
		t.Errorf("the form does not mention the deleted clones:\n%s", text)
	}
	b.submit(form)

	w.must(t, fsm.RestoreFile{User: "ann", Path: trash})
	w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/v", Name: "s", UUID: uuid.New()})
	if _, text, _ := b.get(form); strings.Contains(text, "must be flattened") {
		t.Errorf("the name still refers to the restored clone's snapshot:\n%s", text)
	}
}

// worldWithDeletedClone has a clone of /v, or of its named snapshot, at the path trash.
func worldWithDeletedClone(t *testing.T, snapshot string) (w *world, trash string) {
	w = newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/v", Size: 1 << 30})
	if snapshot != "" {
		w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/v", Name: snapshot, UUID: uuid.New()})
	}
	w.must(t, fsm.Clone{User: "ann", Path: "/v", Name: snapshot, Destination: "/c", Lazy: true, UUID: uuid.New(), Hidden: uuid.New()})

	trash = fsm.RecycleBin + "/" + fsm.TrashName("c", w.volume(t, "/c").ID)
	w.must(t, fsm.Delete{User: "ann", Path: "/c"})
	return w, trash
}

func TestPageCookiesAreSecureOverHTTPS(t *testing.T) {
	t.Parallel()
	h := (&Server{Metadata: newWorld(t, func(*fsm.Settings) {}), Page: page.New}).Handler()
	for _, c := range []struct {
		scheme string // of the connection to the server
		header http.Header
		want   bool
	}{
		{"http", nil, false},
		{"https", nil, true},
		{"https", http.Header{"Cookie": {"localsnap-form=old"}}, true},
		{"http", http.Header{"X-Forwarded-Proto": {"https"}}, true},
		{"https", http.Header{"X-Forwarded-Proto": {"http"}}, false},
		{"http", http.Header{"Origin": {"https://localhost"}}, true},
	} {
		r := httptest.NewRequest(http.MethodGet, c.scheme+"://localhost/login", nil)
		maps.Copy(r.Header, c.header)
		if cookies := do(h, r).Cookies(); len(cookies) != 1 || cookies[0].Secure != c.want {
			t.Errorf("%s with %v: cookies %v, want one with Secure=%t", c.scheme, c.header, cookies, c.want)
		}
	}
}

// A login link admits one browser, and its secret does not work as a token.
func TestPageLoginLink(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	for secret, age := range map[string]time.Duration{"fresh": 0, "old": time.Hour} {
		w.must(t, fsm.CreateLogin{Token: fsm.Token{Hash: sha256.Sum256([]byte(secret)), User: "eve", Admin: true, Time: uint64(time.Now().Add(-age).UnixMicro())}})
	}
	for _, try := range []struct {
		field, secret string
		admitted      bool
	}{{"token", "fresh", false}, {"link", "guessed", false}, {"link", "old", false}, {"link", "fresh", true}, {"link", "fresh", false}} {
		b := browse(t, w)
		b.submit("/login", try.field, try.secret)
		if _, _, at := b.get("/"); (at == "/nodes") != try.admitted {
			t.Errorf("%+v leads to %s", try, at)
		}
	}
}

func TestPageShowsGroup(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/db", Size: 1 << 30})
	w.must(t, fsm.GroupVolume{User: "ann", Path: "/db", Group: "<pg>"})
	if _, text, _ := browse(t, w).get("/volume?file=%2Fdb"); !strings.Contains(text, "<bdi>&lt;pg&gt;</bdi>") {
		t.Errorf("the page lacks the group: %s", text)
	}
}
