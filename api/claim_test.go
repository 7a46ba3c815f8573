package api

import (
	"context"
	"crypto/sha256"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/api/internal/arguments"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// TestBalancerRepeatsEachRequest plays the scripts of TestGolden behind a balancer that loses each first reply. The
// replies of the scripts show that no second copy has an effect on later requests.
func TestBalancerRepeatsEachRequest(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	if *rewrite {
		return
	}

	repeated := map[string]bool{"RedeemLogin": true} // no script can send its secret; see TestLoginBearsARepeat
	for _, path := range glob(t, "testdata/*.txt") {
		p := new(play)
		p.repeat = func(r *http.Request, first string) {
			request, _ := actions.ParseCurve(arguments.ParseCurve(r.URL.RawQuery), epoch)
			if succeeded := strings.HasPrefix(first, `{"Code":"0"`); succeeded && !request.Action.ReadOnly {
				repeated[request.Action.Name] = true
				p.checkSecondCopy(r, request.Action, first)
			}
		}
		golden(t, path, p)
	}

	for _, action := range actions.All() {
		if action.BearsRepeat && !repeated[action.Name] {
			t.Errorf("no script shows that %s bears a repeat", action.Name)
		}
	}
}

// checkSecondCopy sends a request that has succeeded again, at the same time of day.
func (p *play) checkSecondCopy(r *http.Request, action actions.Action, first string) {
	p.clock.now = p.clock.now.Add(-time.Second)
	applied := p.world.fsm.Applied()
	second := body(p.t, do(p.handler, r))

	refused := strings.Contains(second, `"Code":"-4"`) || strings.Contains(second, "authentication required") // as after the first token
	switch {
	case action.BearsRepeat, action.Keyed:
		if second != first {
			p.t.Errorf("the second copy of %s got %s, but the first got %s", action.Name, second, first)
		}
	case !refused, p.world.fsm.Applied() != applied:
		p.t.Errorf("the second copy of %s got %s, and added %d log entries", action.Name, second, p.world.fsm.Applied()-applied)
	}
}

func TestLoginBearsARepeat(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	handler := (&Server{Metadata: w}).Handler()
	link, linkHash := client.NewToken()
	_, sessionHash := client.NewToken()
	expect(t, body(t, do(handler, httptest.NewRequest(http.MethodPost, restPath+"CreateLogin?For=ann&Hash="+linkHash, nil))), client.OK, "")

	for range 2 {
		r := httptest.NewRequest(http.MethodPost, restPath+"RedeemLogin?Hash="+sessionHash, nil)
		r.Header.Set(headerBalancerRepeats, "a")
		r.Header.Set("Authorization", bearer+link)
		expect(t, body(t, do(handler, r)), client.OK, "")
	}
	w.fsm.View(func(s *fsm.State) error {
		if tokens := s.Tokens(); len(tokens) != 1 {
			t.Errorf("the tokens are %v", tokens)
		}
		return nil
	})
}

const setQuota = restPath + "SetQuota?For=ann&Size=1"

// countQuotas makes the leader of c count its changes of quotas.
func (c *trio) countQuotas() *int {
	count := new(int)
	c.onCommand(func(ctx context.Context, command fsm.Command) (any, error) {
		if _, setsQuota := command.(fsm.SetQuota); setsQuota {
			*count++
		}
		return c.world.Do(ctx, command)
	})
	return count
}

func TestOnlyOneCopyBegins(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		first, second []string
		want          int
	}{
		"one ID":               {stamped("a"), stamped("a"), 1},
		"two IDs with one key": {stamped("a"), []string{headerBalancerRepeats + ": b", stamped("a")[1], headerRequestID + ": a"}, 2},
		"no balancer":          {nil, nil, 2},
	} {
		for server := range 3 {
			synctest.Test(t, func(t *testing.T) {
				c := newTrio(t, fsm.Format)
				count := c.countQuotas()
				expect(t, exchange(c.connect(1), setQuota, test.first...), client.OK, "")

				second := exchange(c.connect(server), setQuota, test.second...)
				if test.want == 1 {
					expect(t, second, client.Stopped, "has sent this request before")
				}
				if *count != test.want || strings.Contains(second, "no effect") {
					t.Errorf("%s, at server %d: %d copies have begun, and the second got %s", name, server, *count, second)
				}
			})
		}
	}
}

// The leader dies after it has stored the claim, or before. The same copy then claims its ID at the next leader.
func TestClaimSurvivesItsLeader(t *testing.T) {
	t.Parallel()
	for _, stored := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			c := newTrio(t, fsm.Format)
			var count *int
			c.onCommand(func(_ context.Context, claim fsm.Command) (any, error) {
				if stored {
					c.world.must(t, claim)
				}
				count = c.countQuotas()
				return nil, cluster.ErrUnknown
			})

			expect(t, exchange(c.connect(1), setQuota, stamped("a")...), client.OK, "")
			expect(t, exchange(c.connect(2), setQuota, stamped("a")...), client.Stopped, "has sent this request before")
			if *count != 1 {
				t.Errorf("%d copies have begun", *count)
			}
		})
	}
}

func TestClaimHasABirth(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, fsm.Format)
		var count *int
		c.onCommand(func(ctx context.Context, claim fsm.Command) (any, error) {
			c.world.must(t, claim)
			c.dropReceipts()
			count = c.countQuotas()
			return c.world.Do(ctx, claim)
		})

		expect(t, exchange(c.connect(1), setQuota, stamped("a")...), client.Stopped, "delayed for longer")
		pass(timebudget.PulseTimeout)
		expect(t, exchange(c.connect(1), setQuota, stamped("b")...), client.OK, "")
		if *count != 1 {
			t.Errorf("%d copies have begun", *count)
		}
	})
}

func TestUnauthorizedRequestClaimsNothing(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateToken{Token: fsm.Token{User: "ann", Hash: sha256.Sum256([]byte("ann"))}})
	handler, applied := (&Server{Metadata: withoutTokenUse{w}}).Handler(), w.fsm.Applied()

	for _, target := range []string{setQuota, restPath + "RedeemLogin?Hash=" + strings.Repeat("0", 64)} {
		for _, token := range []string{"wrong", "ann"} {
			r := httptest.NewRequest(http.MethodPost, target, nil)
			r.Header.Set(headerBalancerRepeats, "a")
			r.Header.Set("Authorization", bearer+token)
			expect(t, body(t, do(handler, r)), client.InvalidUser, "")
		}
	}
	if entries := w.fsm.Applied() - applied; entries != 0 {
		t.Errorf("the requests have added %d log entries", entries)
	}
}

// A lossyBalancer stamps each request. It loses the first reply to a form, calls meanwhile, and repeats the form.
type lossyBalancer struct {
	http.RoundTripper
	meanwhile func()
}

func (b lossyBalancer) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set(headerBalancerRepeats, uuid.NewString())
	response, err := b.RoundTripper.RoundTrip(r)
	if err != nil || r.Method != http.MethodPost {
		return response, err
	}

	io.Copy(io.Discard, response.Body)
	response.Body.Close()
	b.meanwhile()
	if r.Body, err = r.GetBody(); err != nil {
		return nil, err
	}
	return b.RoundTripper.RoundTrip(r)
}

func TestFormWhoseReplyIsLostRollsBackOnce(t *testing.T) {
	t.Parallel()
	leader := newWorld(t, func(*fsm.Settings) {})
	server := httptest.NewServer((&Server{Metadata: leader}).Handler())
	defer server.Close()

	for name, m := range map[string]Metadata{"leader": leader, "follower": &member{leader: server.Listener.Addr().String()}} {
		path := "/" + name
		leader.must(t, fsm.CreateVolume{User: fsm.Root, Path: path, Size: 1 << 30})
		leader.must(t, fsm.CreateSnapshot{User: fsm.Root, Path: path, Name: "s", UUID: uuid.New()})

		var written fsm.Volume
		b := browse(t, m)
		b.Transport = lossyBalancer{b.Transport, func() {
			if leader.volume(t, path).Recovered == uuid.Nil {
				t.Errorf("%s: the first copy has not rolled back", name)
			}
			writer := leader.must(t, fsm.Attach{Path: path, Gateway: "g", Session: uuid.New()}).(fsm.Grant)
			leader.must(t, fsm.Detach{Attachment: writer.Attachment.ID, Seq: writer.Token.Seq})
			written = leader.volume(t, path)
		}}

		_, text, _ := b.submit("/do/rollback?File=" + path + "&Name=s")
		if leader.volume(t, path).Seq != written.Seq {
			t.Errorf("%s: the second copy has discarded new writes", name)
		}
		if !strings.Contains(text, "has sent this form before") {
			t.Errorf("%s: the page is\n%s", name, text)
		}
	}
}
