package gateway

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/fsm"
)

func TestDevice(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	f := newFakeVolumes()
	d, err := exports{gateway: newGateway(f, time.Minute), client: root}.Open(ctx, "/a")
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(nbd.Info{Size: 4096}, d.Info()); diff != "" {
		t.Error(diff)
	}
	extents, err := d.Extents(ctx, 0, 30, nbd.MaxExtents)
	if diff := cmp.Diff([]nbd.Extent{{Length: 10}, {Length: 20, Hole: true, Zero: true}}, extents); diff != "" || err != nil {
		t.Error(diff, err)
	}
	_, err = d.Read(ctx, 2, 1)
	err = errors.Join(err, d.WriteAt(ctx, make([]byte, 3), 4),
		d.Discard(ctx, 5, 6), d.Zero(ctx, 7, 8, false), d.Zero(ctx, 9, 10, true), d.Flush(ctx))
	if err != nil {
		t.Error(err)
	}
	f.expect(t, "attach /a@ false", "read 2 1", "write 4 3", "discard 5 6", "zero 7 8", "zero 9 10")

	if !d.(nbd.Durable).Flushed() {
		t.Error("a flush of a working volume needs a worker")
	}

	f.last.err = chunk.ErrNoSpace
	if d.(nbd.Durable).Flushed() {
		t.Error("a flush would succeed, although Sync fails")
	}
	_, extentsErr := d.Extents(ctx, 0, 30, nbd.MaxExtents)
	_, readErr := d.Read(ctx, 0, 1)
	for i, err := range []error{extentsErr, readErr, d.WriteAt(ctx, nil, 0),
		d.Discard(ctx, 0, 1), d.Zero(ctx, 0, 1, true), d.Flush(ctx)} {
		if !errors.Is(err, nbd.ErrNoSpace) {
			t.Errorf("operation %d: error %v has not got its meaning", i, err)
		}
	}
}

func TestExports(t *testing.T) {
	t.Parallel()
	e := exports{gateway: newGateway(newFakeVolumes(), time.Minute), client: root}
	for name, readOnly := range map[string]bool{"/a": false, "a@s": true, "/frozen": true} {
		info, err := e.Stat(t.Context(), name)
		if diff := cmp.Diff(nbd.Info{Size: 4096, ReadOnly: readOnly}, info); diff != "" || err != nil {
			t.Errorf("%s: %v %s", name, err, diff)
		}
	}
	if _, err := e.Stat(t.Context(), "/none"); !errors.Is(err, nbd.ErrUnknownExport) {
		t.Errorf("stat of nothing: %v", err)
	}
	if _, err := e.Open(t.Context(), "/none"); !errors.Is(err, nbd.ErrUnknownExport) {
		t.Errorf("open of nothing: %v", err)
	}
}

// securedConn is a connection whose client has shown a certificate.
type securedConn struct {
	net.Conn
	subject pkix.Name
}

func (securedConn) RemoteAddr() net.Addr { return &net.UnixAddr{} }

func (c securedConn) ConnectionState() tls.ConnectionState {
	return tls.ConnectionState{PeerCertificates: []*x509.Certificate{{Subject: c.subject, SerialNumber: big.NewInt(31)}}}
}

// A certificate grants access to the volumes of the user that it names.
func TestExportsOf(t *testing.T) {
	t.Parallel()
	g := newGateway(newFakeVolumes(), time.Minute)
	all := []string{"/a", "/b", "/d@1/a", "/frozen"}
	for _, tt := range []struct {
		role identity.Role
		name string
		want []string
	}{
		{identity.User, "ann", []string{"/a", "/d@1/a", "/frozen"}},
		{identity.User, "bob", []string{"/b"}},
		{identity.User, "root", all},
		{identity.Admin, "eve", all},
	} {
		e := g.ExportsOf(securedConn{subject: pkix.Name{CommonName: tt.name, OrganizationalUnit: []string{string(tt.role)}}})
		names, err := e.List(t.Context())
		if diff := cmp.Diff(tt.want, names); diff != "" || err != nil {
			t.Errorf("%s %s lists the wrong exports, error %v:\n%s", tt.role, tt.name, err, diff)
		}
		for _, name := range all {
			if _, err := e.Stat(t.Context(), name); slices.Contains(tt.want, name) != (err == nil) || err != nil && !errors.Is(err, nbd.ErrForbidden) {
				t.Errorf("%s %s asks for %s: %v", tt.role, tt.name, name, err)
			}
		}
	}
}

// A client has the same name on all its connections.
func TestClientsAreKnown(t *testing.T) {
	t.Parallel()
	for network, tt := range map[string]struct{ address, want string }{
		"tcp":  {"127.0.0.1:0", "address 127.0.0.1"},
		"unix": {filepath.Join(t.TempDir(), "s"), fmt.Sprintf("user %d", os.Getuid())},
	} {
		l, err := net.Listen(network, tt.address)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		for range 2 {
			near, err := net.Dial(network, l.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer near.Close()
			conn, err := l.Accept()
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if got := clientOf(conn); got != (Client{Name: tt.want, User: fsm.Root}) {
				t.Errorf("a client by %s is %+v", network, got)
			}
		}
	}
	ann := securedConn{subject: pkix.Name{CommonName: "ann"}}
	if got := clientOf(ann); got != (Client{Name: "certificate 1f", User: "ann"}) {
		t.Errorf("a client with a certificate is %+v", got)
	}
}

func TestNBDError(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ err, want error }{
		{chunk.ErrInvalid, nbd.ErrInvalid},
		{chunk.ErrNoSpace, nbd.ErrNoSpace},
		{wire.ErrReadOnly, nbd.ErrReadOnly},
		{wire.ErrNotExist, nbd.ErrUnknownExport},
		{wire.ErrOccupied, nbd.ErrBusy},
		{wire.ErrChanged, nbd.ErrBusy},
		{wire.ErrUnavailable, nbd.ErrShutdown},
		{volume.ErrDetached, nbd.ErrShutdown},
		{fmt.Errorf("%w: %w", volume.ErrDetached, wire.ErrNotExist), nbd.ErrShutdown},
	} {
		got := nbdError(fmt.Errorf("write: %w", tt.err))
		if !errors.Is(got, tt.want) || !errors.Is(got, tt.err) {
			t.Errorf("%v became %v, want a %v", tt.err, got, tt.want)
		}
	}
	if got := nbdError(chunk.ErrDamaged); got != chunk.ErrDamaged {
		t.Errorf("an error without a meaning became %v", got)
	}
	if got := nbdError(nil); got != nil {
		t.Errorf("nil became %v", got)
	}
}

// A client of a shared socket that is not known to be root or the gateway's user gets only disks.
func TestSharedExports(t *testing.T) {
	t.Parallel()
	conn, other := net.Pipe()
	defer conn.Close()
	defer other.Close()
	e := newGateway(diskWorld(), time.Minute).SharedExportsOf(conn)
	if names, err := e.List(t.Context()); len(names) > 0 || err != nil {
		t.Errorf("List: got %q, %v; want nothing", names, err)
	}
	if _, err := e.Stat(t.Context(), "/a"); !errors.Is(err, nbd.ErrForbidden) {
		t.Errorf("Stat of a volume: got %v, want ErrForbidden", err)
	}
	if _, err := e.Open(t.Context(), "/a"); !errors.Is(err, nbd.ErrForbidden) {
		t.Errorf("Open of a volume: got %v, want ErrForbidden", err)
	}
	d, err := e.Open(t.Context(), "disk:"+someDisk)
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Close(false); err != nil {
		t.Error(err)
	}
}

// A trim of a disk must zero partial blocks, which Volume.Discard skips.
func TestDiskDiscardZeroes(t *testing.T) {
	t.Parallel()
	f := diskWorld()
	d, err := exports{gateway: newGateway(f, time.Minute), client: root}.Open(t.Context(), "disk:"+someDisk)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close(false)
	if err := d.Discard(t.Context(), 512, 512); err != nil {
		t.Fatal(err)
	}
	f.expect(t, "attach @ false", "zero 512 512")
}

// A flush succeeds at once only on the connection that is being served.
func TestDiskFlushed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGateway(diskWorld(), time.Minute)
		served, waiting := openDisk(t, g, new(atomic.Bool)), openDisk(t, g, new(atomic.Bool))
		defer served.Close(false)
		defer waiting.Close(false)
		synctest.Wait()
		if first, second := (device{use: served}).Flushed(), (device{use: waiting}).Flushed(); !first || second {
			t.Errorf("Flushed is %t for the served connection and %t for the waiting one", first, second)
		}
	})
}

func TestOnlyAdministratorsBackupsAreUnlimited(t *testing.T) {
	const backup = "backup:8f14e45f-ceea-467f-a0e6-1c3f4a5b6c7d"
	v := wire.Volume{ID: 1, User: "ann"}
	for _, tt := range []struct {
		user, export string
		limited      bool
	}{{fsm.Root, backup, false}, {"ann", backup, true}, {fsm.Root, "/v@s", true}} {
		volumes := &fakeVolumes{stat: map[string]wire.Volume{"": v, "/v": v}}
		d, err := exports{gateway: newGateway(volumes, DefaultReconnectTime), client: Client{User: tt.user}}.Open(t.Context(), tt.export)
		if err != nil {
			t.Fatal(err)
		}
		volumes.last.err = errors.New("paced")
		if err := d.(nbd.Paced).Pace(t.Context(), 4096); (err != nil) != tt.limited {
			t.Errorf("%s reads %s: %v", tt.user, tt.export, err)
		}
		d.Close(true)
	}
}

// A client that was cut off may reconnect, so the leader must learn how each client has left.
func TestOnlyACleanDisconnectFinishes(t *testing.T) {
	t.Parallel()
	for _, clean := range []bool{true, false} {
		f := newFakeVolumes()
		d, err := exports{gateway: newGateway(f, time.Minute), client: root}.Open(t.Context(), "/a")
		if err != nil {
			t.Fatal(err)
		}
		if err := d.Close(clean); err != nil {
			t.Fatal(err)
		}

		if clean {
			f.expect(t, "attach /a@ false", "finish /a@", "close /a@")
		} else {
			f.expect(t, "attach /a@ false", "close /a@")
		}
	}
}
