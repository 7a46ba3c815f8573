package gateway

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A snapshot's changed-since context attaches the base snapshot, and releases it afterwards.
func TestChangedSince(t *testing.T) {
	t.Parallel()
	ctx, f := t.Context(), newFakeVolumes()
	f.stat["/a@monday"] = wire.Volume{User: "ann"}
	f.stat["/a@tuesday"] = wire.Volume{User: "ann"}
	e := exports{gateway: newGateway(f, time.Minute), client: Client{User: "ann"}}
	for _, tt := range []struct {
		export, query string
		list          bool
		want          []string
	}{
		{"a@tuesday", "localsnap:changed-since:monday", false, []string{"localsnap:changed-since:monday"}},
		{"a@tuesday", "localsnap:changed-since:", false, nil},
		{"a@tuesday", "qemu:dirty-bitmap:monday", false, nil},
		{"/a", "localsnap:changed-since:monday", false, nil}, // is written to
		{"/a@tuesday", "", true, []string{"localsnap:changed-since:"}},
		{"/a@tuesday", "localsnap:", true, []string{"localsnap:changed-since:monday"}},
		{"/a@tuesday", "localsnap:changed-since:26ffe85b-55e8-46c4-8823-0104fcf9b362", false, nil}, // is nothing
	} {
		got, err := e.Contexts(ctx, tt.export, tt.query, tt.list)
		if !slices.Equal(got, tt.want) || err != nil {
			t.Errorf("%s is asked for %q: %q, %v, want %q", tt.export, tt.query, got, err, tt.want)
		}
	}
	if _, err := e.Contexts(ctx, "/b@tuesday", "localsnap:changed-since:monday", false); !errors.Is(err, nbd.ErrForbidden) {
		t.Errorf("context with another user's base: %v", err)
	}
	d, err := e.Open(ctx, "a@tuesday")
	if err != nil {
		t.Fatal(err)
	}
	c, err := e.Describe(ctx, d, "localsnap:changed-since:monday")
	if err != nil {
		t.Fatal(err)
	}
	got, err := c.Status(ctx, 0, 30, nbd.MaxExtents)
	if diff := cmp.Diff([]nbd.Status{{Length: 10, Flags: 1}, {Length: 20}}, got); diff != "" || err != nil {
		t.Error(diff, err)
	}
	mustClose(t, c)
	if err := d.Close(true); err != nil {
		t.Error(err)
	}
	f.expect(t, "attach /a@tuesday true", "attach /a@monday true", "diff /a@tuesday /a@monday", "finish /a@monday", "close /a@monday", "finish /a@tuesday", "close /a@tuesday")
}
