package role

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/gateway"
	"github.com/localsnap/localsnap/chunkserver/nbd"
)

// This file asserts the table in the section "A full pool" of docs/reference/behavior.md, with one method for each row.

const (
	minFree = 16 * mib // the free space below which a drive accepts no growth

	// ownedBytes is the data of a volume that is overwritten. It exceeds a portion and the extra one together.
	ownedBytes = 6 * mib
	// growthStep is the size of the writes that use up a portion.
	growthStep = 64 << 10

	// settleTime is how long an idle store takes to return its free slots. That needs several periodic checkpoints.
	settleTime = 30 * time.Second

	nbdTimeout  = 5 * time.Second
	diskTimeout = 20 * time.Second
)

// A fullTable is the end of a fillStory, during which all drives are in their margins.
type fullTable struct {
	*fillStory
	least, most uint64 // the smallest and the largest portion of any drive
}

func (s *fillStory) assertTable() {
	t := &fullTable{fillStory: s}
	for _, d := range s.drives {
		d.Leave(smallReserve + 256*mib)
	}
	s.awaitPool("default", "to recover", inPlace)

	// While a drive is full, frequent sweeps free the blocks that attached volumes have replaced. That could take a
	// drive out of its margin during a row. A detach frees those blocks now.
	for _, path := range s.written() {
		s.detach(path)
	}

	s.images["/db"] = new(image)
	for _, path := range []string{"/db", "/slow", "/busy"} {
		s.create(path, 1)
		s.attach(path)
	}
	t.overwriteAll("the first write")
	s.must(s.attach("/busy").writer.WriteAt(s.ctx, stamped(1, ownedBytes/chunk.BlockSize), 0), "write /busy")
	s.await("the purges", s.idle)
	time.Sleep(settleTime)

	rows := []func(){t.needsNewSpace, t.busyWithSnapshots, t.attachedAgain, t.getsNoSpace, t.writeWaits, t.overwrites, t.trims}
	for _, row := range rows {
		t.enterMargins()
		row()
	}
}

// enterMargins sets the free space of each drive to three quarters of its margin. A store's free space varies by a few
// MiB with its spare slots and segments, and must stay in the first half.
func (t *fullTable) enterMargins() {
	const share = 0.75
	isNear := func(c client.Chunkserver) bool {
		return math.Abs((float64(c.Free)-minFree)/float64(c.Margin-minFree)-share) < 0.05
	}
	var drives []client.Chunkserver
	t.await("all drives to be in their margins", func() bool {
		time.Sleep(6 * time.Second) // for a checkpoint that frees space, and a heartbeat
		reply, err := t.users.ListChunkservers(t.ctx, client.ListChunkserversRequest{})
		t.must(err, "list the chunkservers")
		drives = reply.Chunkservers[:len(t.drives)]
		if !slices.ContainsFunc(drives, func(c client.Chunkserver) bool { return !isNear(c) }) {
			return true
		}
		for i, c := range drives {
			// The margin of a small drive is a quarter of its used and free space.
			wanted := (minFree + share*float64(c.Used)/4) / (1 - share/4)
			space, _ := t.drives[i].Space()
			t.drives[i].Leave(int64(space.Free.Bytes) + int64(wanted) - int64(c.Free))
		}
		return false
	})
	var portions []uint64
	for _, c := range drives {
		portions = append(portions, (c.Margin-minFree)/16)
	}
	t.least, t.most = slices.Min(portions), slices.Max(portions)
	t.awaitPool("default", "to be full", func(p client.Pool) bool { return p.Health == client.PoolFull && p.Free == 0 })
}

// expectPortions checks that a volume has added n portions.
func (t *fullTable) expectPortions(what string, added, n uint64) {
	t.t.Helper()
	const slack = 3 * growthStep // the margin varies with the journal, and the last step does not fit
	if added+slack < n*t.least || added > n*t.most+slack {
		t.t.Errorf("%s has added %d KiB, want %d portions of %d to %d KiB", what, added>>10, n, t.least>>10, t.most>>10)
	}
}

// overwriteAll writes all data of /db, in requests of random size.
func (t *fullTable) overwriteAll(when string) {
	t.t.Helper()
	blocks := t.images["/db"][:ownedBytes/chunk.BlockSize]
	for first := 0; first < len(blocks); {
		n := min(1+t.rng.IntN(4*chunk.PartBlocks), len(blocks)-first)
		t.stamp++
		t.must(t.attach("/db").writer.WriteAt(t.ctx, stamped(t.stamp, n), uint64(first)*chunk.BlockSize), "%s", when)
		t.record(blocks[first:][:n], t.stamp, nil)
		first += n
	}
}

// Row: A volume overwrites blocks that no snapshot or clone shares.
func (t *fullTable) overwrites() {
	t.appendUntilFull(t.attach("/db").writer, fillSpan, growthStep)
	before := t.usedByAll()
	t.overwriteAll("an overwrite without a portion")
	for _, cause := range []struct {
		name string
		do   func()
	}{
		{"a crash", func() { t.replaceGateway("gateway") }},
		{"a takeover", func() { t.replaceGateway("successor") }},
		{"a deleted snapshot", func() { t.forget("/db", t.freeze("/db")) }},
		{"a rollback", func() {
			name := t.freeze("/db")
			t.rollBack("/db", name)
			t.forget("/db", name)
		}},
	} {
		cause.do()
		t.tripwire.set(1+t.rng.IntN(8), closeConn)
		t.overwriteAll("an overwrite after " + cause.name)

		// On a drive with shared blocks, freed space counts as used until the next checkpoint. So wait for the purge,
		// a checkpoint and a heartbeat, but far less than the time between two sweeps.
		time.Sleep(8 * time.Second)
		if grown := t.usedByAll() - before; grown > mib {
			t.t.Errorf("the overwrite after %s still takes %d KiB", cause.name, grown>>10)
		}
	}
}

func (t *fullTable) usedByAll() (bytes int64) {
	for i := range t.drives {
		bytes += t.used(i)
	}
	return bytes
}

// Row: A volume is trimmed.
func (t *fullTable) trims() {
	t.trimEmpty()
	t.clone("/db", t.freeze("/db"), "/copy")
	t.images["/copy"] = new(image)
	for _, path := range []string{"/db", "/copy"} { // the trims hide an older layer, and the parent
		t.appendUntilFull(t.attach(path).writer, fillSpan, growthStep)
		t.appendUntilFull(t.attach(path).writer, 2*fillSpan, chunk.BlockSize)
		t.discard(path, 0, 1<<30)
		clear(t.images[path][:])
	}
}

// Row: A volume needs new space.
func (t *fullTable) needsNewSpace() {
	const pause = 2 * time.Minute
	writer := t.attach("/slow").writer
	end := t.appendUntilFull(writer, 0, growthStep)
	writer.SetSpaceTimeout(2 * nbdTimeout) // or the next write fails before it is granted the rest of the portion
	end += t.appendUntilFull(writer, end, chunk.BlockSize)
	t.expectPortions("a growing volume", end, 1)

	writer.SetSpaceTimeout(pause / 2)
	if added := t.appendUntilFull(writer, end, chunk.BlockSize); added > 0 {
		t.t.Errorf("the volume has added %d bytes while its writes waited", added)
	}
	writer.SetSpaceTimeout(nbdTimeout)
	time.Sleep(pause)
	refill := t.most / uint64(time.Hour/pause)
	if added := t.appendUntilFull(writer, end, chunk.BlockSize); added == 0 || added > refill+chunk.BlockSize {
		t.t.Errorf("after %v without a write, the volume has added %d bytes, want up to %d", pause, added, refill)
	}
}

// Row: A volume with snapshots is busy.
func (t *fullTable) busyWithSnapshots() {
	t.snapshot("/busy", "kept")
	t.newLayer("/busy") // so that the leader reports its views
	t.expectPortions("a volume with a snapshot", t.appendUntilFull(t.attach("/busy").writer, 0, growthStep), 1)
}

// Row: A volume is attached again.
func (t *fullTable) attachedAgain() {
	t.detach("/busy")
	added := t.appendUntilFull(t.attach("/busy").writer, ownedBytes, growthStep)
	t.expectPortions("a new attachment", added, 2)
	t.detach("/busy")
	t.expectPortions("the next one in that hour", t.appendUntilFull(t.attach("/busy").writer, ownedBytes+added, growthStep), 0)
}

// exhaust creates a volume, and uses up its portion and the extra one. Its first chunk gets no more space.
func (t *fullTable) exhaust(path string) {
	t.create(path, 1)
	end := t.appendUntilFull(t.attach(path).writer, chunk.Size/2, growthStep)
	t.detach(path)
	t.appendUntilFull(t.attach(path).writer, chunk.Size/2+end, growthStep)
	t.detach(path)
}

// openDisk opens a disk with an --io-timeout on a gateway of its own. with is the reservation of its peer, or "".
func (t *fullTable) openDisk(path string, timeout time.Duration, with string) (nbd.Device, client.Reservation) {
	t.names++
	machine := fmt.Sprint("machine", t.names)
	request := client.CreateReservationRequest{User: "ann", File: path, Machine: machine, Device: "d", With: with}
	var reservation client.Reservation
	t.must(t.whenFree(func() (err error) {
		reservation, err = t.users.CreateReservation(t.ctx, request)
		return err
	}), "reserve %s", path)
	export := fmt.Sprintf("%s//io-timeout=%d", reservation.Export(), int(timeout.Seconds()))
	disk, err := gateway.New(t.connect(machine), 0).ExportsOf(peerless{}).Open(t.ctx, export)
	t.must(err, "open the disk of %s", path)
	t.t.Cleanup(func() { disk.Close(false) })
	return disk, reservation
}

// tooLarge is a write for which no portion is left.
var tooLarge = stamped(1, chunk.PartBlocks)

// Row: A write gets no space.
func (t *fullTable) getsNoSpace() {
	// The second write begins half way, and must fail together with the first.
	expect := func(who string, timeout time.Duration, write func(off int64) error) {
		began, second := time.Now(), make(chan error)
		time.AfterFunc(timeout/2, func() { second <- write(chunk.PartSize) })
		t.tripwire.set(1+t.rng.IntN(4), closeConn)
		for _, err := range []error{write(0), <-second} {
			if !errors.Is(err, chunk.ErrNoSpace) && !errors.Is(err, syscall.ENOSPC) {
				t.t.Errorf("the write of %s returns %v", who, err)
			}
		}
		if waited := time.Since(began); waited < timeout || waited > timeout+time.Second {
			t.t.Errorf("the writes of %s have failed after %v, want %v", who, waited, timeout)
		}
	}
	t.exhaust("/refused")
	writer := t.attach("/refused").writer
	expect("an NBD client", nbdTimeout, func(off int64) error { return writer.WriteAt(t.ctx, tooLarge, uint64(off)) })
	t.detach("/refused")
	disk, _ := t.openDisk("/refused", diskTimeout, "")
	expect("a disk", diskTimeout, func(off int64) error { return disk.WriteAt(t.ctx, tooLarge, off) })
}

// Row: A write waits.
func (t *fullTable) writeWaits() {
	// wait starts a write that loses its connection, and then waits for space.
	wait := func(disk nbd.Device) <-chan error {
		result := make(chan error, 1)
		t.tripwire.set(1+t.rng.IntN(4), closeConn)
		go func() { result <- disk.WriteAt(t.ctx, tooLarge, 0) }()
		select {
		case err := <-result:
			t.t.Fatalf("the write has not waited: %v", err)
		case <-time.After(2 * nbdTimeout):
		}
		return result
	}
	failed := func(cause string, result <-chan error) {
		t.await("the write to end after "+cause, func() bool { return len(result) > 0 })
		if err := <-result; err == nil {
			t.t.Errorf("the write has succeeded after %s", cause)
		}
	}
	unreserve := func(r client.Reservation) {
		t.must(t.users.DeleteReservation(t.ctx, client.DeleteReservationRequest{User: "ann", UUID: r.UUID}), "end a reservation")
	}
	t.exhaust("/v")
	t.places = []uint64{0}
	source, first := t.openDisk("/v", time.Hour, "")
	result := wait(source)
	t.snapshot("/v", "s")
	t.must(t.compareView("/v", "s", nil, nil), "read the snapshot, as a backup does")
	if len(result) > 0 {
		t.t.Fatalf("the snapshot has ended the write: %v", <-result)
	}

	destination, second := t.openDisk("/v", time.Hour, first.UUID)
	_, err := destination.Read(t.ctx, 0, chunk.BlockSize)
	t.must(err, "read at the destination of a live migration")
	failed("a live migration", result)
	unreserve(first)

	result = wait(destination)
	unreserve(second)
	failed("a forced detach", result)

	m := &moving{views: t.views, at: func(string) {}}
	m.moverGateway.name = "mover"
	m.moverGateway.restart(t.fleet)
	m.addDisk("large")
	m.createPool("large", "large", 1)
	moved, _ := t.openDisk("/v", time.Hour, "")
	result = wait(moved)
	m.move("large")
	t.must(<-result, "the write after the move")
	t.await("the purge of the old replicas", t.idle)
}
