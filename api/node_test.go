package api

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/fsm"
)

// Nodes reports m1, which is in maintenance, and the separate roles of another host.
func (w *world) Nodes() (inventory.Status, error) {
	drive := inventory.Drive{Store: exampleUUID, Address: "10.0.0.1:5585", Dir: "/d", Hardware: inventory.Hardware{Device: "/dev/sdb", Model: "M", Serial: "S"}, State: "ok", Error: "earlier"}
	return inventory.Status{
		Nodes: []inventory.NodeStatus{
			{Name: "10.0.0.2", Address: "10.0.0.2", State: "down"},
			{
				Name: "m1", Holder: "m1", Address: "10.0.0.1:5555", Version: "1.0", State: "maintenance", Up: true, Reports: true, Manager: "systemd", Server: "m1", Maintenance: time.Second,
				Drives: []inventory.DriveStatus{{Drive: drive, Name: "m1:1", Chunkserver: 1, Used: 4096, Free: 8192, Replicas: 64}},
			},
		},
		Restart: &inventory.RestartStatus{Done: []string{"m1"}},
	}, nil
}

// ReportNode orders the restart of the process that has the sender's name.
func (w *world) ReportNode(_ context.Context, from inventory.Sender, _ inventory.Report) (inventory.Orders, error) {
	return inventory.Orders{Restart: from.Name}, nil
}

// NoteNode refuses each notice with the name of its sender.
func (w *world) NoteNode(from inventory.Sender, _ inventory.Notice) error {
	return &fsm.Error{Kind: fsm.BadStatus, Detail: "a notice from " + from.Name}
}

// missingStore is the store of no drive.
const missingStore = "46ffe85b-55e8-46c4-8823-0104fcf9b362"

// StartJob refuses some names, and describes the job if its name is "echo". Package nodes has the real rules.
func (w *world) StartJob(ctx context.Context, job inventory.Job) error {
	switch {
	case job.Name == "nowhere", job.Name == missingStore:
		return &fsm.Error{Kind: fsm.NotExist, Detail: "refused by package nodes"}
	case job.Name == "echo", job.Name == exampleUUID, job.Kind == inventory.Restart && job.AllowPause, len(job.Hosts) > 1:
		return &fsm.Error{Kind: fsm.BadStatus, Detail: fmt.Sprintf("%+v", job)}
	case job.Kind == inventory.SetAddress:
		_, err := w.Do(ctx, fsm.SetAddress{IP: job.IP, Hosts: job.Hosts})
		return err
	}
	return nil
}

// A node may call a few actions, as itself, also through a follower.
func TestRightsOfNodes(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	leader := (&Server{Metadata: newWorld(t, func(*fsm.Settings) {}), Identity: ca.server(t)}).Handler()
	node, server, gateway := ca.shown(t, identity.Chunkserver, "m1"), ca.shown(t, identity.Server, "s"), ca.shown(t, identity.Gateway, "m1")
	for _, c := range []struct {
		state     *tls.ConnectionState
		forwarded bool // on behalf of m1
		query     string
		want, not string
	}{
		{state: node, query: "ListNodes", want: "m1:1", not: "10.0.0.2"},
		{state: node, query: "RemoveDrive&Name=echo", want: "Caller:m1}"},
		{state: node, query: "CheckErase&Store=" + exampleUUID, want: "Caller:m1}"},
		{state: node, query: "CheckAdopt&Store=" + exampleUUID, want: "Caller:m1}"},
		{state: node, query: "CheckJournal&Store=" + exampleUUID, want: "Caller:m1}"},
		{state: node, query: "RetireNode&Name=m1", want: `"-7"`},
		{state: node, query: "ListFile&User=m1&Dir=/", want: `"-7"`},
		{state: server, forwarded: true, query: "RemoveDrive&Name=echo", want: "Caller:m1}"},
		{state: server, forwarded: true, query: "ListTokens", want: `"-7"`},
		{state: server, query: "ListNodes", want: `"-7"`},
		{state: gateway, query: "ListNodes", want: `"-7"`},
		{state: ca.shown(t, identity.User, "ann"), forwarded: true, query: "ListNodes", want: `"-7"`},
	} {
		r := httptest.NewRequest(http.MethodGet, servicePath+"?Version=1&Action="+c.query, nil)
		r.TLS = c.state
		if c.forwarded {
			vouch(r.Header, access.Caller{Node: "m1"})
		}
		if got := body(t, do(leader, r)); !strings.Contains(got, c.want) || c.not != "" && strings.Contains(got, c.not) {
			t.Errorf("%s by %s: got %s, want %s and not %q", c.query, c.state.PeerCertificates[0].Subject, got, c.want, c.not)
		}
	}
}

// A report needs a machine's certificate that covers its roles and addresses.
func TestReportSender(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	leader := (&Server{Metadata: newWorld(t, func(*fsm.Settings) {}), Identity: ca.server(t)}).Handler()
	node, here := ca.shown(t, identity.Chunkserver, "m1"), []inventory.Drive{{Address: "127.0.0.1:5585"}}
	for _, c := range []struct {
		state  *tls.ConnectionState
		report inventory.Report
		want   string
	}{
		{node, inventory.Report{Address: "127.0.0.1:5555", Drives: here}, `{"Restart":"m1"}`},
		{node, inventory.Report{Address: "127.0.0.2:5555"}, "not valid for the address"},
		{node, inventory.Report{Address: "127.0.0.1:5555", Drives: []inventory.Drive{{Address: "127.0.0.2:5585"}}}, "but its node at"},
		{node, inventory.Report{Address: "127.0.0.1:5555", Server: "m1"}, "lacks a role"},
		{node, inventory.Report{Address: "127.0.0.1:5555", Name: strings.Repeat("x", maxReport)}, "too large"},
		{ca.shown(t, identity.Gateway, "m1"), inventory.Report{Address: "127.0.0.1:5555", Drives: here}, "lacks a role"},
		{ca.shown(t, identity.Admin, "m1"), inventory.Report{Address: "127.0.0.1:5555"}, "lacks a role"},
		{&tls.ConnectionState{}, inventory.Report{Address: "127.0.0.1:5555"}, "requires the certificate"},
	} {
		text, _ := json.Marshal(c.report)
		r := httptest.NewRequest(http.MethodPost, inventory.Path, strings.NewReader(string(text)))
		r.TLS = c.state
		if got := body(t, do(leader, r)); !strings.Contains(got, c.want) {
			t.Errorf("%.200s: got %s, want %s", text, got, c.want)
		}
	}
}

func TestNoticeSender(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	leader := (&Server{Metadata: newWorld(t, func(*fsm.Settings) {}), Identity: ca.server(t)}).Handler()
	for state, want := range map[*tls.ConnectionState]string{
		ca.shown(t, identity.Gateway, "m1"):              "a notice from m1",
		ca.shown(t, identity.Admin, "m1"):                "lacks a role",
		newAuthority(t).shown(t, identity.Gateway, "m1"): "not issued by",
		{}: "requires the certificate",
	} {
		r := httptest.NewRequest(http.MethodPost, inventory.NoticePath, strings.NewReader(`{"Name":"m1","Address":"127.0.0.1:5555"}`))
		r.TLS = state
		if got := body(t, do(leader, r)); !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
