package main

import (
	"crypto/tls"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
)

// serveClusters answers the health checks for these clusters in turn, and refuses all other requests.
func serveClusters(clusters ...string) http.HandlerFunc {
	var checks atomic.Int64
	return func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/healthz" {
			w.WriteHeader(http.StatusForbidden)
			io.WriteString(w, `{"Code":"-7","Message":"Invalid user."}`)
			return
		}
		w.Header().Set(inventory.HeaderCluster, clusters[checks.Add(1)%int64(len(clusters))])
	}
}

// findingsAt runs doctor against fake servers, and returns the findings about its addresses and about certificates.
func findingsAt(t *testing.T, c credentials, servers ...*httptest.Server) []doctor.Finding {
	t.Helper()
	a := access{credentials: c, Servers: make([]address.Server, len(servers))}
	for i, s := range servers {
		t.Cleanup(s.Close)
		if err := a.Servers[i].UnmarshalText([]byte(s.Listener.Addr().String())); err != nil {
			t.Fatal(err)
		}
	}
	var err error
	if a.api, _, err = c.client(a.Servers, io.Discard); err != nil {
		t.Fatal(err)
	}
	defer a.api.HTTP.CloseIdleConnections()

	other := func(f doctor.Finding) bool { return f.Check != "dialed-addresses" && f.Check != "certificates" }
	return slices.DeleteFunc(doctor.Judge(a.examine(t.Context(), nil)), other)
}

func TestDoctorComparesTheClustersOfItsAddresses(t *testing.T) {
	t.Parallel()
	own, other := uuid.NewString(), uuid.NewString()
	for _, c := range []struct {
		addresses [][]string // the clusters that reply at each
		differ    bool
	}{
		{[][]string{{own}, {own}, {""}}, false},
		{[][]string{{own}, {other}}, true},
		{[][]string{{other, own, own, own, own}}, true},
	} {
		var servers []*httptest.Server
		for _, clusters := range c.addresses {
			servers = append(servers, httptest.NewServer(serveClusters(clusters...)))
		}

		found := findingsAt(t, credentials{}, servers...)
		reported := len(found) == 1 && strings.Contains(found[0].What, own) && strings.Contains(found[0].What, other)
		if reported != c.differ || !c.differ && len(found) > 0 {
			t.Errorf("%v: the findings are %+v", c.addresses, found)
		}
	}
}

func TestDoctorChecksTheCertificateOfABalancer(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	ca := t.TempDir()
	if err := identity.NewAuthority(ca, 400*day); err != nil {
		t.Fatal(err)
	}

	for validity, want := range map[time.Duration]string{365 * day: "", 10 * day: "expires on", time.Nanosecond: "expired on"} {
		dir := t.TempDir()
		holder := identity.Holder{Name: "api", Roles: []identity.Role{identity.Balancer}}
		if err := identity.Issue(ca, dir, holder, []string{"127.0.0.1"}, validity); err != nil {
			t.Fatal(err)
		}
		pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "server-cert.pem"), filepath.Join(dir, "server-key.pem"))
		if err != nil {
			t.Fatal(err)
		}
		server := httptest.NewUnstartedServer(serveClusters(uuid.NewString()))
		server.TLS = &tls.Config{Certificates: []tls.Certificate{pair}}
		server.Config.ErrorLog = log.New(io.Discard, "", 0)
		server.StartTLS()

		found := findingsAt(t, credentials{TLS: ca}, server)
		reported := len(found) == 1 && strings.Contains(found[0].What, "load balancer at "+server.Listener.Addr().String()+" "+want)
		if reported != (want != "") || want == "" && len(found) > 0 {
			t.Errorf("valid for %v: the findings are %+v", validity, found)
		}
	}
}
