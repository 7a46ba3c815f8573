package api

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/page"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// post returns a request below /api/. A body that begins with a brace or a bracket is sent as JSON.
func post(target, body string) *http.Request {
	r := httptest.NewRequest(http.MethodPost, restPath+target, strings.NewReader(body))
	r.Header.Set("Content-Type", formType)
	if strings.IndexAny(body, "{[") == 0 {
		r.Header.Set("Content-Type", jsonType+"; charset=utf-8")
	}
	return r
}

func withHeader(r *http.Request, name, value string) *http.Request {
	r.Header.Set(name, value)
	return r
}

// expectStatus checks the status of the reply, the headers that belong to it, and that the body contains want.
func expectStatus(t *testing.T, h http.Handler, r *http.Request, status int, want string) {
	t.Helper()
	response := do(h, r)
	if reply := body(t, response); response.StatusCode != status || !strings.Contains(reply, want) {
		t.Errorf("%s %s: %d %s, want %d with %s", r.Method, r.URL, response.StatusCode, reply, status, want)
	}

	for only, name := range map[int]string{401: "WWW-Authenticate", 405: "Allow", 503: "Retry-After"} {
		if value := response.Header.Get(name); (value != "") != (status == only) {
			t.Errorf("%s %s: status %d has %s %q", r.Method, r.URL, status, name, value)
		}
	}
}

// followerOf returns a server that forwards to leader.
func followerOf(t *testing.T, leader http.Handler) http.Handler {
	server := httptest.NewServer(leader)
	t.Cleanup(server.Close)
	follower := (&Server{Metadata: &member{leader: server.Listener.Addr().String()}}).service(nil)
	t.Cleanup(follower.peers.CloseIdleConnections)
	return follower.routes()
}

func newLeaderHandler(t *testing.T) http.Handler {
	return (&Server{Metadata: newWorld(t, func(*fsm.Settings) {}), Page: page.New}).Handler()
}

func TestRESTParameters(t *testing.T) {
	t.Parallel()
	h := followerOf(t, newLeaderHandler(t))
	for _, c := range []struct {
		target, body string
		status       int
		want         string
	}{
		{"CreateFile?User=ann&File=/a+b%2B;&Size=1", "", 200, succeeds},
		{"ListFile", `{"User": "ann", "File": "/a b+;", "Dir": null}`, 200, `"File":"/a b+;"`},
		{"CreateFile?User=ann", "User=ann&File=/v&Size=1&PoolSet=default", 200, succeeds},
		{"CreateFile", `{"User": "ann", "File": "/\ufffd&Size=2%", "Size": 1}`, 200, succeeds},
		{"CreateFile", `{"User": "ann", "File": "/w", "Size": 1, "Encrypted": true}`, 200, succeeds},
		{"CreateSnapshots", `{"User": "ann", "Snapshot": ["/v@1", "/w@1"]}`, 200, `"TotalCount":2`},
		{"CreateSnapshots", "User=ann&Snapshot=/v@2&Snapshot=/w@2", 200, `"TotalCount":2`},
		{"ReportRunner", `{"Runner": "n", "Exposed": ["/a", "/b"], "Repositories": [{"Location": "/r"}]}`, 200, succeeds},
		{"ListBackupJobs", "", 200, `"Exposed":["/a","/b"]`},
		{"ListFile", `{"User": "ann", "Dir": "/", "Limit": 18446744073709551615}`, 200, succeeds},

		{"ListFile?User=ann&File=/none", "", 404, `"Code":"-8"`},
		{"ListFile?User=bob&File=/v", "", 403, `"Code":"-7"`},
		{"ListFile?User=ann&File=v", "", 400, `"Code":"-24"`},
		{"DeleteFile?User=ann&File=/v", "", 409, `"Code":"-22"`},
		{"Nothing", "", 404, `"Code":"-5"`},
		{"ListFile/more", "", 404, `"Code":"-5"`},
		{"ListFile&Action=DeleteFile", "", 404, `"Code":"-5"`},

		{"ListFile?File=/v", "", 400, "User is required"},
		{"ListFile?User=ann&File=/v&Action=DeleteFile", "", 400, "unknown parameter"},
		{"ListFile?User=ann", "file=", 400, "this action takes After, Dir, File"},
		{"ListFile?User=ann", `{"Color": null}`, 400, "unknown parameter"},
		{"ListFile?User=ann", `{"User": "bob"}`, 400, "two different values"},
		{"ListFile?User=ann", `{"File": "/v", "File": "/w"}`, 400, "two different values"},
		{"ListFile?User=ann", `{"File": ["/v"]}`, 400, "expected a string"},
		{"ListFile?User=ann", `{"File": "/\ud800"}`, 400, "surrogate"},
		{"ListFile?User=ann", "{\"File\": \"/\xff\"}", 400, "UTF-8"},
		{"ListFile?User=ann", `{"File": "/v"} {}`, 400, "not valid JSON"},
		{"ListFile?User=ann", `["/v"]`, 400, "JSON object"},
		{"ListFile?User=ann", "File=/100%", 400, "percent"},
		{"ListFile?User=ann", "File=" + strings.Repeat("x", maxQuery), 400, "the limit is 32768"},
		{"RestartCluster?DryRun", "", 400, "has no value"},
		{"CreateSnapshots?User=ann", `{"Snapshot": "/v@3"}`, 400, "must be an array"},
		{"CreateSnapshots?User=ann", `{"Snapshot": ["/v@3", null]}`, 400, "expected a string"},
		{"CreateSnapshots?User=ann", `{"Snapshot": ["/v@3", ""]}`, 400, "must not be empty"},
		{"CreateSnapshots?User=ann", `{"Snapshot": []}`, 400, "is required"},
	} {
		expectStatus(t, h, post(c.target, c.body), c.status, c.want)
	}
}

func TestRESTRefusalsChangeNothing(t *testing.T) {
	t.Parallel()
	h := newLeaderHandler(t)
	const volume = "User=ann&File=/v"
	expectStatus(t, h, post("CreateFile", volume+"&Size=1"), 200, succeeds)

	for _, method := range methods {
		if method != http.MethodPost {
			expectStatus(t, h, httptest.NewRequest(method, restPath+"DeleteFile?"+volume, nil), 405, "use POST")
		}
	}
	expectStatus(t, h, withHeader(post("DeleteFile", volume), "Origin", "http://127.0.0.2"), 403, "web pages")
	expectStatus(t, h, withHeader(post("DeleteFile?"+volume, "ID=1"), "Content-Type", "text/plain"), 400, "Content-Type")
	expectStatus(t, h, withHeader(post("DeleteFile?"+volume, "{}"), "Content-Type", formType), 400, "looks like JSON")

	// The client dies in the middle of its body, or sends one without an end.
	for want, rest := range map[string]io.Reader{
		"incomplete": iotest.ErrReader(io.ErrUnexpectedEOF),
		"limit":      strings.NewReader(strings.Repeat("&", 10*maxBody)),
	} {
		r := post("DeleteFile", "")
		r.ContentLength, r.Body = -1, io.NopCloser(io.MultiReader(strings.NewReader(volume), rest))
		expectStatus(t, h, r, 400, want)
	}

	expectStatus(t, h, httptest.NewRequest(http.MethodGet, restPath+"ListFile?"+volume, nil), 200, succeeds)
}

func TestRESTUserOfToken(t *testing.T) {
	w := newTokenWorld(t)
	w.expect("boss", "CreateToken&For=ann&Hash="+hashOfSecret("ann"), succeeds)
	w.expect("boss", "CreateToken&For=ann&Readonly=1&Hash="+hashOfSecret("reader"), succeeds)
	h := followerOf(t, w.service.routes())

	for _, c := range []struct {
		token, target string
		status        int
		want          string
	}{
		{"ann", "CreateFile?File=/v&Size=1", 200, succeeds},
		{"ann", "CreateSnapshot?File=/v&Name=s", 200, succeeds},
		{"reader", "ListFile?File=/v", 200, `"User":"ann"`},
		{"ann", "GetHistory?File=/v", 200, succeeds},
		{"boss", "GetQuota", 200, `"User":"boss"`},
		{"boss", "GetFileSnapshotList", 200, `"User":"ann"`}, // here User is a filter
		{"boss", "GetQuota?User=", 400, "must not be empty"},
		{"ann", "GetQuota?User=bob", 403, "cannot act as"},
		{"ann", "LimitFile?File=/v", 403, "requires an administrator"},
		{"reader", "DeleteFile?File=/v", 403, "read-only"},
		{"wrong", "DeleteFile?File=/v", 401, "unknown or revoked"},
		{"", "DeleteFile?File=/v", 401, "authentication required"},
		{"", "ListTokens", 401, "authentication required"},
	} {
		expectStatus(t, h, withHeader(post(c.target, ""), "Authorization", bearer+c.token), c.status, c.want)
	}
}

// A server that cannot know the user yet still checks the other parameters. It counts only the client's own bytes
// against the limit.
func TestRESTRequestWithoutUserIsCheckedAsItIs(t *testing.T) {
	t.Parallel()
	leaderless := (&Server{Metadata: new(member), Timeout: pollInterval}).Handler()
	expectStatus(t, leaderless, post("CreateFile?File=/v&Size=x", ""), 400, "parameter Size")

	longest := strings.Repeat("x", maxQuery-len("Action=ListFile&Version=1.5&File="))
	expectStatus(t, leaderless, post("ListFile", "File="+longest), 503, "no leader")
	expectStatus(t, leaderless, post("ListFile", "File=x"+longest), 400, "the limit is")
}

func TestAllFormsShareAKey(t *testing.T) {
	w := newTokenWorld(t)
	h := followerOf(t, w.service.routes())
	keyed := func(r *http.Request) *http.Request {
		return withHeader(withHeader(r, "Authorization", bearer+"boss"), headerIdempotencyKey, "k")
	}

	expectStatus(t, h, keyed(post("DeleteFile", `{"File": "/a b", "Deferred": false}`)), 200, succeeds)
	w.expect("boss", "CreateFile&User=boss&File=/a%20b&Size=1", succeeds)

	expectStatus(t, h, keyed(post("DeleteFile?Deferred=false", "File=%2Fa+b")), 200, succeeds)
	curve := httptest.NewRequest(http.MethodGet, servicePath+"?Action=DeleteFile&Version=0.0.6&User=boss&File=/a%20b&Deferred=false", nil)
	expectStatus(t, h, keyed(curve), 200, succeeds)
	expectStatus(t, h, keyed(post("DeleteFile", "File=/other")), 400, `"Code":"-24"`)
	w.volume(t, "/a b")
}

func TestRESTUserOfCertificate(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	leader := &Server{Metadata: newWorld(t, func(*fsm.Settings) {}), Identity: ca.server(t)}
	shows := func(state *tls.ConnectionState) *http.Request {
		r := post("GetQuota", "")
		r.TLS = state
		return r
	}

	h := leader.Handler()
	expectStatus(t, h, shows(ca.shown(t, identity.User, "a+b&User=root")), 200, `"User":"a+b&User=root"`)
	expectStatus(t, h, shows(ca.shown(t, identity.Chunkserver, "m1")), 403, "certificate of node")
	expectStatus(t, h, shows(newAuthority(t).shown(t, identity.User, "ann")), 401, `"Code":"-7"`)
	expectStatus(t, leader.Administration(t.Context()), shows(nil), 200, `"User":"root"`)
}

func TestRESTServerFailures(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	leader := new(member)
	h := followerOf(t, (&Server{Metadata: leader}).Handler())
	for status, err := range map[int]error{500: errors.New("a bug"), 503: cluster.ErrUnknown} {
		leader.lead(func(context.Context, fsm.Command) (any, error) { return nil, err })
		expectStatus(t, h, post("CreateDir", "User=ann&File=/d"), status, `"Code":"-`)
	}

	for code := client.Internal; code.Message() != ""; code-- {
		blamesServer := restStatus(&client.Error{Code: code}) >= 500
		if blamesServer != slices.Contains([]client.Code{client.Internal, client.Stopped}, code) {
			t.Errorf("code %d has a status from 500: %v", code, blamesServer)
		}
	}
}

func TestRESTLogsNoSecret(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	leader := new(member)
	leader.lead(made)
	h := (&Server{Metadata: leader, Log: slog.New(slog.NewTextHandler(&log, nil))}).Handler()

	do(h, post("CreateDir", `{"User": "ann", "File": "/shown"}`))
	do(h, withHeader(post("CreateDir", "User=ann"), headerQuery, "File=/secret"))
	do(h, post("SetWebhook", `{"URL": "secret"}`))
	do(h, post("SetWebhok", `{"URL": "secret"}`))
	if got := log.String(); strings.Contains(got, "secret") || !strings.Contains(got, "shown") {
		t.Error(got)
	}
}

func TestNoReplyIsCached(t *testing.T) {
	t.Parallel()
	leader := newLeaderHandler(t)
	for _, h := range []http.Handler{leader, followerOf(t, leader)} {
		for _, target := range []string{
			makeDir, servicePath + "/GetCaller", restPath + "GetCaller", restPath + "DeleteFile", curveDescriptionPath, restDescriptionPath,
			"/readyz", "/leader", "/quorum", "/metrics", "/login", "/assets/page.css", "/nothing",
		} {
			if got := do(h, httptest.NewRequest(http.MethodGet, target, nil)).Header.Values("Cache-Control"); !slices.Equal(got, []string{"no-store"}) {
				t.Errorf("%s: Cache-Control is %q", target, got)
			}
		}
	}
}
