package api

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/retry"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/phrase"
)

// A fakeLeader answers the requests that a follower forwards.
type fakeLeader func(*http.Request) (*http.Response, error)

func (f fakeLeader) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func replyWith(status int, text string) *http.Response {
	return &http.Response{StatusCode: status, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(text))}
}

// askFollower sends a request without a key to a follower of the leader.
func askFollower(follower Metadata, leader fakeLeader, target string) *http.Response {
	service := (&Server{Metadata: follower}).service(nil)
	service.peers.Transport = leader
	return do(service.routes(), httptest.NewRequest(http.MethodPost, target, nil))
}

// leaderFailures are the ways in which a forwarded request ends with an unknown outcome.
var leaderFailures = map[string]fakeLeader{
	"dies": func(*http.Request) (*http.Response, error) { return nil, io.EOF },
	"stops": func(*http.Request) (*http.Response, error) {
		return replyWith(http.StatusInternalServerError, `{"Code":"-4","Detail":"it may have taken effect"}`), nil
	},
	"dies during the reply": func(*http.Request) (*http.Response, error) {
		response := replyWith(http.StatusOK, `{"Code":`)
		response.Body = io.NopCloser(io.MultiReader(response.Body, iotest.ErrReader(io.ErrUnexpectedEOF)))
		return response, nil
	},
	"freezes during the reply": func(r *http.Request) (*http.Response, error) {
		rest, writer := io.Pipe()
		context.AfterFunc(r.Context(), func() { writer.CloseWithError(context.Canceled) })
		return &http.Response{StatusCode: http.StatusOK, Body: rest}, nil
	},
}

func TestFollowerRepeatsOnlySafeRequests(t *testing.T) {
	t.Parallel()
	const cancel = "/api/CancelSnapshot?User=ann&File=/v&UUID=26ffe85b-55e8-46c4-8823-0104fcf9b362"
	for name, c := range map[string]struct {
		target              string
		wantRepeat, wantKey bool
	}{
		"query":                    {listing, true, false},
		"CancelSnapshot":           {cancel, true, false},
		"change":                   {makeDir, true, true},
		"change that takes no key": {"/api/DeletePool?Name=p", false, false},
	} {
		for fault, fail := range leaderFailures {
			t.Run(name+"/the leader "+fault, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					follower := &member{leader: "old"}
					var keys []string
					reply := body(t, askFollower(follower, func(r *http.Request) (*http.Response, error) {
						keys = append(keys, r.Header.Get(headerForwardedKey))
						if r.URL.Host == "new" {
							return replyWith(http.StatusOK, `{"Code":"0"}`), nil
						}
						follower.follow("new")
						return fail(r)
					}, c.target))

					if c.wantRepeat {
						expect(t, reply, client.OK, "")
					} else {
						expect(t, reply, client.Stopped, "may have taken effect")
					}
					if phrase.IsAutomaticKey(keys[0]) != c.wantKey || keys[len(keys)-1] != keys[0] {
						t.Errorf("the attempts had the keys %q", keys)
					}
				})
			})
		}
	}
}

func TestServerRemembersAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		first, next  string // the leaders
		wantNoEffect bool
		wantTime     time.Duration
	}{
		"no leader":                    {"", "", true, defaultTimeout},
		"busy leader":                  {"busy", "busy", true, 0},
		"no leader after a dead one":   {"dying", "", false, defaultTimeout},
		"busy leader after a dead one": {"dying", "busy", false, pollInterval},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				follower, began := &member{leader: c.first}, time.Now()
				response := askFollower(follower, func(r *http.Request) (*http.Response, error) {
					follower.follow(c.next)
					if r.URL.Host == "dying" {
						return nil, io.EOF
					}
					busy := replyWith(http.StatusInternalServerError, `{"Code":"-4","Detail":"this attempt had no effect"}`)
					busy.Header.Set(retry.HeaderNoEffect, "true")
					return busy, nil
				}, makeDir)

				reply := body(t, response)
				noEffect := response.Header.Get(retry.HeaderNoEffect) != ""
				warns := strings.Contains(reply, "may have taken effect")
				if noEffect != c.wantNoEffect || warns == noEffect {
					t.Errorf("the reply is %s with %v", reply, response.Header)
				}
				if took := time.Since(began); took != c.wantTime || response.StatusCode != http.StatusInternalServerError {
					t.Errorf("status %d after %v", response.StatusCode, took)
				}
			})
		})
	}
}

// Status 421 would tell the follower that the request had no effect.
func TestDeposedLeaderReportsAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	leader := &member{}
	leader.lead(func(context.Context, fsm.Command) (any, error) {
		leader.follow("new")
		return nil, cluster.ErrUnknown
	})

	r := httptest.NewRequest(http.MethodPost, makeDir, nil)
	r.Header.Set(headerForwarded, "10s")
	r.Header.Set(headerForwardedKey, "k")
	expect(t, body(t, do((&Server{Metadata: leader}).Handler(), r)), client.Stopped, "may have taken effect")
}

func TestLeaderAddsNoKey(t *testing.T) {
	t.Parallel()
	leader := &member{}
	leader.lead(func(ctx context.Context, c fsm.Command) (any, error) {
		if _, keyed := c.(fsm.Once); keyed {
			t.Error("the command has a key")
		}
		return made(ctx, c)
	})
	expect(t, body(t, do((&Server{Metadata: leader}).Handler(), httptest.NewRequest(http.MethodPost, makeDir, nil))), client.OK, "")
}

func TestLongReplyIsRelayedWhole(t *testing.T) {
	t.Parallel()
	for _, size := range []int{maxHeldReply - 1, maxHeldReply, 10 * maxHeldReply} {
		want := strings.Repeat("x", size-1) + "y"
		leader := func(*http.Request) (*http.Response, error) { return replyWith(http.StatusOK, want), nil }
		if got := body(t, askFollower(&member{leader: "old"}, leader, listing)); got != want {
			t.Errorf("%d of %d bytes were relayed", len(got), size)
		}
	}
}

func TestStoppingServerLeavesTheRequestToTheBalancer(t *testing.T) {
	t.Parallel()
	stopping := make(chan struct{})
	close(stopping)
	server := httptest.NewServer((&Server{Metadata: &member{}}).service(stopping).routes())
	defer server.Close()

	r := httptest.NewRequest(http.MethodPost, server.URL+makeDir, nil)
	r.Header.Set(headerBalancerRepeats, "id")
	if response, err := server.Client().Transport.RoundTrip(r); err == nil {
		t.Errorf("the server has replied: %s", body(t, response))
	}
}

func TestServerAllowsForTheBalancersAttempts(t *testing.T) {
	t.Parallel()
	r := httptest.NewRequest(http.MethodPost, makeDir, nil)
	r.Header.Set(headerBalancerRepeats, "id")
	leaderless := &Server{Metadata: &member{}, Timeout: time.Millisecond}
	expect(t, body(t, do(leaderless.Handler(), r)), client.Stopped, "an earlier one may have taken effect")
}

// The file of version 0.11.0 gives all requests one stamp, so only the first administrative change would run.
func TestOldStampIsRefused(t *testing.T) {
	t.Parallel()
	for _, target := range []string{makeDir, "/api/CreateDir", "/volumes"} {
		r := httptest.NewRequest(http.MethodPost, target, nil)
		r.Header.Set(headerBalancerRepeats, "true")
		expect(t, body(t, do((&Server{Metadata: &member{}}).Handler(), r)), client.BadRequest, "haproxy.cfg")
	}
}
