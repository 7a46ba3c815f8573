package role

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"os"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
)

// virtualTests holds each test that runs in virtual time.
var virtualTests sync.Map

// virtual runs a test of a fleet in virtual time, in parallel with others. The clock stops while any
// goroutine is busy, so a test whose writer never pauses cannot use it. Neither can one that needs sockets.
func virtual(t *testing.T, test func(*testing.T)) {
	parallelOnManyCores(t)
	inVirtualTime(t, test)
}

// parallelOnManyCores is t.Parallel for a test in virtual time, and for its parents. Such a test is never idle. With
// -cpu 1, which the race detector needs, it would stall the tests in real time until they exceed their timeouts.
func parallelOnManyCores(t *testing.T) {
	if runtime.GOMAXPROCS(0) > 1 {
		t.Parallel()
	}
}

func inVirtualTime(t *testing.T, test func(*testing.T)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(turn.Isolate())
		virtualTests.Store(t, true)
		t.Cleanup(func() { virtualTests.Delete(t) })
		test(t)
	})
}

func isVirtual(t testing.TB) bool {
	_, ok := virtualTests.Load(t)
	return ok
}

// networkOf returns the network for the roles of a test.
func networkOf(t testing.TB) network {
	if isVirtual(t) {
		return memory{}
	}
	return sockets{}
}

// dialerOf returns the dialer that reaches the roles of a test.
func dialerOf(t testing.TB) wire.Dialer {
	if isVirtual(t) {
		return memnet.Dial
	}
	return wire.DialTCP
}

// clientOf returns an API client for the servers of a test.
func clientOf(t testing.TB, servers []address.Server) *client.Client {
	c := client.New(address.Texts(servers)...)
	if isVirtual(t) {
		c.HTTP.Transport = memory{}.transport("", nil)
	}
	return c
}

// storeOf returns the options for a store of a test.
func storeOf(t testing.TB, dir string) store.Options {
	options := fleetStore
	if isVirtual(t) {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		options.FS = ownDisk{vfstest.PlainDir(dir)}
	}
	return options
}

// ownDisk reports constant free space. That of the real file system changes with other tests, so the
// leader would see disks of different sizes, and give them different shares.
type ownDisk struct{ vfs.FS }

func (d ownDisk) Space() (vfs.Space, error) {
	space, err := d.FS.Space()
	space.Free.Bytes = 64 << 30
	return space, err
}

// memory is a network without TLS and admin sockets.
type memory struct{}

func (memory) listen(at address.HostPort) (net.Listener, error) { return memnet.ListenAt(at.String()) }

func (m memory) listenOnPaths(at address.HostPort) (net.Listener, error) { return m.listen(at) }

func (m memory) listenForPeers(at address.HostPort, _ bool, _ *identity.Identity, _ *slog.Logger) ([]net.Listener, error) {
	l, err := m.listen(at)
	return []net.Listener{l}, err
}

func (memory) openAdmin(_ string, log *slog.Logger) (*admin, error) {
	return &admin{mux: http.NewServeMux(), log: log}, nil
}

func (memory) dialer(*identity.Identity, ...identity.Role) wire.Dialer { return memnet.Dial }

func (memory) transport(string, *identity.Identity) http.RoundTripper {
	dial := func(ctx context.Context, _, address string) (net.Conn, error) { return memnet.Dial(ctx, address) }
	return &http.Transport{DialContext: dial}
}
