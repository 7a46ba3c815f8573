package chunkserver

import (
	"bytes"
	"errors"
	"flag"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// A journaled is a chunkserver whose journal is on a device that can fail. It takes no checkpoints by itself.
type journaled struct {
	*host
	cell   *cell
	id     chunk.ChunkserverID
	device *vfstest.Disk // nil once it is lost
}

// journaled moves the journal of a chunkserver to a device.
func (c *cell) journaled(id chunk.ChunkserverID) *journaled {
	j := &journaled{host: c.hosts[id-1], cell: c, id: id, device: vfstest.NewDisk()}
	j.store.CheckpointBytes = -1
	j.store.PinJournal = func(string) (vfs.FS, func() error, error) {
		if j.device == nil {
			return nil, nil, os.ErrNotExist
		}
		return j.device, func() error { return nil }, nil
	}
	c.reopen(id, func(*store.Options) {})
	j.must(j.server.store.MoveJournal(c.t.Context(), "/device", 0))
	return j
}

// smallJournaled is journaled for a store that writes back every 16 blocks.
func (c *cell) smallJournaled(id chunk.ChunkserverID) *journaled {
	c.hosts[id-1].store.CacheBytes = 16 * 16 * chunk.BlockSize // a batch takes a sixteenth
	return c.journaled(id)
}

func (j *journaled) must(err error) {
	j.t.Helper()
	if err != nil {
		j.t.Fatal(err)
	}
}

// checkpoint saves all that copyset 0 has acknowledged, with its commit point.
func (j *journaled) checkpoint() {
	j.t.Helper()
	last, _ := j.server.end(0)
	polltest.Await(j.t, "the commit point", func() bool { return j.server.store.Trusted(0) >= last })
	j.must(j.server.store.Checkpoint(j.t.Context()))
}

// failDevice stops the chunkserver without a checkpoint.
func (j *journaled) failDevice() {
	j.device.CutAfter(1)
	_ = j.server.store.Promise(j.t.Context(), 0, 1, func(error) {}) // any write finds the fault
	j.awaitExit()
	j.device.Killed()
}

// awaitExit returns the error with which the chunkserver has stopped by itself.
func (j *journaled) awaitExit() error {
	err := <-j.ended
	_ = j.server.Close() // it fails if the store has
	j.cancel()
	j.server = nil
	return err
}

// restart starts the stopped chunkserver, and returns its registration.
func (j *journaled) restart() *session {
	old := j.cell.session(j.id).Incarnation
	j.start()
	return j.cell.process(j.id, old)
}

// loseJournal confirms the loss of the failed device, and starts the chunkserver. The leader lists copysets 0 and 1.
func (j *journaled) loseJournal() *session {
	j.device = nil
	j.must(store.ConfirmJournalLoss(j.dir, j.store))
	j.cell.reply(wire.Registered{Copysets: &map[chunk.CopysetID]chunk.Epoch{0: 1, 1: 1}})
	s := j.restart()
	<-j.server.Joined()
	return s
}

// reply sets the further fields of the replies to registrations.
func (l *leader) reply(fields wire.Registered) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.registered = fields
}

// overwritten is the number of blocks that a test overwrites in one part. It takes several batches of write-back.
const overwritten = 48

// overwrite writes the first blocks of a part, one at a time.
func (c *client) overwrite(epoch chunk.Epoch, part uint32, fill byte) {
	for i := range uint32(overwritten) {
		c.mustWrite(0, epoch, part*chunk.PartSize+i*chunk.BlockSize, fill)
	}
}

// writeParts fills some parts of a chunk with one write.
func writeParts(index, first, n uint32, fill byte) chunk.Op {
	op := write(first*chunk.PartSize, fill)
	op.Ref.Index, op.Len, op.Data = index, n*chunk.PartSize, bytes.Repeat([]byte{fill}, int(n)*chunk.PartSize)
	op.Sums = chunk.Checksums(nil, op.Data)
	return op
}

// mismatches counts the blocks of a part that do not match their checksums.
func (h *host) mismatches(part uint8) (n int) {
	h.t.Helper()
	outline, err := h.server.store.Outline(chunk.Part{Ref: chunk.Ref{Volume: volume}, Seq: 1, Part: part})
	if err != nil {
		h.t.Fatal(err)
	}
	return chunk.PartBlocks - len(outline.Hashes)
}

// checkVouchesForNothing checks a registration in which copyset 0 must have a gap.
func checkVouchesForNothing(t *testing.T, s *session) {
	t.Helper()
	for _, c := range s.Recorded() {
		if c.ID == 0 && c.Gap && c.Unscrubbed && c.End == (chunk.Position{}) {
			return
		}
	}
	t.Errorf("the chunkserver registers with %+v", s.Recorded())
}

// A member loses its journal after two kinds of writes in place. Those of part 0 are committed, and the blocks then
// return to their old content. Those of part 2 are never committed. The resync replaces only the former, and the scrub
// repairs the latter. The gap outlasts whatever interrupts the resync.
func TestLostJournal(t *testing.T) {
	for _, interruption := range []string{"none", "restart", "restore"} {
		t.Run(interruption, func(t *testing.T) {
			virtual(t, func(t *testing.T) { testLostJournal(t, interruption) })
		})
	}
}

func testLostJournal(t *testing.T, interruption string) {
	cell := newCell(t, 3)
	j := cell.smallJournaled(3)
	cell.configure(cell.config(0, 1, 3))
	client := cell.client(3)
	client.retry(func() error { return client.submit(0, 1, writeParts(0, 0, 4, 1)) })
	j.checkpoint()
	cell.configure(cell.config(1, 1, 3)) // the checkpoint does not know this one
	client.overwrite(1, 0, 2)
	j.unheard.Store(true)
	var uncommitted sync.WaitGroup
	for i := range uint32(overwritten) {
		uncommitted.Go(func() { _ = client.submit(0, 1, write(2*chunk.PartSize+i*chunk.BlockSize, 3)) })
	}
	polltest.Await(t, "the uncommitted writes", func() bool {
		last, durable := j.server.end(0)
		return durable && last == 2+2*overwritten
	})
	j.failDevice()
	uncommitted.Wait()
	j.unheard.Store(false)

	registered := j.loseJournal()
	checkVouchesForNothing(t, registered)
	cell.configure(cell.without(0, 2, 1, 3, chunk.Out))
	cell.client(1).overwrite(2, 0, 1)
	same(t, cell.hosts[0], j.host) // by their saved checksums
	committed, neverCommitted := j.mismatches(0), j.mismatches(2)
	if !registered.Past.LostJournal || committed == 0 || neverCommitted == 0 {
		t.Fatalf("%d and %d blocks are overwritten, and the registration has %+v", committed, neverCommitted, registered.Past)
	}
	sealed, err := cell.seal(3, map[chunk.CopysetID]chunk.Epoch{1: 2})
	if err != nil || sealed[0].Gap != chunk.GapAtEnd {
		t.Errorf("the copyset that the checkpoint does not know is sealed as %+v, %v", sealed, err)
	}

	epoch := chunk.Epoch(3)
	if interruption != "none" {
		epoch = j.interruptResync(epoch, interruption == "restore")
	}
	cell.configure(cell.without(0, epoch, 1, 3, chunk.Syncing))
	cell.synced(0, epoch, 1, 3)
	want := committed
	if interruption == "restore" { // nothing is trusted then, so the resync reads all parts
		want += neverCommitted
	}
	if copied := j.server.copied.Load(); copied != uint64(want)*chunk.BlockSize {
		t.Errorf("the resync has copied %d blocks, want %d", copied/chunk.BlockSize, want)
	}
	cell.await("the end of the scrub", func() bool {
		sign := cell.signs[3]
		return sign.Gaps == 1 && len(sign.Unscrubbed) == 0 && !sign.Unreadable.Unlocated
	})
	if scrub := j.server.store.Scrub(); scrub.Suspect || scrub.Damaged+scrub.Left > 0 {
		t.Errorf("the drive is blamed: %+v", scrub)
	}

	cell.reopen(3, func(*store.Options) {})
	if c := cell.session(3).Recorded()[0]; c.Gap || c.Unscrubbed || cell.session(3).Past.LostJournal {
		t.Errorf("after the recovery, the chunkserver registers with %+v", c)
	}
	j.must(j.server.store.Check(t.Context(), func(f store.Finding) { t.Errorf("after the recovery: %v", f) }))
	same(t, cell.hosts[0], j.host)
}

// interruptResync restarts the chunkserver after it has joined the primary's stream, and returns the next epoch.
func (j *journaled) interruptResync(epoch chunk.Epoch, restore bool) chunk.Epoch {
	t, cell := j.t, j.cell
	primary := cell.hosts[0]
	var toMember *link
	polltest.Await(t, "the primary to connect", func() bool {
		primary.mu.Lock()
		defer primary.mu.Unlock()
		toMember = primary.links[cell.session(j.id).Address]
		return toMember != nil
	})
	toMember.rate.Store(chunk.BlockSize) // the copies take most of a minute
	cell.configure(cell.without(0, epoch, 1, j.id, chunk.Syncing))
	polltest.Await(t, "the resync to begin", func() bool { return j.server.store.Whole(0) == 0 })
	cell.await("a report of the gaps", func() bool {
		sign := cell.signs[j.id]
		return sign.Gaps == 2 && len(sign.Unscrubbed) == 1 && sign.Unreadable.Unlocated
	})
	cell.reopen(j.id, func(*store.Options) {})
	toMember.rate.Store(0)
	checkVouchesForNothing(t, cell.session(j.id))
	epoch++
	if restore {
		epoch += chunk.Generation
	}
	sealed, err := cell.seal(j.id, map[chunk.CopysetID]chunk.Epoch{0: epoch})
	if err != nil || sealed[0].Whole || sealed[0].Gap != chunk.GapInResync {
		t.Errorf("the interrupted resync is sealed as %+v, %v", sealed, err)
	}
	return epoch
}

// The checkpoint of a former primary has a write that was never committed, and the history has another at that LSN.
func TestLostJournalAfterUncommittedWrite(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		j := cell.journaled(3)
		cell.configure(cell.config(0, 1, 3))
		client := cell.client(3)
		client.mustWrite(0, 1, 0, 1)
		j.unheard.Store(true)
		var uncommitted sync.WaitGroup
		uncommitted.Go(func() { _ = client.submit(0, 1, write(0, 2)) })
		polltest.Await(t, "the uncommitted write", func() bool { last, durable := j.server.end(0); return durable && last == 3 })
		j.must(j.server.store.Checkpoint(t.Context()))
		j.failDevice()
		uncommitted.Wait()
		j.unheard.Store(false)
		j.loseJournal()
		if trusted := j.server.store.Trusted(0); trusted != 2 {
			t.Errorf("the replica is trusted up to %d, want its commit point 2", trusted)
		}
		cell.configure(cell.without(0, 2, 1, 3, chunk.Out))
		cell.client(1).mustWrite(0, 2, 0, 3)
		cell.configure(cell.without(0, 3, 1, 3, chunk.Syncing))
		cell.synced(0, 3, 1, 3)
		same(t, cell.hosts[0], j.host)
	})
}

// The only replica serves nothing after the loss of its journal, until an operator accepts that. The blocks that the
// lost writes have overwritten then stay unreadable.
func TestAcceptLostJournal(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 1)
		j := cell.smallJournaled(1)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		client.retry(func() error { return client.submit(0, 1, writeParts(0, 0, 2, 1)) })
		j.checkpoint()
		client.overwrite(1, 0, 2)
		j.failDevice()
		j.loseJournal()

		cell.configure(cell.config(0, 2, 1))
		client = cell.client(1)
		cell.await("the report of the gap", func() bool { return len(cell.signs[1].Reports) == 1 })
		if _, err := client.read(0, 2, chunk.PartSize, chunk.BlockSize); !errors.Is(err, chunk.ErrNotReady) {
			t.Errorf("before the acceptance, a read returns %v", err)
		}
		accepted := cell.config(0, 3, 1)
		accepted.Loss.Attachment = 2
		cell.configure(accepted)
		client.mustRead(0, 3, chunk.PartSize, 1)
		if _, err := client.read(0, 3, 0, chunk.BlockSize); !errors.Is(err, chunk.ErrDamaged) {
			t.Errorf("a read of an overwritten block returns %v", err)
		}
		cell.await("the report of the unreadable blocks", func() bool {
			sign := cell.signs[1]
			return len(sign.Unscrubbed) == 0 && len(sign.Unreadable.Ranges) == 1 && sign.Unreadable.Ranges[0].Len > chunk.BlockSize
		})
	})
}

// A new replica is reported as verified, which lets the leader remove the only other one. It must then outlast the loss
// of its journal.
func TestVerifiedReplicaOutlastsItsJournal(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 2)
		j := cell.journaled(2)
		moving := cell.without(0, 1, 1, 2, chunk.Syncing)
		moving.SetReplicaCount(1)
		cell.configure(moving)
		cell.client(1).mustWrite(0, 1, 0, 1)
		cell.synced(0, 1, 1, 2)
		cell.configure(cell.config(0, 2, 1))
		cell.await("the verification", func() bool {
			cell.verify = []chunk.CopysetID{0}
			return len(cell.signs[2].Unreadable.Verified) > 0
		})
		j.failDevice()
		j.loseJournal()
		if sealed, err := cell.seal(2, map[chunk.CopysetID]chunk.Epoch{0: 3}); err != nil || !sealed[0].Whole {
			t.Errorf("the replica is sealed as %+v, %v", sealed, err)
		}
	})
}

// A journal that is rolled back to a point after the checkpoint opens like a torn one. The leader's finding then makes
// it a lost one, whether that arrives with the registration or later.
func TestRolledBackJournal(t *testing.T) {
	for name, atRegistration := range map[string]bool{"positions": true, "members": false} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				cell := newCell(t, 2)
				j := cell.smallJournaled(2)
				cell.configure(cell.config(0, 1, 1))
				client := cell.client(1)
				client.retry(func() error { return client.submit(0, 1, writeParts(0, 0, 2, 1)) })
				j.checkpoint()
				client.mustWrite(0, 1, chunk.PartSize, 5)
				rollBack := j.copyJournal()
				client.overwrite(1, 0, 2)
				j.failDevice()
				rollBack()

				cell.reply(wire.Registered{LostWrites: atRegistration})
				if s := j.restart(); s.Recorded()[0].Gap || s.Recorded()[0].End.LSN != 3 {
					t.Fatalf("the chunkserver registers with %+v", s.Recorded())
				}
				cell.reportLostWrites(!atRegistration)
				if err := j.awaitExit(); !errors.Is(err, wire.ErrRolledBack) {
					t.Fatalf("the chunkserver stops with %v", err)
				}
				cell.reportLostWrites(false)
				cell.reply(wire.Registered{Copysets: &map[chunk.CopysetID]chunk.Epoch{0: 1}})
				checkVouchesForNothing(t, j.restart())
				cell.configure(cell.without(0, 2, 1, 2, chunk.Syncing))
				cell.synced(0, 2, 1, 2)
				if copied := j.server.copied.Load(); copied != overwritten*chunk.BlockSize || j.mismatches(0) > 0 {
					t.Errorf("the resync has copied %d blocks, want %d", copied/chunk.BlockSize, overwritten)
				}
				same(t, cell.hosts[0], j.host)
			})
		})
	}
}

// copyJournal returns a function that gives the journal's segments their present content again.
func (j *journaled) copyJournal() (rollBack func()) {
	segments := make(map[string][]byte)
	for _, name := range j.device.Names(journal.Dir) {
		name = journal.Dir + "/" + name
		segments[name] = j.device.Peek(name, 0, 1<<20)
	}
	return func() {
		for name, content := range segments {
			j.device.Poke(name, 0, content)
		}
	}
}

// reportLostWrites sets wire.Heard.LostWrites for all chunkservers.
func (l *leader) reportLostWrites(lost bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lostWrites = lost
}

// A store that has lost its journal does not join a leader that cannot list its copysets.
func TestLostJournalNeedsNewLeader(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 1)
		j := cell.journaled(1)
		j.failDevice()
		j.device = nil
		j.must(store.ConfirmJournalLoss(j.dir, j.store))
		first := j.restart()
		cell.await("another registration", func() bool { return cell.sessions[1] != first })
		if j.server.hasJoined() {
			t.Error("the chunkserver has joined")
		}
		cell.reply(wire.Registered{Copysets: new(map[chunk.CopysetID]chunk.Epoch{})})
		<-j.server.Joined()
	})
}

var (
	recoveryData   = flag.Int("recovery-mib", 0, "run TestLostJournalCost with this much data")
	recoveryWrites = flag.Int("recovery-writes", 5000, "random 4 KiB writes in the journal that TestLostJournalCost loses")
)

// TestLostJournalCost measures the recovery from a lost journal beside a rebuild of the same drive. The stores are in
// temporary directories, and the network is in memory.
func TestLostJournalCost(t *testing.T) {
	if *recoveryData == 0 {
		t.Skip("without -recovery-mib")
	}
	cell := newCell(t, 3)
	for _, h := range cell.hosts {
		h.store = store.Options{SegmentBytes: h.store.SegmentBytes}
	}
	cell.restart()
	j := cell.journaled(3)
	cell.configure(cell.config(0, 1, 1))
	client := cell.client(1)
	const partsPerWrite = chunk.MaxOp / chunk.PartSize
	for part := uint32(0); part < uint32(*recoveryData<<20/chunk.PartSize); part += partsPerWrite {
		op := writeParts(part/chunk.Parts, part%chunk.Parts, partsPerWrite, byte(1+part%250))
		client.retry(func() error { return client.submit(0, 1, op) })
	}
	j.checkpoint()
	rng := testseed.Rand(t, 0)
	for range *recoveryWrites {
		block := rng.Uint32N(uint32(*recoveryData << 20 / chunk.BlockSize))
		op := write(block%chunk.Blocks*chunk.BlockSize, 255)
		op.Ref.Index = block / chunk.Blocks
		client.retry(func() error { return client.submit(0, 1, op) })
	}
	j.failDevice()

	resync := func(what string, epoch chunk.Epoch) {
		began, before := time.Now(), j.server.copied.Load()
		cell.configure(cell.without(0, epoch, 1, 3, chunk.Syncing))
		polltest.AwaitWithin(t, time.Hour, what, func() bool {
			report := cell.hosts[0].server.known(0).report.Load()
			return report != nil && report.Epoch == epoch && len(report.Synced) > 0
		})
		t.Logf("%s: %.2f s, %.1f MiB copied", what, time.Since(began).Seconds(), float64(j.server.copied.Load()-before)/(1<<20))
	}
	j.store.CheckpointBytes = 0
	j.loseJournal()
	resync("resync", 2)
	began := time.Now()
	polltest.AwaitWithin(t, time.Hour, "the scrub", func() bool { return len(j.server.store.Unscrubbed()) == 0 })
	t.Logf("scrub: %.2f s more", time.Since(began).Seconds())

	left := cell.config(0, 3, 1)
	left.Members = left.Members[:2]
	cell.configure(left)
	polltest.Await(t, "the replica to be dropped", func() bool {
		chunks, err := j.server.store.Survey(0, chunk.Ref{}, 1, 0)
		return err == nil && len(chunks) == 0
	})
	j.must(j.server.store.Checkpoint(t.Context()))
	resync("rebuild", 4)
}
