package api

import (
	"context"
	"crypto/sha256"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/listener"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// postWithKey sends a request with an idempotency key, and with a token unless that is "".
func postWithKey(t *testing.T, m Metadata, token, key, target string) string {
	t.Helper()
	r := httptest.NewRequest(http.MethodPost, target, nil)
	r.Header.Set(headerRequestID, "id")
	r.Header.Set(headerIdempotencyKey, key)
	r.Header.Set("Authorization", bearer+token)
	service := (&Server{Metadata: m}).service(nil)
	defer service.peers.CloseIdleConnections()
	return body(t, do(service.routes(), r))
}

// withoutTokenUse drops the records of the tokens' use, so that a test can count the log entries of the requests alone.
type withoutTokenUse struct{ *world }

func (w withoutTokenUse) Do(ctx context.Context, c fsm.Command) (any, error) {
	if _, recordsUse := c.(fsm.RecordTokenUse); recordsUse {
		return nil, nil
	}
	return w.world.Do(ctx, c)
}

func TestKeysBelongToUserAndParameters(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	for _, user := range []string{"ann", "bob"} {
		w.must(t, fsm.CreateToken{Token: fsm.Token{User: user, Hash: sha256.Sum256([]byte(user))}})
	}

	for _, step := range []struct {
		token, key, target string
		code               client.Code
		detail             string
		entries            uint64
	}{
		{"wrong", "k", makeDir, client.InvalidUser, "unknown", 0},
		{"ann", "k", makeDir, client.OK, "", 1},
		{"ann", "k", "/api/CreateDir?File=%2Fd", client.OK, "", 0},
		{"wrong", "k", makeDir, client.InvalidUser, "unknown", 0},
		{"bob", "k", makeDir, client.InvalidUser, "cannot act as", 0},
		{"ann", "k", "/api/CreateDir?File=/e", client.InvalidArgument, "other parameters", 0},
		{"ann", "k", "/api/DeleteFile?File=/d", client.InvalidArgument, "another action", 0},
		{"ann", "k", listing, client.OK, `"/d"`, 0},
		{"bob", "k", "/api/CreateDir?File=/e", client.OK, "", 1},
		{"ann", strings.Repeat("k", 128), makeDir, client.OK, "", 1},
		{"ann", strings.Repeat("k", 129), makeDir, client.BadRequest, "1 to 128", 0},
		{"ann", "", makeDir, client.BadRequest, "1 to 128", 0},
		{"ann", "\xff", makeDir, client.BadRequest, "printable", 0},
	} {
		before := w.fsm.Applied()
		expect(t, postWithKey(t, withoutTokenUse{w}, step.token, step.key, step.target), step.code, step.detail)
		if entries := w.fsm.Applied() - before; entries != step.entries {
			t.Errorf("%+v took %d log entries", step, entries)
		}
	}
}

// An administrator can act as any user. The key of such a request belongs to the administrator, or else it would
// suppress a request of that user, or of another administrator, that happens to have the same key.
func TestKeysBelongToTheCaller(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	for user, admin := range map[string]bool{"boss": true, "eve": true, "ann": false} {
		w.must(t, fsm.CreateToken{Token: fsm.Token{User: user, Admin: admin, Hash: sha256.Sum256([]byte(user))}})
	}

	for _, caller := range []string{"boss", "eve", "ann"} {
		before := w.fsm.Applied()
		expect(t, postWithKey(t, w, caller, "k", "/api/CreateDir?User=ann&File=/d"), client.OK, "")
		if w.fsm.Applied() == before {
			t.Errorf("%s got the reply to the request of another caller", caller)
		}
	}

	// The administrator has used the key, whichever user the next request names.
	expect(t, postWithKey(t, w, "boss", "k", "/api/CreateDir?User=bob&File=/e"), client.InvalidArgument, "other parameters")
}

// Receipts store the digest of the parameters, so a retry must have the same digest after an upgrade.
func TestDigestIsThatOfEarlierVersions(t *testing.T) {
	t.Parallel()
	key := fsm.RequestKey{User: "ann", Key: "k", Digest: 0x6afcfcdb24e813b0} // as version 0.9.0 computes it
	for _, target := range []string{
		"/api/CreateSnapshots?Snapshot=/a+b@s&Snapshot=/c@s",
		"/api/CreateSnapshots?Snapshot=/a+b@s&Snapshot=/c@s&User=ann",
		servicePath + "?Action=CreateSnapshots&Version=1&User=ann&Snapshot.2=/c@s&Snapshot.1=/a%20b@s",
	} {
		w := newWorld(t, func(*fsm.Settings) {})
		w.must(t, fsm.CreateToken{Token: fsm.Token{User: "ann", Hash: sha256.Sum256([]byte("ann"))}})
		expect(t, postWithKey(t, w, "ann", "k", target), client.NotExist, "")

		w.fsm.View(func(s *fsm.State) error {
			if receipt, err := s.Receipt(key); receipt == nil || err != nil {
				t.Errorf("%s has left the receipt %v, %v", target, receipt, err)
			}
			return nil
		})
	}
}

// intercepted is a world whose commands pass through a function.
type intercepted struct {
	*world
	do func(context.Context, fsm.Command) (any, error)
}

func (w intercepted) Do(ctx context.Context, c fsm.Command) (any, error) { return w.do(ctx, c) }

const takeSeed = "/api/CreateSnapshot?User=ann&File=/v&Name=seed"

func TestOvertakenCopyGetsTheFirstReply(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/v", Size: 1 << 30})

	var first string
	slow := intercepted{w, func(ctx context.Context, c fsm.Command) (any, error) {
		first = postWithKey(t, w, "", "k", takeSeed)
		w.must(t, fsm.Rename{User: "ann", Path: "/v", Destination: "/w"})
		return w.Do(ctx, c)
	}}
	if second := postWithKey(t, slow, "", "k", takeSeed); second != first {
		t.Errorf("the overtaken copy got %s, want %s", second, first)
	}
	expect(t, first, client.OK, "UUID")
}

func TestRetryAfterLeaderDiedBeforeItsReply(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	dying := intercepted{w, func(ctx context.Context, c fsm.Command) (any, error) {
		w.Do(ctx, c)
		return nil, cluster.ErrUnknown
	}}
	const remove = "/api/DeleteFile?User=ann&File=/v"
	expect(t, postWithKey(t, dying, "", "k", remove), client.OK, "") // the server's second attempt finds the receipt

	w.must(t, fsm.CreateVolume{User: "ann", Path: "/v", Size: 1 << 30})
	expect(t, postWithKey(t, w, "", "k", remove), client.OK, "")
	expect(t, postWithKey(t, w, "", "k", listing), client.OK, `"/v"`)
}

// The request's context is still alive here, as it is until net/http notices the close.
func TestNoChangeAfterHangup(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	sender, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	accepted, err := listener.Limit(l, 1).Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()

	handler := (&Server{Metadata: newWorld(t, func(*fsm.Settings) {})}).Handler()
	r := httptest.NewRequestWithContext(withConnection(t.Context(), accepted), http.MethodPost, makeDir, nil)
	sender.Write([]byte("the next request"))
	expect(t, body(t, do(handler, r)), client.OK, "")

	sender.Close()
	polltest.AwaitWithin(t, 10*time.Second, "the close to arrive", func() bool { return hungUp(r) })
	expect(t, body(t, do(handler, r)), client.Stopped, "closed the connection")
}
