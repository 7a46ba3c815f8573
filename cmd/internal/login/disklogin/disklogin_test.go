package disklogin

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/cmd/internal/login"
	"github.com/localsnap/localsnap/cmd/internal/login/transport"
)

var callers = map[string]client.CallerReply{
	"first":         {User: "ann", Cluster: "c", Data: true},
	"second":        {User: "ann", Cluster: "c", Data: true},
	"of bob":        {User: "bob", Cluster: "c", Data: true, Admin: true},
	"other cluster": {User: "ann", Cluster: "d", Data: true},
	"no data":       {User: "ann", Cluster: "c"},
	"read-only":     {User: "ann", Cluster: "c", Data: true, ReadOnly: true},
}

// A runner has a disk that was attached with a saved login.
type runner struct {
	*testing.T
	link   string
	remote disk.Remote
	api    *client.Client
	asked  chan string // the tokens that the cluster has seen
}

var firstLogin = client.Invitation{Servers: []string{"https://disks.test"}, CA: "ca", Token: "first"}

func newRunner(t *testing.T) *runner {
	r := &runner{T: t, link: filepath.Join(t.TempDir(), "login"), asked: make(chan string, 100)}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		token := strings.TrimPrefix(request.Header.Get("Authorization"), "Bearer ")
		r.asked <- token
		who, valid := callers[token]
		who.Message = "-"
		if !valid {
			who.Code = client.InvalidUser
		}
		json.NewEncoder(w).Encode(who)
	}))
	t.Cleanup(server.Close)
	r.api = client.New(server.URL)

	r.logIn(firstLogin)
	saved, err := login.Load(r.link)
	r.must(err)
	r.remote = disk.Remote{Cluster: "c", Servers: "https://disks.test:443", User: "ann", TokenFile: saved.TokenFile, TLS: saved.TLS, Dir: t.TempDir()}
	r.must(Given{Token: "first"}.Store(r.remote))
	return r
}

func (r *runner) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *runner) logIn(i client.Invitation) {
	r.must(login.Save(i, r.link, func(login.Saved) error { return nil }))
}

func (r *runner) wantToken(l *Login, want string) {
	r.Helper()
	if got, err := l.Token(r.api); got != want || err != nil {
		r.Errorf("the token is %q, want %q: %v", got, want, err)
	}
}

func TestDiskAdoptsASuitableLogin(t *testing.T) {
	r := newRunner(t)
	next := firstLogin
	next.Token = "second"
	r.logIn(next)
	r.wantToken(Open(r.remote), "second")

	r.must(os.RemoveAll(filepath.Dir(r.link)))
	restarted := Open(r.remote)
	r.wantToken(restarted, "second")
	if ca, err := os.ReadFile(filepath.Join(restarted.CertificateDir(), login.CAFile)); string(ca) != "ca\n" {
		t.Errorf("the CA is %q: %v", ca, err)
	}
}

func TestDiskIgnoresOtherLogins(t *testing.T) {
	for _, token := range []string{"of bob", "other cluster", "no data", "read-only", "revoked"} {
		r := newRunner(t)
		next, l := firstLogin, Open(r.remote)
		next.Token = token
		r.logIn(next)

		r.wantToken(l, "first")
		r.wantToken(l, "first")
		if len(r.asked) != 1 {
			t.Errorf("%s: the disk has asked %d times", token, len(r.asked))
		}
	}

	for _, next := range []client.Invitation{
		{Servers: []string{"https://other.test"}, CA: "ca", Token: "second"},
		{Servers: firstLogin.Servers, CA: "other", Token: "second"},
		{Servers: firstLogin.Servers, Token: "second"},
	} {
		r := newRunner(t)
		r.logIn(next)
		r.wantToken(Open(r.remote), "first")
		if len(r.asked) > 0 {
			t.Errorf("the disk has sent the token of %v to its own cluster", next)
		}
	}
}

func TestNewTokenInTheFile(t *testing.T) {
	r := newRunner(t)
	l := Open(r.remote)
	r.must(os.WriteFile(r.remote.TokenFile, nil, 0o600))
	r.wantToken(l, "first")
	r.must(os.WriteFile(r.remote.TokenFile, []byte("any\n"), 0o600))
	r.wantToken(l, "any")
	r.must(os.Remove(r.remote.TokenFile))
	r.wantToken(Open(r.remote), "any")
}

// A relay notices a repeated attach only after a moment.
func TestOldRelayKeepsTheCopyOfANewAttach(t *testing.T) {
	r := newRunner(t)
	old := Open(r.remote)
	r.wantToken(old, "first")

	r.remote.TokenFile = ""
	r.must(Given{Token: "from a variable"}.Store(r.remote))
	r.wantToken(old, "first")
	r.wantToken(Open(r.remote), "from a variable")
}

func TestProxyStaysAndCopiesArePrivate(t *testing.T) {
	r := newRunner(t)
	proxy := transport.Proxy{URL: "http://ann:secret@proxy", Except: "a.test"}
	r.must(Given{Token: "first", Proxy: proxy}.Store(r.remote))
	r.must(Given{Token: "first"}.Store(r.remote))
	if got := ProxyOf(r.remote); got != proxy {
		t.Errorf("the proxy is %v", got)
	}

	files, _ := filepath.Glob(r.remote.Dir + "/*")
	if len(files) != 3 {
		t.Errorf("the copies are %v", files)
	}
	for _, file := range files {
		if info, err := os.Stat(file); err != nil || info.Mode() != 0o600 {
			t.Errorf("others can read %s: %v", file, err)
		}
	}
}
