package docker

import (
	"log/slog"
	"net/http"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// withOutdatedDraft returns a plugin whose volume "copy" has a draft. That is a clone of /db from before a write.
func withOutdatedDraft(t *testing.T) *Plugin {
	api, _ := apitest.Cluster(t)
	p := &Plugin{API: api, User: "docker", Dir: "/docker", Disks: &apitest.Machine{API: api, User: "docker"}, State: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
	if _, err := p.create(t.Context(), request{Name: "db"}); err != nil {
		t.Fatal(err)
	}

	apitest.Write(t, api, p.User, p.file("db"), "monday")
	if err := p.copy(t.Context(), options{from: p.file("db")}, p.draft("copy")); err != nil {
		t.Fatal(err)
	}
	apitest.Write(t, api, p.User, p.file("db"), "friday")
	return p
}

func wantCopy(t *testing.T, p *Plugin, want string) {
	t.Helper()
	if _, err := p.create(t.Context(), request{Name: "copy", Opts: map[string]string{"from": p.file("db")}}); err != nil {
		t.Fatal(err)
	}
	if got := apitest.Read(t, p.API, p.User, p.file("copy"), len(want)); got != want {
		t.Errorf("the volume has %q, want %q", got, want)
	}
}

func TestOutdatedDraftIsReplaced(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	wantCopy(t, withOutdatedDraft(t), "friday")
}

func TestInterruptedFormatIsRepeated(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	p := withOutdatedDraft(t)
	if err := p.format(t.Context(), options{}, p.draft("new"), ""); err != nil {
		t.Fatal(err)
	}
	apitest.Write(t, p.API, p.User, p.draft("new"), "half a file system")

	if _, err := p.create(t.Context(), request{Name: "new"}); err != nil {
		t.Error(err)
	}
}

// afterClone is a transport that calls a function after each reply to Clone.
type afterClone func()

func (f afterClone) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := http.DefaultTransport.RoundTrip(r)
	if r.URL.Query().Get("Action") == "Clone" {
		f()
	}
	return response, err
}

func TestDraftOfAnotherMachineStays(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	p := withOutdatedDraft(t)
	other := p.API
	p.API = client.New(other.URLs()...)
	p.API.HTTP.Transport = afterClone(func() {
		if err := other.Rename(t.Context(), client.RenameRequest{User: p.User, File: p.draft("copy"), Destination: p.file("copy")}); err != nil {
			t.Errorf("the other machine: %v", err)
		}
	})

	if _, err := p.create(t.Context(), request{Name: "copy", Opts: map[string]string{"from": p.file("db")}}); err != nil {
		t.Fatal(err)
	}
	p.API = other
	wantCopy(t, p, "monday")
}
