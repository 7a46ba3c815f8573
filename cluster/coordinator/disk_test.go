package coordinator

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
)

// diskGateways are two gateways and a volume, /v, for disks to have.
type diskGateways struct {
	*rig
	c           *Coordinator
	first, next *wire.Conn
	volume      fsm.Volume
}

func newDiskGateways(t *testing.T) diskGateways {
	r := newRig(t)
	c, _ := r.lead()
	r.makeVolume(c, "/v", 0)
	d := diskGateways{rig: r, c: c, first: r.greet()}
	conn, err := wire.Dial(t.Context(), memnet.Dial, r.control, wire.Hello{Role: wire.RoleGateway, Session: "h/" + uuid.NewString()}, wire.RejectAll{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(conn.Close)
	d.next = conn
	r.node.ReadLocal(func(s *fsm.State) (err error) { d.volume, err = s.Volume(fsm.Root, "/v"); return err })
	return d
}

// reserve makes a reservation of the volume that waits for another one, if that is not nil.
func (d diskGateways) reserve(device string, after uuid.UUID) uuid.UUID {
	d.t.Helper()
	return d.do(d.c, fsm.Reserve{User: fsm.Root, Path: "/v", Machine: "m", Device: device, After: after, UUID: uuid.New()}).(fsm.Reservation).UUID
}

// open asks for what a disk has reserved.
func (d diskGateways) open(gateway *wire.Conn, disk uuid.UUID) (opened wire.Opened, err error) {
	err = wire.Ask(d.t.Context(), gateway, wire.KindOpen, wire.Open{Reservation: disk.String()}, &opened)
	return opened, err
}

// fences is in how many copysets former writers of the volume are shut out.
func (d diskGateways) fences() (n int) {
	d.pool.mu.Lock()
	defer d.pool.mu.Unlock()
	for f := range d.pool.fences {
		if f.volume == d.volume.ID {
			n++
		}
	}
	return n
}

func wantRefusal(t *testing.T, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: %v, want %v", what, err, want)
	}
}

// The second disk begins when the first has said that it is done, and not when the first's
// gateway has given the volume back, for whatever reason.
func TestDiskWaitsForAnother(t *testing.T) {
	t.Parallel()
	d := newDiskGateways(t)
	first := d.reserve("1", uuid.Nil)
	next := d.reserve("2", first)
	release := func(closed bool) {
		t.Helper()
		opened, err := d.open(d.first, first)
		if err != nil || opened.Volume.ID != d.volume.ID || opened.Volume.ReadOnly {
			t.Fatalf("the first disk gets %+v, %v", opened, err)
		}
		_, err = d.open(d.next, next)
		wantRefusal(t, "the next disk, beside the first", err, wire.ErrOccupied)
		_, err = d.open(d.next, first)
		wantRefusal(t, "the first disk by another gateway, too", err, wire.ErrOccupied)
		if err := wire.Ask(t.Context(), d.first, wire.KindRelease, wire.Release{Attachment: opened.Attachment, Seq: 1, Closed: closed}, nil); err != nil {
			t.Fatal(err)
		}
	}
	release(false)
	_, err := d.open(d.next, next)
	wantRefusal(t, "the next disk, when the first was cut off", err, wire.ErrOccupied)
	release(true)
	if _, err := d.open(d.next, next); err != nil {
		t.Errorf("the next disk, when the first is done: %v", err)
	}
	_, err = d.open(d.first, first)
	wantRefusal(t, "the first disk, when it is done", err, wire.ErrNotExist)
}

// A disk that takes another one's place has the volume only when nothing that the former one
// has sent can be carried out any more.
func TestDiskIsShutOut(t *testing.T) {
	t.Parallel()
	d := newDiskGateways(t)
	first := d.reserve("1", uuid.Nil)
	opened, err := d.open(d.first, first)
	if err != nil {
		t.Fatal(err)
	}
	next := d.reserve("2", first)
	if n := d.fences(); n != 0 {
		t.Fatalf("the first disk is shut out of %d copysets", n)
	}
	d.do(d.c, fsm.TakeOver{User: fsm.Root, UUID: next})
	if _, err := d.open(d.next, next); err != nil {
		t.Fatal(err)
	}
	if n, all := d.fences(), int(d.volume.Layout.Chunks(d.volume.Size)); n < min(all, poolSize)/2 {
		t.Errorf("the next disk begins, and the first is shut out of %d copysets", n)
	}
	wantRefusal(t, "the first disk goes on", wire.Ask(t.Context(), d.first, wire.KindResume, wire.Resume{Attachment: opened.Attachment, Seq: 1}, nil), wire.ErrNotExist)
	_, err = d.open(d.first, first)
	wantRefusal(t, "the first disk comes back", err, wire.ErrNotExist)
}

// Only the disk gets its volume: not by its path, and not through the disk's own
// gateway. What a gateway that is gone has left behind is not in the way of a disk.
func TestDiskHasItsVolumeAlone(t *testing.T) {
	t.Parallel()
	d := newDiskGateways(t)
	byPath := func(gateway *wire.Conn, readOnly bool) error {
		return wire.Ask(t.Context(), gateway, wire.KindOpen, wire.Open{Path: "/v", ReadOnly: readOnly}, nil)
	}
	if err := byPath(d.first, false); err != nil {
		t.Fatal(err)
	}
	_, err := d.c.Do(t.Context(), fsm.Reserve{User: fsm.Root, Path: "/v", Machine: "m", Device: "0", UUID: uuid.New()})
	if !refused(err, fsm.Occupied) {
		t.Errorf("a volume that is in use is reserved: %v", err)
	}
	d.first.Close()
	d.first = d.greet() // its next run
	disk := uuid.New()
	d.await("the leader to notice that the first run is gone", func() bool {
		_, err := d.c.Do(t.Context(), fsm.Reserve{User: fsm.Root, Path: "/v", Machine: "m", Device: "1", UUID: disk})
		return err == nil
	})
	wantRefusal(t, "by its path, before the disk has it", byPath(d.next, false), wire.ErrOccupied)
	if _, err := d.open(d.first, disk); err != nil {
		t.Fatal(err)
	}
	wantRefusal(t, "by its path, through the same gateway", byPath(d.first, false), wire.ErrOccupied)
	wantRefusal(t, "by its path, to read", byPath(d.next, true), wire.ErrOccupied)
}

// A pair needs a source that is connected.
func TestPairNeedsAConnectedSource(t *testing.T) {
	virtual(t, func(t *testing.T) {
		d := newDiskGateways(t)
		source := d.reserve("1", uuid.Nil)
		pair := fsm.Reserve{User: fsm.Root, Path: "/v", Machine: "m", Device: "2", With: source, UUID: uuid.New()}
		if err := wire.Ask(t.Context(), d.first, wire.KindHeld, wire.Held{Admits: true}, nil); err != nil {
			t.Fatal(err)
		}
		if _, err := d.open(d.first, source); err != nil {
			t.Fatal(err)
		}
		d.do(d.c, pair)

		d.do(d.c, fsm.Unreserve{User: fsm.Root, UUID: pair.UUID})
		d.first.Close()
		synctest.Wait()
		if _, err := d.c.Do(t.Context(), pair); !refused(err, fsm.BadStatus) {
			t.Errorf("with a dead gateway: %v", err)
		}
	})
}
