package gateway

import (
	"errors"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A paired disk attaches for a request, yields after its minimum tenure, and queues requests for
// as long as the release takes. Its connection stays open.
func TestPairedDiskYields(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := diskWorld()
		f.paired, f.closing = true, make(chan struct{})
		d := openDisk(t, newGateway(f, time.Minute), new(atomic.Bool))
		if err := d.Sync(t.Context()); err != nil || d.serving() != nil {
			t.Fatalf("a flush of an idle disk: %v; attached: %v", err, d.serving() != nil)
		}
		if err := <-write(d, 1); err != nil {
			t.Fatal(err)
		}
		first := f.last
		first.want()
		time.Sleep(minTenure - time.Millisecond)
		if d.serving() == nil {
			t.Error("the disk yields before its minimum tenure")
		}
		time.Sleep(2 * time.Millisecond)
		written := write(d, 2)
		if !pending(written) || d.StartWrite(t.Context(), nil, 3, func(error) {}) {
			t.Error("a write is served during the yield")
		}
		close(f.closing)
		if err := errors.Join(<-written, d.Life().Err()); err != nil || f.last == first {
			t.Errorf("after the yield: %v; new volume: %v", err, f.last != first)
		}
		if err := d.Close(false); err != nil {
			t.Error(err)
		}
	})
}

func TestKeyResolvesOnThisMachine(t *testing.T) {
	t.Parallel()
	const key = "11111111-5d0f-4a0e-9f0a-0a1b2c3d4e5f"
	machine, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	f := diskWorld()
	f.stat[key+" on "+machine] = wire.Volume{User: "ann", Reservation: someDisk}
	f.stat[someDisk+" on another"] = wire.Volume{User: "ann", Reservation: someDisk}
	g := newGateway(f, time.Minute)
	for _, c := range []struct {
		user, name string
		want       error
	}{{"ann", "vm:" + key, nil}, {"bob", "vm:" + key, nbd.ErrForbidden}, {"ann", "vm:" + someDisk, nbd.ErrUnknownExport}} {
		e := disksOnly{exports{gateway: g, client: Client{User: c.user}}}
		if _, err := e.Stat(t.Context(), c.name); !errors.Is(err, c.want) {
			t.Errorf("%s looks at %s: %v, want %v", c.user, c.name, err, c.want)
		}
	}
}
