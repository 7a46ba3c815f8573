package api

import (
	"fmt"
	"html"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/page"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// browseAs returns a browser that has logged in with a token.
func browseAs(t *testing.T, w *tokenWorld, token string) *browser {
	b := browse(t, w.world)
	b.submit("/login", "token", token)
	return b
}

// shareImage takes a snapshot of ann's volume at some time, and shares it with bob. It creates a missing volume.
func (w *world) shareImage(t *testing.T, path, name string, time uint64) {
	t.Helper()
	w.must(t, fsm.CreateVolume{User: "ann", Path: path, Size: 1 << 30})
	w.must(t, fsm.CreateSnapshot{User: "ann", Path: path, Name: name, UUID: uuid.New(), Time: time})
	w.must(t, fsm.ShareSnapshot{User: "ann", Path: path, Name: name, With: []string{"bob", "secret-guest"}})
}

var (
	copyable = regexp.MustCompile(`(?s)class="copy[^"]*"><code>(.*?)</code>`)
	spans    = regexp.MustCompile(`</?span[^>]*>`)
)

// commandsIn returns those commands of a page that contain a text.
func commandsIn(page, text string) (commands []string) {
	for _, m := range copyable.FindAllStringSubmatch(page, -1) {
		if command := html.UnescapeString(spans.ReplaceAllString(m[1], "")); strings.Contains(command, text) {
			commands = append(commands, command)
		}
	}
	return commands
}

// jobSources returns the volume or image of each localsnap run on a page.
func jobSources(page string) string {
	var sources []string
	for _, command := range commandsIn(page, "localsnap run") {
		_, arguments, _ := strings.Cut(command, "localsnap run ")
		sources = append(sources, strings.Fields(arguments)[0])
	}
	return strings.Join(sources, " ")
}

func TestFirstPageListsSharedImages(t *testing.T) {
	w := newShareWorld(t)
	guest, owner, admin := browseAs(t, w, "bob"), browseAs(t, w, "ann"), browseAs(t, w, "boss")
	expect := func(b *browser, path, want string) {
		t.Helper()
		if _, text, _ := b.get(path); jobSources(text) != want || b == guest && strings.Contains(text, "secret-guest") {
			t.Errorf("%s has jobs on %q, want %q:\n%s", path, jobSources(text), want, text)
		}
	}
	expect(guest, "/", "")

	w.shareImage(t, "/db", "v9", 1)
	w.shareImage(t, "/cache", "a", 2)
	w.shareImage(t, "/db", "v10", 3)
	w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/db", Name: "unshared", UUID: uuid.New(), Time: 4})
	expect(guest, "/", "/db /db@v9 /cache")
	expect(guest, "/shares?sort=name", "/cache /db@v9 /db")
	expect(guest, "/volumes?q=x", "")
	expect(owner, "/", "")
	expect(owner, "/shares", "")
	expect(admin, "/volumes", "")

	for i := range uint64(60) {
		w.shareImage(t, fmt.Sprint("/v", i%5), fmt.Sprint(i), 10+i)
	}
	expect(guest, "/", "/v4 /v3 /v2 /v1 /v0 /db")
	_, text, _ := guest.get("/")
	expect(guest, linkTo(t, text, "1 more"), "/db /db@v9")
	_, text, _ = guest.get(linkTo(t, text, "All 63 images"))
	expect(guest, linkTo(t, text, "Next"), "/v0@45 /v0@40 /v0@35 /v0@30 /v0@25 /v0@20 /v0@15 /v0@10 /v0@5 /v0@0 /db /db@v9 /cache")
}

func TestCloneFormsSetAnExpiry(t *testing.T) {
	w := newShareWorld(t)
	w.shareImage(t, "/db", "v1", 1)
	for i, form := range []struct{ user, path string }{
		{"bob", "/do/clone-shared?File=/db&Name=v1"}, {"ann", "/do/clone?File=/db&Name=v1"}, {"ann", "/do/clone?File=/db"},
	} {
		b := browseAs(t, w, form.user)
		_, text, _ := b.get(form.path)
		checkPage(t, form.path, text, []string{`value="0" selected>never`, `value="3600">1 hour`}, nil)

		for _, seconds := range []string{"0", "3600"} {
			clone := fmt.Sprint("/clone", i, "-", seconds)
			b.submit(form.path, "Destination", clone, "ExpiresIn", seconds)
			if expires := w.volume(t, clone).Expiry.At != 0; expires != (seconds != "0") {
				t.Errorf("%s with %s seconds: the clone expires: %t", form.path, seconds, expires)
			}
		}
	}
}

func TestPageNamesTheSourceOfAClone(t *testing.T) {
	w := newShareWorld(t)
	guest, owner := browseAs(t, w, "bob"), browseAs(t, w, "ann")
	clone := func(user, name, destination string) {
		w.must(t, fsm.Clone{User: user, Path: "/db", Name: name, Destination: destination, Lazy: true, UUID: uuid.New(), Hidden: uuid.New()})
	}
	for _, name := range []string{"v1", "v2"} {
		w.shareImage(t, "/db", name, 1)
		clone("ann", name, "/own-"+name)
	}
	clone("bob", "v1", "/guest")
	_, text, _ := guest.get("/volume?file=/guest")
	checkPage(t, "the guest's clone", text, []string{"<bdi>/db</bdi>@<bdi>v1</bdi>", ">shared with you<"}, []string{"file=%2Fdb"})

	for _, name := range []string{"v1", "v2"} {
		w.must(t, fsm.DeleteSnapshot{User: "ann", Path: "/db", Name: name, Deferred: true})
	}
	_, text, _ = guest.get("/volume?file=/guest")
	checkPage(t, "the guest's clone", text, []string{"<bdi>/db</bdi>@<bdi>v1</bdi>, no longer shared"}, []string{"deleted"})
	_, text, _ = owner.get("/volume?file=/db")
	checkPage(t, "the owner's tree", text, []string{"@<bdi>v1</bdi>", "@<bdi>v2</bdi>", ">deleted<"}, []string{"cloned directly"})
	_, text, _ = owner.get("/volume?file=/own-v1")
	checkPage(t, "the owner's clone", text, []string{"@<bdi>v1</bdi>, which was deleted"}, []string{"cloned directly"})

	clone("ann", "", "/twin")
	_, text, _ = owner.get("/volume?file=/db")
	checkPage(t, "the owner's tree", text, []string{"cloned directly"}, nil)
}

func TestPageExplainsPlaceholder(t *testing.T) {
	w := newWorld(t, func(*fsm.Settings) {})
	w.AddPools(t)
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/db", Size: 1 << 30})
	w.must(t, fsm.Revive{Time: 1 << 40, Chunkservers: 1})

	_, text, _ := browse(t, w).get("/volume?file=/db")
	checkPage(t, "an idle volume after a restore", text, []string{"not fenced yet"}, []string{"<div>NBD client"})
}

func TestConnectSuitsTheVisitor(t *testing.T) {
	w := newShareWorld(t)
	w.expect("boss", "CreateToken&For=ann&Hash="+hashOfSecret("plain"), succeeds)
	w.expect("boss", "CreateToken&For=eve&Admin=1&Data=1&Hash="+hashOfSecret("eve"), succeeds)
	for token, want := range map[string]struct{ present, absent []string }{
		"ann":   {[]string{"read -rs token", "localsnap-ann.token", "--preserve-env"}, []string{"nbd.sock", "on a node", "token create", "--user"}},
		"plain": {[]string{"localsnap token create --data -- ann"}, []string{"nbd.sock"}},
		"boss":  {[]string{"sudo localsnap attach /gold", "nbd.sock", "on a node"}, []string{"read -rs token"}},
		"eve":   {[]string{"localsnap-eve.token", "--user=ann", "nbd.sock"}, nil},
	} {
		_, text, _ := browseAs(t, w, token).get("/volume?file=/gold")
		checkPage(t, token, text, want.present, want.absent)
	}
}

func TestConnectNamesTheAddress(t *testing.T) {
	w := newShareWorld(t)
	ui := page.UI{Authorities: func() ([]byte, error) { return []byte("PEM\n"), nil }}
	h := (&Server{Metadata: w.world, Page: ui.Handler}).Handler()
	for _, c := range []struct {
		url, forwarded  string
		present, absent string
	}{
		{"http://127.0.0.1:5555", "", ">http://127.0.0.1:5555<", "PEM"},
		{"https://[::1]:5555", "", ">&#39;https://[::1]:5555&#39;<", "unknown authority"},
		{"https://10.0.0.1:5555", "", "PEM", "unknown authority"},
		{"https://localhost", "https", "unknown authority", "https://localhost"},
	} {
		r := httptest.NewRequest(http.MethodGet, c.url+"/volume?file=/gold", nil)
		r.Header.Set("X-Forwarded-Proto", c.forwarded)
		r.AddCookie(&http.Cookie{Name: "localsnap-token", Value: "ann"})
		checkPage(t, c.url, body(t, do(h, r)), []string{c.present}, []string{c.absent})
	}
}

// A shell reads each name in a command as one argument, and executes no part of it.
func TestPageQuotesCommands(t *testing.T) {
	tier.Full(t)
	w := newShareWorld(t)
	const name = `a  b'"$(exit 1)` + "`exit 1`;*<i>\\"
	w.shareImage(t, "/"+name, "-"+name, 1)
	w.shareImage(t, "/"+name, "newest", 2)
	w.shareImage(t, "/invisible\u202e", "v1", 3)

	_, shares, _ := browseAs(t, w, "bob").get("/")
	_, volume, _ := browseAs(t, w, "ann").get("/volume?file=" + url.QueryEscape("/"+name))
	commands := commandsIn(shares+volume, "--mount")
	if len(commands) != 3 {
		t.Fatalf("the commands are %q", commands)
	}
	for i, source := range []string{"/" + name, "/" + name + "@-" + name, "/" + name} {
		out, err := exec.Command("sh", "-c", `printf '%s\n' `+commands[i]).Output()
		if words := strings.Split(string(out), "\n"); err != nil || !slices.Contains(words, source) || !slices.Contains(words, "/mnt/"+name) {
			t.Errorf("%s has the words %q: %v", commands[i], words, err)
		}
	}
}

func TestEventsSeparateChangesOfVolumes(t *testing.T) {
	w := newShareWorld(t)
	w.expect("ann", "DeleteSnapshot&User=ann&File=/gold&Name=v1", succeeds)
	w.must(t, fsm.Clone{User: "ann", Path: "/gold", Destination: "/job", Lazy: true, UUID: uuid.New(), Hidden: uuid.New(), ExpiresIn: 1})
	w.must(t, fsm.Tick{Clock: 1e6})
	w.expect("boss", "DisableUser&For=bob", succeeds)
	ofVolumes, others := []string{"/gold@v1 was deleted", "1 clone expired"}, []string{"user bob was disabled"}

	b := browseAs(t, w, "boss")
	_, text, _ := b.get("/events")
	checkPage(t, "the cluster's events", text, others, ofVolumes)
	_, text, _ = b.get(linkTo(t, text, "Changes of volumes"))
	checkPage(t, "the changes of volumes", text, append(ofVolumes, `name="of" value="volumes"`), others)
}
