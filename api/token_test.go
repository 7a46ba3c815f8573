package api

import (
	"crypto/sha256"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/inprocess"
	"github.com/localsnap/localsnap/fsm"
)

// tokenWorld is a cluster with the administrator's token "boss", and a clock that the test sets.
type tokenWorld struct {
	*world
	t       *testing.T
	now     time.Time
	service *service
}

func newTokenWorld(t *testing.T) *tokenWorld {
	t.Parallel()
	w := &tokenWorld{world: newWorld(t, func(*fsm.Settings) {}), t: t, now: epoch}
	w.must(t, fsm.CreateDir{User: "host", Path: "/common"}) // for belongings
	w.service = (&Server{Metadata: w.world, Now: func() time.Time { return w.now }}).service(nil)
	w.expect("", "CreateToken&For=boss&Admin=1&Hash="+hashOfSecret("boss"), succeeds)
	return w
}

const succeeds = `"Code":"0"`

func hashOfSecret(secret string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(secret))) }

// expect sends a request with a token. The reply must contain want.
func (w *tokenWorld) expect(token, query, want string) string {
	w.t.Helper()
	r := httptest.NewRequest(http.MethodGet, servicePath+"?Version=1&Action="+query, nil)
	r.Header.Set("Authorization", bearer+token)
	reply := body(w.t, do(w.service.routes(), r))
	if !strings.Contains(reply, want) {
		w.t.Errorf("%s asks for %s: %s; want %s", token, query, reply, want)
	}
	return reply
}

func TestReadersGetNoReservation(t *testing.T) {
	w := newTokenWorld(t)
	things := belongings(t, w.world, "ann")
	secret := things.Replace("{reservation}")
	w.expect("boss", "CreateToken&For=auditor&Admin=1&ReadOnly=1&Hash="+hashOfSecret("auditor"), succeeds)
	w.expect("boss", "RecordBackupFailure&User=ann&Reason=disk:"+secret, succeeds)
	for _, query := range []string{"GetReservations&User=ann", "ListAttachments", "ListEvents"} {
		w.expect("boss", query, secret)
		if reply := w.expect("auditor", query, succeeds); strings.Contains(reply, secret) {
			t.Errorf("%s reveals a reservation: %s", query, reply)
		}
	}
	w.expect("auditor", "GetFileSnapshotInfo&User=ann", things.Replace("{snapshot}"))
}

func TestRestrictionsAreInherited(t *testing.T) {
	w := newTokenWorld(t)
	w.expect("boss", "CreateToken&For=eve&Admin=1&Seconds=60&Hash="+hashOfSecret("eve"), succeeds)
	w.expect("eve", "CreateToken&For=eve&Admin=1&Hash="+hashOfSecret("unlimited"), succeeds)
	w.expect("eve", "CreateToken&For=eve&Admin=1&Seconds=999&Hash="+hashOfSecret("longer"), succeeds)
	w.expect("eve", "CreateLogin&For=eve&ReadOnly=1&Hash="+hashOfSecret("link"), succeeds)
	w.expect("eve", "CreateLogin&For=eve&Hash="+hashOfSecret("unused"), succeeds)
	w.expect("link", "RedeemLogin&Hash="+hashOfSecret("session"), succeeds)
	w.expect("session", "CreateDir&User=eve&File=/d", "read-only")
	w.now = w.now.Add(time.Minute)
	for _, token := range []string{"eve", "unlimited", "longer", "session"} {
		w.expect(token, "GetCaller", "the token expired")
	}
	w.expect("unused", "RedeemLogin&Hash="+hashOfSecret("late"), "has expired")
}

func TestLinksAndSessionsEnd(t *testing.T) {
	w := newTokenWorld(t)
	for _, link := range []string{"revoked", "link"} {
		w.expect("boss", "CreateLogin&For=ann&Hash="+hashOfSecret(link), succeeds)
		w.expect("boss", "ListTokens", hashOfSecret(link))
	}
	w.expect("boss", "RevokeToken&Hash="+hashOfSecret("revoked"), succeeds)
	w.expect("revoked", "RedeemLogin&Hash="+hashOfSecret("session"), `"-7"`)
	w.expect("link", "RedeemLogin&Hash="+hashOfSecret("session"), succeeds)
	w.expect("session", "Logout", succeeds)
	w.expect("session", "GetCaller", "revoked")
	w.expect("boss", "Logout", succeeds)
	w.expect("boss", "GetCaller", succeeds)
}

// An older leader ignores unknown parameters, so it would create a token with all rights.
func TestClientAsksNoOldLeaderForRestrictions(t *testing.T) {
	t.Parallel()
	api := client.New("localhost")
	api.HTTP.Transport = inprocess.Transport{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"Code":"0","Message":"Exec success."}`)
	})}
	if err := api.CreateToken(t.Context(), client.CreateTokenRequest{ReadOnly: true}); !client.Refused(err, client.NotSupported) {
		t.Errorf("got %v, want a refusal", err)
	}
}

func TestRemovalsNameTheirUser(t *testing.T) {
	w := newTokenWorld(t)
	things := belongings(t, w.world, "ann")
	w.expect("boss", "CreateToken&For=ann&Hash="+hashOfSecret("ann"), succeeds)
	w.expect("ann", things.Replace("CreateSnapshot&User=ann&File={volume}&Name=t"), succeeds)
	next := fsm.Reserve{User: "ann", Path: "/ann's disk", Machine: "n", Device: "d", UUID: uuid.New(), After: uuid.MustParse(things.Replace("{reservation}"))}
	w.must(t, next)
	for query, note := range map[string]string{
		"Recover&File={volume}&Name=s":        "was rolled back to snapshot s",
		"DeleteSnapshot&File={volume}&Name=t": "@t was deleted",
		"TakeOver&UUID=" + next.UUID.String(): "disk was taken over by a disk of n",
		"DeleteFile&File={clone}":             "clone was deleted",
	} {
		w.expect("ann", things.Replace(query)+"&User=ann", succeeds)
		w.expect("boss", "ListEvents", note+`","Why":"requested by ann"`)
	}
}

func TestRevokeTokenTakesTheSecret(t *testing.T) {
	w := newTokenWorld(t)
	var log strings.Builder
	w.service.log = slog.New(slog.NewTextHandler(&log, nil))
	generated, _ := client.NewToken()

	for _, secret := range []string{generated, "a-secret-from-another-tool"} {
		w.expect("boss", "CreateToken&For=eve&Hash="+hashOfSecret(secret), succeeds)
		w.expect("boss", "RevokeToken&Token="+secret, `"-5"`)
		w.expect("boss", "RevokeToken&"+secret, `"-5"`)
		w.expect("boss", "RevokeTokens&Hash="+secret, `"-5"`)
		w.expect("boss", "RevokeToken&Hash="+secret+"0", `"-8"`)
		w.expect(secret, "GetCaller", succeeds)

		w.expect("boss", "RevokeToken&Hash="+secret, succeeds)
		w.expect(secret, "GetCaller", "revoked")
		w.expect("boss", "RevokeToken&Hash="+secret, `"-8"`)
		events := w.expect("boss", "ListEvents", fmt.Sprintf("token %.16s was revoked", hashOfSecret(secret)))
		if strings.Contains(log.String()+events, secret[:len(secret)/2]) {
			t.Errorf("the log or the events have the token %s:\n%s%s", secret, &log, events)
		}
	}
}

func TestRevokeTokenTakesAKey(t *testing.T) {
	w := newTokenWorld(t)
	w.expect("boss", "CreateToken&For=eve&Hash="+hashOfSecret("eve"), succeeds)

	for attempt := range 2 {
		r := httptest.NewRequest(http.MethodPost, restPath+"RevokeToken?Hash="+hashOfSecret("eve"), nil)
		r.Header.Set("Authorization", bearer+"boss")
		r.Header.Set(headerIdempotencyKey, "key")
		if reply := body(t, do(w.service.routes(), r)); !strings.Contains(reply, succeeds) {
			t.Errorf("attempt %d: %s", attempt, reply)
		}
	}
}
