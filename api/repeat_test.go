package api

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/phrase"
)

func TestUsedNames(t *testing.T) {
	w := newTokenWorld(t)
	w.expect("boss", "CreateToken&For=ann&Hash="+hashOfSecret("ann"), succeeds)
	leader := w.service.routes()
	follower := followerOf(t, leader)

	requests := []struct{ action, body, object string }{
		{"CreateFile", `{"File":"/db","Size":1}`, "/db"},
		{"CreateSnapshot", `{"File":"/db","Name":"s"}`, "/db@s"},
		{"CreateSnapshots", `{"Snapshot":["/db@set"]}`, "/db@set"},
		{"Clone", `{"Source":"/db","Destination":"/copy","Lazy":true}`, "/copy"},
	}
	send := func(action, parameters, key string) (reply client.UUIDReply) {
		t.Helper()
		r := withHeader(post(action, parameters), "Authorization", bearer+"ann")
		if key != "" {
			r = withHeader(r, headerIdempotencyKey, key+action)
		}
		if err := json.Unmarshal([]byte(body(t, do(follower, r))), &reply); err != nil {
			t.Fatal(err)
		}
		return reply
	}

	first := make(map[string]string)
	for _, r := range requests {
		first[r.action] = send(r.action, r.body, "first").UUID
	}
	w.must(t, fsm.Attach{Path: "/db", Gateway: "g"})

	for _, r := range requests {
		if got := send(r.action, r.body, "first"); got.Code != client.OK || got.UUID != first[r.action] || got.Warnings != "" {
			t.Errorf("%s with its first key: %+v", r.action, got)
		}

		// The second request with the automatic key gets its reply from the receipt.
		for _, key := range []string{"", phrase.AutomaticKeyPrefix, phrase.AutomaticKeyPrefix} {
			got := send(r.action, r.body, key)
			if got.Code != client.OK || got.UUID != first[r.action] || !strings.HasPrefix(got.Warnings, r.object+" already exists") {
				t.Errorf("%s with the key %q: %+v", r.action, key, got)
			}
		}

		for range 2 {
			got := send(r.action, r.body, "new")
			if got.Code != client.Exists || !got.Repeated || !strings.HasPrefix(got.Detail, r.object+" already exists: it was created at ") {
				t.Errorf("%s with a new key: %+v", r.action, got)
			}
		}
	}

	if got := send("CreateFile", `{"File":"/db","Size":2}`, "other"); got.Code != client.Exists || got.Repeated {
		t.Errorf("a request with other parameters: %+v", got)
	}
}
