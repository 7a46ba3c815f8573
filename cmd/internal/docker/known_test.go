package docker

import (
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// call sends one request to a plugin. The error is that of the connection.
func call(t *testing.T, p *Plugin, method, body string) (r response, err error) {
	t.Helper()
	server := httptest.NewServer(p)
	defer server.Close()
	reply, err := server.Client().Post(server.URL+"/VolumeDriver."+method, "application/json", strings.NewReader(body))
	if err != nil {
		return r, err
	}
	defer reply.Body.Close()
	if err := json.NewDecoder(reply.Body).Decode(&r); err != nil {
		t.Fatal(err)
	}
	if (reply.StatusCode == http.StatusOK) != (r.Err == "") {
		t.Errorf("%s %s: HTTP status %d with Err %q", method, body, reply.StatusCode, r.Err)
	}
	return r, nil
}

// A plugin that restarts without access to the cluster still reports the
// volumes that it knew, and no others.
func TestVolumesSurviveOutage(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, _ := apitest.Cluster(t)
	down := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) }))
	t.Cleanup(down.Close)
	start := func(api *client.Client, user, state string) *Plugin {
		return &Plugin{API: api, User: user, Dir: "/docker", Disks: &apitest.Machine{API: api, User: user}, State: state, Log: slog.New(slog.DiscardHandler)}
	}
	state := t.TempDir()
	p, remote := start(api, "docker", state), start(api, "docker", t.TempDir())
	for _, step := range []struct {
		plugin       *Plugin
		method, name string
	}{
		{remote, "Create", "listed"}, {p, "Create", "deleted-elsewhere"}, {remote, "Remove", "deleted-elsewhere"}, {p, "List", ""},
		{p, "Create", "created"}, {p, "Create", "removed"}, {p, "Remove", "removed"}, {remote, "Create", "inspected"}, {p, "Get", "inspected"},
	} {
		if r, err := call(t, step.plugin, step.method, `{"Name":"`+step.name+`"}`); err != nil || r.Err != "" {
			t.Fatalf("%s %s: %+v, %v", step.method, step.name, r, err)
		}
	}

	p = start(api, "stranger", state) // rejected at once
	for name, want := range map[string]bool{"listed": true, "created": true, "inspected": true, "removed": false, "deleted-elsewhere": false, "local": false} {
		if r, err := call(t, p, "Get", `{"Name":"`+name+`"}`); err != nil || (r.Volume != nil) != want {
			t.Errorf("Get %s = %+v, %v; want found: %t", name, r, err, want)
		}
	}
	if r, err := call(t, p, "Mount", `{"Name":"created","ID":"1"}`); err != nil || r.Err == "" {
		t.Errorf("Mount = %+v, %v; want the cluster's error", r, err)
	}

	// Without a usable list, any reply could make the engine forget a volume.
	corrupt := start(api, "stranger", t.TempDir())
	if err := os.WriteFile(corrupt.knownFile(), []byte(`["crea`), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, p := range []*Plugin{start(api, "stranger", t.TempDir()), corrupt} {
		if r, err := call(t, p, "Get", `{"Name":"created"}`); err == nil {
			t.Errorf("Get without a list = %+v, want a closed connection", r)
		}
	}

	p = start(client.New(down.URL), "docker", state)
	t.Run("Get", func(t *testing.T) {
		t.Parallel()
		if r, err := call(t, p, "Get", `{"Name":"created"}`); r.Volume == nil || r.Volume.Status["error"] == nil {
			t.Errorf("got %+v, %v; want a volume with an error in its status", r, err)
		}
	})
	t.Run("List", func(t *testing.T) {
		t.Parallel()
		if r, err := call(t, p, "List", ""); len(r.Volumes) != 3 {
			t.Errorf("got %+v, %v; want 3 volumes", r, err)
		}
	})
}
