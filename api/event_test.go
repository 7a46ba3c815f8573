package api

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// A webhook is stored only if it accepts the test message. Its URL reaches no log, error or proxy.
func TestWebhook(t *testing.T) {
	t.Parallel()
	var messages atomic.Int64
	hook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		messages.Add(1)
		if r.URL.RawQuery != "secret=a+b/c" {
			http.NotFound(w, r)
		}
	}))
	defer hook.Close()
	var seen strings.Builder // by all but the webhook; the handler's lock orders the writes
	log := slog.New(slog.NewTextHandler(&seen, &slog.HandlerOptions{Level: slog.LevelDebug}))
	direct := (&Server{Metadata: newWorld(t, func(*fsm.Settings) {}), Log: log}).Handler()
	leader := httptest.NewServer(direct)
	follower := (&Server{Metadata: &member{leader: leader.Listener.Addr().String()}, Log: log}).Handler()
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		log.Info(r.URL.String())
		follower.ServeHTTP(w, r)
	}))
	c, good := client.New(proxy.URL), hook.URL+"/?secret=a+b/c"
	for address, want := range map[string]string{good: good, hook.URL + "/?secret=wrong": ""} {
		if err := c.RemoveWebhook(t.Context(), client.WebhookRequest{}); err != nil {
			t.Fatal(err)
		}
		refusal := c.SetWebhook(t.Context(), client.SetWebhookRequest{URL: address})
		log.Info("set", "err", refusal)
		if got, err := c.GetWebhook(t.Context(), client.WebhookRequest{}); err != nil || got.URL != want || (refusal == nil) != (want != "") {
			t.Errorf("after setting %s (%v), the webhook is %q, %v", address, refusal, got.URL, err)
		}
	}
	do(direct, httptest.NewRequest(http.MethodGet, servicePath+"?Version=1&Action=SetWebhook&URL="+url.QueryEscape(good), nil))
	proxy.Close()
	leader.Close()
	brief, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	log.Info("unreachable", "err", c.SetWebhook(brief, client.SetWebhookRequest{URL: good}))
	if strings.Contains(seen.String(), "secret") || messages.Load() != 3 {
		t.Errorf("%d test messages, want 3; the logs must not have the URL:\n%s", messages.Load(), &seen)
	}
}
