package gateway

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const someDisk = "3f0e6f0c-5d0f-4a0e-9f0a-0a1b2c3d4e5f"

// diskWorld returns a cluster with one reserved disk.
func diskWorld() *fakeVolumes {
	f := newFakeVolumes()
	f.stat[someDisk] = wire.Volume{ID: 9, User: "ann", Size: 4096}
	return f
}

func TestNamesOfDisks(t *testing.T) {
	t.Parallel()
	for called, want := range map[string]bool{
		"disk:" + someDisk: true, "/disk:" + someDisk: false, "disk:": false, "disk:a": false, "disk": false, someDisk: false,
	} {
		if id, ok := reservationOf(called); ok != want || ok && id != someDisk {
			t.Errorf("%q names %q, %v", called, id, ok)
		}
	}
}

// An error would fail the client's whole request, including base:allocation.
func TestEachNameOfDiskAllowsBlockStatus(t *testing.T) {
	t.Parallel()
	e := exports{gateway: newGateway(diskWorld(), time.Minute), client: Client{User: "ann"}}
	for _, name := range []string{"disk:" + someDisk, "disk:" + someDisk + "//io-timeout=60", "vm:" + someDisk, "vm:" + someDisk + "//io-timeout=60"} {
		if more, err := e.Contexts(t.Context(), name, "base:allocation", false); more != nil || err != nil {
			t.Errorf("%s: further contexts %q, %v", name, more, err)
		}
	}
}

func TestOnlyTheOptionHidesBlockStatus(t *testing.T) {
	t.Parallel()
	e := exports{gateway: newGateway(diskWorld(), time.Minute), client: Client{User: "ann"}}
	for options, want := range map[string]bool{
		"":                              false,
		"//io-timeout=60//connection=2": false,
		"//no-status":                   true,
		"//io-timeout=60//no-status//connection=2": true,
	} {
		if info, err := e.Stat(t.Context(), "disk:"+someDisk+options); err != nil || info.NoStatus != want {
			t.Errorf("with the options %q: %+v, %v", options, info, err)
		}
	}
}

func openDisk(t *testing.T, g *Gateway, gone *atomic.Bool) *Disk {
	t.Helper()
	d, err := g.OpenDisk(t.Context(), Client{User: "ann"}, someDisk, gone.Load)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// write starts a write to a disk, and returns a channel for its result.
func write(d *Disk, off uint64) <-chan error {
	done := make(chan error, 1)
	go func() { done <- d.WriteAt(context.Background(), nil, off) }()
	synctest.Wait()
	return done
}

// pending reports whether there is still no result after an hour of fake time.
func pending(outcome <-chan error) bool {
	time.Sleep(time.Hour)
	return len(outcome) == 0
}

// A disk's next connection waits until the client has closed the previous one and its requests
// have ended.
func TestDiskHasOneConnection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := diskWorld()
		g := newGateway(f, time.Minute)
		var gone, never atomic.Bool
		first := openDisk(t, g, &gone)
		if err := <-write(first, 1); err != nil {
			t.Fatal(err)
		}
		next := openDisk(t, g, &never)
		written := write(next, 2)
		if !pending(written) || first.Life().Err() != nil {
			t.Fatalf("a second connection is served beside the first, which lives: %v", first.Life().Err() == nil)
		}
		gone.Store(true)
		if !pending(written) {
			t.Fatal("a second connection is served while requests of the first are in flight")
		}
		if cause := context.Cause(first.Life()); !errors.Is(cause, errSuperseded) {
			t.Errorf("the first connection ends as %v", cause)
		}
		if err := first.Close(false); err != nil {
			t.Error(err)
		}
		if err := <-written; err != nil {
			t.Error(err)
		}
		if err := next.Close(true); err != nil {
			t.Error(err)
		}
		f.expect(t,
			"attach @ false", "write 1 0", "close "+someDisk+"@",
			"attach @ false", "write 2 0", "finish "+someDisk+"@", "close "+someDisk+"@")
		if len(g.disks) > 0 {
			t.Errorf("connections are left: %v", g.disks)
		}
	})
}

// Requests wait while another gateway or disk has the volume, and end with the connection.
func TestDiskWaitsForItsVolume(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := diskWorld()
		f.fail = []error{wire.ErrOccupied, wire.ErrUnavailable, wire.ErrOccupied}
		g := newGateway(f, time.Minute)
		d := openDisk(t, g, new(atomic.Bool))
		if err := <-write(d, 1); err != nil {
			t.Error(err)
		}
		if err := d.Close(false); err != nil {
			t.Error(err)
		}
		f.opening = make(chan struct{}) // for ever
		d = openDisk(t, g, new(atomic.Bool))
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		if _, err := d.Read(ctx, 0, 1); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a read of a disk that waits: %v", err)
		}
		if err := d.Close(true); err != nil {
			t.Error(err)
		}
	})
}

// When a request fails because the volume was lost, Life has already ended. The server then
// closes the connection without an error reply.
func TestDiskIsLost(t *testing.T) {
	t.Parallel()
	f := diskWorld()
	g := newGateway(f, time.Minute)
	d := openDisk(t, g, new(atomic.Bool))
	if err := d.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	f.last.err = volume.ErrDetached // before its own life ends, even
	if err := d.WriteAt(t.Context(), nil, 1); !errors.Is(err, volume.ErrDetached) || d.Life().Err() == nil {
		t.Errorf("write to a lost volume: %v; Life still active: %v", err, d.Life().Err() == nil)
	}
	if err := d.Close(false); err != nil {
		t.Error(err)
	}

	d = openDisk(t, g, new(atomic.Bool))
	if err := d.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	f.last.kill(volume.ErrDetached)
	<-d.Life().Done()
	if err := d.Close(false); err != nil {
		t.Error(err)
	}

	f.fail = []error{wire.ErrNotExist} // it was replaced meanwhile
	d = openDisk(t, g, new(atomic.Bool))
	<-d.Life().Done()
	if err := d.Sync(t.Context()); !errors.Is(err, wire.ErrNotExist) {
		t.Errorf("a disk that was replaced: %v", err)
	}
	if err := d.Close(false); err != nil {
		t.Error(err)
	}
}

func TestDiskOfAnotherUser(t *testing.T) {
	t.Parallel()
	e := exports{gateway: newGateway(diskWorld(), time.Minute), client: Client{User: "bob"}}
	if _, err := e.Open(t.Context(), "disk:"+someDisk); !errors.Is(err, errForbidden) {
		t.Errorf("bob opens ann's disk: %v", err)
	}
	if _, err := e.Stat(t.Context(), "disk:"+someDisk); !errors.Is(err, errForbidden) {
		t.Errorf("bob looks at ann's disk: %v", err)
	}
}

// After a volume has grown, a new connection gets the new size and replaces the old one.
func TestDiskGrows(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := diskWorld()
		g := newGateway(f, time.Minute)
		first := openDisk(t, g, new(atomic.Bool))
		f.mu.Lock()
		f.stat[someDisk] = wire.Volume{ID: 9, User: "ann", Size: 8192}
		f.mu.Unlock()
		other, err := g.OpenDisk(t.Context(), Client{Name: "another", User: "ann"}, someDisk, new(atomic.Bool).Load)
		if err != nil {
			t.Fatal(err)
		}
		if !pending(write(other, 1)) || first.Life().Err() != nil {
			t.Error("a disk that works is ended for another client's, as the volume has grown")
		}
		if err := other.Close(false); err != nil {
			t.Error(err)
		}
		next := openDisk(t, g, new(atomic.Bool))
		<-first.Life().Done()
		if err := first.Close(false); err != nil {
			t.Error(err)
		}
		if err := <-write(next, 4096); err != nil || next.Size() != 8192 {
			t.Errorf("write beyond the old end of %d bytes: %v", next.Size(), err)
		}
		if err := next.Close(true); err != nil {
			t.Error(err)
		}
	})
}
