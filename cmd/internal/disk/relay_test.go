package disk

import (
	"context"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/nbdrelay"
)

func TestOnlyUnpairableDisksAreCacheable(t *testing.T) {
	for name, tt := range map[string]struct {
		reservation client.Reservation
		want        bool
	}{
		"volume":           {client.Reservation{}, false},
		"read-only volume": {client.Reservation{Readonly: true}, false},
		"exclusive reader": {client.Reservation{Exclusive: true, Readonly: true}, false},
		"exclusive writer": {client.Reservation{Exclusive: true}, true},
		"snapshot":         {client.Reservation{Name: "monday", Readonly: true}, true},
	} {
		if got := isCacheable(tt.reservation, client.FileInfo{}); got != tt.want {
			t.Errorf("%s: cacheable is %v", name, got)
		}
		if isCacheable(tt.reservation, client.FileInfo{StripeUnit: 1 << 16, StripeCount: 4}) {
			t.Errorf("%s: cacheable with stripes", name)
		}
	}
}

// flushCounter is a fake gateway that counts the flushes of its exports.
type flushCounter struct {
	exports
	flushes atomic.Int64
}

func (g *flushCounter) Open(ctx context.Context, name string) (nbd.Device, error) {
	info, err := g.Stat(ctx, name)
	return flushedDevice{device{info: info}, &g.flushes}, err
}

type flushedDevice struct {
	device
	flushes *atomic.Int64
}

func (flushedDevice) WriteAt(context.Context, []byte, int64) error { return nil }

func (d flushedDevice) Flush(context.Context) error {
	d.flushes.Add(1)
	return nil
}

// serveRelay runs a relay in front of a gateway until the test ends, and returns the relay's socket.
func serveRelay(t *testing.T, gateway string) string {
	socket := filepath.Join(filepath.Dir(gateway), "relay")
	listener, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}

	var numbers atomic.Uint64
	relay := nbdrelay.Relay{
		Dial:   func(context.Context) (net.Conn, error) { return net.Dial("unix", gateway) },
		Number: func() (uint64, error) { return numbers.Add(1), nil },
		Opened: func() func() { return func() {} },
		Log:    slog.New(slog.DiscardHandler),
	}

	var serving sync.WaitGroup
	t.Cleanup(serving.Wait)
	serving.Go(func() { relay.Serve(t.Context(), listener) })
	return socket
}

// The loop device, nbdfuse and qemu-nbd must each pass on a flush that follows no write.
func TestLastFlushReachesTheGateway(t *testing.T) {
	needFuse(t)
	t.Parallel()
	gateway := &flushCounter{exports: exports{-1}}
	d := connectFuse(t, serveRelay(t, serve(t, gateway)))

	device, err := os.OpenFile(d.Device, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer device.Close()
	if _, err := device.Write(make([]byte, blockdevice.LargeSector)); err != nil {
		t.Fatal(err)
	}

	gateway.flushes.Store(0) // losetup has flushed too
	if err := flushAtGateway(device); err != nil || gateway.flushes.Load() == 0 {
		t.Errorf("%d flushes have reached the gateway, with the error %v", gateway.flushes.Load(), err)
	}
}
