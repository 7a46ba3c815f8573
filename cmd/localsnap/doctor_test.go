package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/cmd/role/scrape"
)

// Response latency is not mistaken for clock skew.
func TestDoctorReadsTheClockOfASlowServer(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/metrics" {
			http.NotFound(w, r)
			return
		}
		time.Sleep(1200 * time.Millisecond)
		fmt.Fprintf(w, "# TYPE localsnap_clock_seconds gauge\nlocalsnap_clock_seconds %f\n", float64(time.Now().UnixMicro())/1e6)
	}))
	defer server.Close()
	a := access{Servers: make([]address.Server, 1), api: client.New(server.URL)}
	defer a.api.HTTP.CloseIdleConnections()
	if err := a.Servers[0].UnmarshalText([]byte(server.Listener.Addr().String())); err != nil {
		t.Fatal(err)
	}
	e := a.examine(t.Context(), nil)
	if e.Asked[0].Err != nil {
		t.Fatal(e.Asked[0].Err)
	}
	if ahead := e.Asked[0].Ahead; ahead != 0 {
		t.Errorf("its clock seems to be ahead by %v", ahead)
	}
}

// Roles are queried concurrently: each fake role replies only after all have been queried.
func TestRolesAreAskedAtOnce(t *testing.T) {
	t.Parallel()
	const roles = 3
	dir, all := t.TempDir(), make(chan struct{})
	var asked atomic.Int64
	for i := range roles {
		at := filepath.Join(dir, fmt.Sprint(i))
		if err := errors.Join(os.Mkdir(at, 0o700), os.WriteFile(filepath.Join(at, "gateway"), nil, 0o600)); err != nil {
			t.Fatal(err)
		}
		listener, err := net.Listen("unix", filepath.Join(at, role.AdminSocket))
		if err != nil {
			t.Fatal(err)
		}
		server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if asked.Add(1) == roles {
				close(all)
			}
			select {
			case <-all:
			case <-r.Context().Done():
			}
		})}}
		server.Start()
		defer server.Close()
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	found := localRoles(ctx, roleDirs([]string{dir}))
	if len(found) != roles {
		t.Errorf("found roles %+v, want %d", found, roles)
	}
	for _, r := range found {
		if r.Err != nil {
			t.Errorf("%s: %v", r.Dir, r.Err)
		}
	}
}

// The manual renames a surviving server's directory before it restores the cluster from it.
func TestDoctorIgnoresDirectoryThatIsSetAside(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/reference/metadata-restore.md")
	if err != nil {
		t.Fatal(err)
	}
	move := regexp.MustCompile(`(?m)^mv -T --backup=numbered /var/lib/localsnap/server /var/lib/localsnap/(\S+)$`).FindSubmatch(page)
	if move == nil {
		t.Fatal("the manual sets no directory aside")
	}

	dir := t.TempDir()
	for _, name := range []string{"server", "server.2", string(move[1]), string(move[1]) + ".~1~"} {
		if err := errors.Join(os.Mkdir(filepath.Join(dir, name), 0o700), os.WriteFile(filepath.Join(dir, name, "raft.db"), nil, 0o600)); err != nil {
			t.Fatal(err)
		}
	}

	var e doctor.Evidence
	examineLocal(t.Context(), &e, []string{dir})
	var found []string
	for _, r := range e.Roles {
		found = append(found, filepath.Base(r.Dir))
	}
	if want := []string{"server", "server.2"}; !reflect.DeepEqual(found, want) {
		t.Errorf("doctor has examined %q, want %q", found, want)
	}
}

// figures extracts each value from the right metric.
func TestFigures(t *testing.T) {
	t.Parallel()
	role := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `
# TYPE localsnap_certificate_expiry_timestamp_seconds gauge
localsnap_certificate_expiry_timestamp_seconds 1.8e+09
# TYPE localsnap_certificate_troubles gauge
localsnap_certificate_troubles{trouble="line 3"} 1
# TYPE process_max_fds gauge
process_max_fds 1024
# TYPE localsnap_gateway_connections gauge
localsnap_gateway_connections 5
# TYPE localsnap_gateway_max_connections gauge
localsnap_gateway_max_connections 2048
# TYPE localsnap_journal_sync_duration_seconds histogram
localsnap_journal_sync_duration_seconds_sum 2
localsnap_journal_sync_duration_seconds_count 10
`)
	}))
	defer role.Close()
	told, err := scrape.Role(t.Context(), role.Client(), role.URL)
	if err != nil {
		t.Fatal(err)
	}
	want := doctor.Figures{
		CertificateEnd: time.Unix(1.8e9, 0), Troubles: []string{"line 3"}, MaxFiles: 1024, Sync: 200 * time.Millisecond, Clients: 5, MaxClients: 2048,
	}
	if got := figures(told); !reflect.DeepEqual(got, want) {
		t.Errorf("figures = %+v, want %+v", got, want)
	}
}
