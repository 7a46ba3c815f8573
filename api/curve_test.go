package api

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

func TestCurveWarnings(t *testing.T) {
	t.Parallel()
	const (
		ignored = "ignored body: this path reads only the query, so send a form or JSON to /api/ACTION"
		space   = "ambiguous + was read as a space (send %2B for a plus sign) in: Label"
		plus    = "ambiguous + was read as a plus sign (send %20 for a space) in: Label"
		inQuery = "?Action=ListLabeled&Version=1&User=ann&Label="
		inPath  = "/ListLabeled?User=ann&Label="
	)
	leader := newLeaderHandler(t)
	servers := map[string]http.Handler{"leader": leader, "follower": followerOf(t, leader)}

	for _, c := range []struct{ target, body, want string }{
		{inQuery + "a%2B%20", "", ""},
		{inQuery + "a+b", "{}", ignored + "; " + plus},
		{inQuery + "%2Fa+b", "", space},
		{inPath + "a", "Limit=1", ignored},
		{inPath + "/a+b", "", space},
		{inPath + "%2Fa+b", "", ""},
	} {
		for name, h := range servers {
			text := body(t, do(h, httptest.NewRequest(http.MethodPost, servicePath+c.target, strings.NewReader(c.body))))
			var reply client.Reply
			if err := json.Unmarshal([]byte(text), &reply); err != nil || reply.Code != client.OK || reply.Warnings != c.want {
				t.Errorf("%s at the %s: %s, want the warning %q", c.target, name, text, c.want)
			}
		}
	}
}

// SetQuota without limits removes them, so it must not lose a limit in its body.
func TestOwnChangesRefuseABody(t *testing.T) {
	t.Parallel()
	h := followerOf(t, newLeaderHandler(t))
	for _, c := range []struct {
		target, body string
		chunked      bool
		status       int
		want         string
	}{
		{"?Version=1&Action=SetQuota&For=bob", "Size=20", false, 400, "takes no body"},
		{"/SetQuota?For=bob", "Size=20", true, 400, "takes no body"},
		{"/SetQuota?For=bob&Size=20", "", true, 200, succeeds},
		{"/CreateFile?User=ann&File=/v&Size=1", "{}", false, 200, "ignored body"},
	} {
		r := httptest.NewRequest(http.MethodPost, servicePath+c.target, strings.NewReader(c.body))
		if c.chunked {
			r.ContentLength = -1
		}
		expectStatus(t, h, r, c.status, c.want)
	}
}

func TestListsOfGeneratedClients(t *testing.T) {
	t.Parallel()
	h := followerOf(t, newLeaderHandler(t))
	ask := func(target string, status int, want string) {
		t.Helper()
		expectStatus(t, h, httptest.NewRequest(http.MethodPost, servicePath+target+"&User=ann", nil), status, want)
	}

	ask("/CreateFile?File=/v&Size=1", 200, succeeds)
	ask("/CreateFile?File=/w&Size=1", 200, succeeds)
	ask("/CreateSnapshots?Snapshot=/v@1&Snapshot=/w@1", 200, `"TotalCount":2`)
	ask("/CreateSnapshots?Snapshot.1=/v@2&Snapshot.2=/w@2", 200, `"TotalCount":2`)
	ask("/CreateSnapshots?Snapshot.1=/v@3&Snapshot=/w@3", 400, "without gaps")
	ask("/SetBackupJob?Name=n&Repository=/r&Pools=", 200, succeeds)
}
