package api

import (
	"crypto/sha256"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/fsm"
)

// Users see only their own per-user series. Administrators and Prometheus see all of them.
func TestMetricsPerUser(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	open, closed := newWorld(t, func(*fsm.Settings) {}), newWorld(t, func(*fsm.Settings) {})
	for _, user := range []string{"ann", "prometheus"} {
		closed.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte(user + "-secret")), User: user}})
	}
	closed.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte("manager-secret")), User: "ann", Prefix: "t-"}})
	series := regexp.MustCompile(`taken\{user="([\w-]+)"\}`)
	for _, c := range []struct {
		world *world
		role  identity.Role // of the client certificate; empty without TLS
		name  string
		token string
		want  string
	}{
		{world: open, want: "ann bob t-eve"},
		{world: open, role: identity.User, name: "ann", want: "ann"},
		{world: open, role: identity.User, name: "eve", want: ""},
		{world: open, role: identity.User, name: "prometheus", want: "ann bob t-eve"},
		{world: open, role: identity.User, name: fsm.Root, want: "ann bob t-eve"},
		{world: open, role: identity.Admin, name: "eve", want: "ann bob t-eve"},
		{world: closed, want: ""},
		{world: closed, token: "unknown", want: ""},
		{world: closed, token: "ann-secret", want: "ann"},
		{world: closed, token: "manager-secret", want: "ann"},
		{world: closed, token: "prometheus-secret", want: "ann bob t-eve"},
	} {
		server := &Server{Metadata: c.world, Metrics: prometheus.NewRegistry()}
		taken := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "taken"}, []string{"user"})
		taken.WithLabelValues("ann").Set(1)
		taken.WithLabelValues("bob").Set(2)
		taken.WithLabelValues("t-eve").Set(3)
		server.Metrics.MustRegister(taken)
		r := httptest.NewRequest(http.MethodGet, "/metrics", nil)
		if c.role != "" {
			server.Identity, r.TLS = ca.server(t), ca.shown(t, c.role, c.name)
		}
		if c.token != "" {
			r.Header.Set("Authorization", bearer+c.token)
		}
		text := body(t, do(server.Handler(), r))
		var users []string
		for _, m := range series.FindAllStringSubmatch(text, -1) {
			users = append(users, m[1])
		}
		if got := strings.Join(users, " "); got != c.want || !strings.Contains(text, "localsnap_api_requests_in_flight") {
			t.Errorf("%s %q with token %q sees users %q, want %q and the cluster's series:\n%s", c.role, c.name, c.token, got, c.want, text)
		}
	}
}
