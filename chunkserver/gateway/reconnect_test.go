package gateway

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

var (
	qemu  = Client{Name: "qemu", User: fsm.Root}
	other = Client{Name: "other", User: fsm.Root}
)

// visit opens /a for a client and leaves it open.
func visit(t *testing.T, g *Gateway, c Client) *Device {
	t.Helper()
	d, err := g.Open(t.Context(), c, "/a")
	if err != nil {
		t.Fatalf("%s opens /a: %v", c.Name, err)
	}
	return d
}

// A client that has lost a volume can reopen it unless another client has had it since. In that
// case it is rejected for the reconnect time, while other clients are not.
func TestClientsComeBack(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name      string
		meanwhile func(t *testing.T, f *fakeVolumes, g *Gateway)
		refused   bool
	}{
		{"nothing happens", func(*testing.T, *fakeVolumes, *Gateway) {}, false},
		{"another one opens it elsewhere", func(_ *testing.T, f *fakeVolumes, _ *Gateway) { f.left = 77 }, true},
		{"another one opens it here", func(t *testing.T, _ *fakeVolumes, g *Gateway) { visit(t, g, other) }, true},
		{"another one opens and closes it here", func(t *testing.T, _ *fakeVolumes, g *Gateway) { mustClose(t, visit(t, g, other)) }, true},
		{"another volume gets its name", func(_ *testing.T, f *fakeVolumes, _ *Gateway) { f.rename("/a", "/a.1"); f.rename("/b", "/a") }, true},
		{"the cluster does not answer at first", func(t *testing.T, f *fakeVolumes, g *Gateway) {
			f.fail = []error{wire.ErrUnavailable}
			if _, err := g.Open(t.Context(), qemu, "/a"); !errors.Is(err, wire.ErrUnavailable) {
				t.Error(err)
			}
		}, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				f := newFakeVolumes()
				g := newGateway(f, time.Minute)
				lost := visit(t, g, qemu)
				f.last.kill(volume.ErrDetached)
				tt.meanwhile(t, f, g)
				mustClose(t, lost)
				for range 3 {
					d, err := g.Open(t.Context(), qemu, "/a")
					if tt.refused != errors.Is(err, wire.ErrChanged) || !tt.refused && err != nil {
						t.Errorf("it comes back: %v", err)
					}
					if err == nil {
						f.last.kill(volume.ErrDetached) // again
						mustClose(t, d)
					}
					time.Sleep(time.Minute / 4)
				}
				visit(t, g, other)
				time.Sleep(time.Minute)
				visit(t, g, qemu)
			})
		})
	}
}

// Clients that shared a lost volume can all reopen it, in any order and after repeated losses,
// and see each other's writes. After that, opens are unrestricted again.
func TestClientsComeBackTogether(t *testing.T) {
	t.Parallel()
	f := newFakeVolumes()
	g := newGateway(f, time.Minute)
	devices := []*Device{visit(t, g, qemu), visit(t, g, qemu), visit(t, g, other)}
	f.last.kill(volume.ErrDetached)
	for _, d := range devices {
		mustClose(t, d)
	}
	first := visit(t, g, qemu)
	f.last.kill(volume.ErrDetached)
	devices = []*Device{visit(t, g, other), visit(t, g, qemu), visit(t, g, qemu)}
	for _, d := range append(devices, first) {
		mustClose(t, d)
	}
	f.expect(t, "attach /a@ false", "close /a@", "attach /a@ false", "attach /a@ false", "close /a@", "close /a@")
	f.left = 77
	mustClose(t, visit(t, g, qemu))
}

// Snapshots never change, so a client that has lost one can share it with later clients.
func TestReadersOfASnapshotComeBack(t *testing.T) {
	t.Parallel()
	f := newFakeVolumes()
	g := newGateway(f, time.Minute)
	open := func(c Client) {
		t.Helper()
		if _, err := g.Open(t.Context(), c, "/a@monday"); err != nil {
			t.Errorf("%s: %v", c.Name, err)
		}
	}
	open(qemu)
	f.last.kill(volume.ErrDetached)
	open(other)
	open(qemu)
	f.last.kill(volume.ErrDetached)
	open(qemu)
}
