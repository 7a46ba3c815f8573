package api

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestOneRequestConfirmsAllTokens(t *testing.T) {
	withDataRig(t, fsm.Format, false, func(t *testing.T, r *dataRig) {
		for range 20 {
			r.stall(r.token(fsm.Token{User: "ann", Data: true}))
			time.Sleep(30 * time.Millisecond)
		}

		r.reads.Store(0)
		r.expectOpenAfter(time.Minute, 40)
		if reads := r.reads.Load(); reads > 61 {
			t.Errorf("the leader has had %d requests in a minute", reads)
		}
	})
}

func TestWaitingRequestsEndNoStream(t *testing.T) {
	tier.Full(t)
	withDataRig(t, fsm.Format, false, func(t *testing.T, r *dataRig) {
		token := r.token(fsm.Token{User: "ann", Data: true})
		r.stall(token)

		r.crowded.Store(true)
		defer r.crowded.Store(false)
		for range 16 { // twice the follower's limit
			go r.repeatAction(token)
		}

		r.expectOpenAfter(55*time.Second, 2)
		if got := r.send("GET", "/api/GetCaller", token).StatusCode; got != 503 {
			t.Errorf("the requests do not fill the follower: status %d", got)
		}
		r.expect("a new stream", 200, 101, token)
	})
}

// repeatAction keeps a request waiting at the leader, while the rig is crowded.
func (r *dataRig) repeatAction(token string) {
	for r.crowded.Load() {
		request, _ := http.NewRequestWithContext(r.t.Context(), "POST", r.url+"/api/CreateDir?File=/d", nil)
		request.Header.Set("Authorization", bearer+token)
		reply, err := r.http.Do(request)
		if err != nil {
			return
		}
		_, _ = io.Copy(io.Discard, reply.Body)
		reply.Body.Close()

		select {
		case <-time.After(50 * time.Millisecond):
		case <-r.t.Context().Done():
		}
	}
}

// A disk must wait for the acceptance, so the refusal is not final.
func TestSuspendedTokenMayRetry(t *testing.T) {
	withDataRig(t, fsm.Format, false, func(t *testing.T, r *dataRig) {
		admin := r.token(fsm.Token{User: "ops", Admin: true, Data: true, Suspended: true})
		disabled := r.token(fsm.Token{User: "eve", Data: true, Suspended: true})
		r.must(t, fsm.DisableUser{User: "eve", Disable: true})
		r.expect("the suspended token", 503, 503, admin)
		r.expect("the token of a disabled user", 401, 401, disabled)

		for _, route := range [][2]string{{"GET", imagePath}, {"POST", restPath + "AcceptRestoredAccess"}, {"GET", restPath + "GetCaller"}} {
			reply := r.send(route[0], route[1], admin)
			if text := body(t, reply); reply.StatusCode != 503 || !strings.Contains(text, fsm.AcceptCommand) {
				t.Errorf("%s: status %d, %s", route[1], reply.StatusCode, text)
			}
		}

		c := client.New(r.url)
		c.HTTP, c.Token, c.FailIfSuspended = r.http, admin, true
		if _, err := c.GetCaller(t.Context(), client.CallerRequest{}); !client.IsSuspended(err) {
			t.Errorf("a client that does not wait gets %v", err)
		}

		fresh := r.token(fsm.Token{User: "ann"})
		c.FailIfSuspended, c.ReloadToken = false, func() (string, error) { return fresh, nil }
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if who, err := c.GetCaller(ctx, client.CallerRequest{}); who.User != "ann" {
			t.Errorf("a client whose token was replaced gets %+v, %v", who, err)
		}
	})
}

func TestOnlyServersUseTheirRoutes(t *testing.T) {
	withDataRig(t, fsm.Format, false, func(t *testing.T, r *dataRig) {
		r.url = r.leaderURL
		admin := r.token(fsm.Token{User: "root", Admin: true, Data: true})
		for _, path := range []string{tokensRoute.path, probeRoute.path, reportRoute.path} {
			for header, want := range map[string]int{
				"Accept: */*":                        403,
				"Authorization: Bearer " + admin:     403,
				headerCaller + ": admin root":        403,
				headerCredential + ": of a stranger": 401,
				headerCredential + ": of a member":   400, // for its empty body
			} {
				if got := r.send("POST", path, "", header).StatusCode; got != want {
					t.Errorf("%s with %.20s has status %d, want %d", path, header, got, want)
				}
			}
		}
	})
}

func TestTokensHaveANameAndALastUse(t *testing.T) {
	tier.Full(t)
	withDataRig(t, fsm.Format, false, func(t *testing.T, r *dataRig) {
		admin := client.New(r.url)
		admin.HTTP, admin.Token = r.http, r.token(fsm.Token{User: "root", Admin: true})
		secret, hash := client.NewToken()
		request := client.CreateTokenRequest{Hash: hash, For: "ann", Data: true, Name: "runner 7"}
		if err := admin.CreateToken(t.Context(), request); err != nil {
			t.Fatal(err)
		}
		expectUse := func(want time.Time) {
			t.Helper()
			listed, err := admin.ListTokens(t.Context(), client.ListTokensRequest{})
			for _, token := range listed.Tokens {
				if token.Name == request.Name && token.LastUsed == uint64(want.UnixMicro()) {
					return
				}
			}
			t.Errorf("want a use at %v: %+v, %v", want, listed.Tokens, err)
		}
		expectUse(time.UnixMicro(0))

		before := r.fsm.Applied()
		for range 10 {
			r.send("GET", "/api/GetCaller", secret)
			time.Sleep(2 * time.Minute)
		}
		if commits := r.fsm.Applied() - before; commits != 1 {
			t.Errorf("ten requests in one hour have caused %d commits", commits)
		}
		expectUse(time.Now().Truncate(time.Hour))

		time.Sleep(39 * time.Minute)
		r.stall(secret)
		time.Sleep(2 * time.Minute) // an open stream is a use
		expectUse(time.Now().Truncate(time.Hour))

		for _, request.Name = range []string{"a\nb", strings.Repeat("n", 256)} {
			if err := admin.CreateToken(t.Context(), request); !client.Refused(err, client.BadRequest) {
				t.Errorf("the name %.10q: %v", request.Name, err)
			}
		}
	})
}
