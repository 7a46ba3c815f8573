package chunkserver

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A story is one copyset whose members come and go. One in-sync member suffices for writes.
type story struct {
	*cell
	current chunk.Copyset
	seq     chunk.Seq // of the next write
	primary *client
}

// newStory returns a story in which the first few of n chunkservers are in sync.
func newStory(t *testing.T, n, members int) *story {
	s := &story{cell: newCell(t, n), seq: 1}
	s.current = s.config(0, 0, 1)
	s.current.Members, s.current.Replicas = s.current.Members[:members], 2
	s.reconfigure()
	return s
}

func (s *story) storeOf(id chunk.ChunkserverID) *store.Store { return s.hosts[id-1].server.store }

// reconfigure sends the next epoch to the chunkservers that run.
func (s *story) reconfigure() {
	s.t.Helper()
	s.current.Epoch++
	s.current.Members = slices.Clone(s.current.Members)
	for i, m := range s.current.Members {
		s.current.Members[i].Incarnation = s.session(m.Chunkserver).Incarnation
	}
	req := wire.Configure{Copysets: []chunk.Copyset{s.current}, Peers: make(map[chunk.ChunkserverID]string)}
	for i := range s.hosts {
		req.Peers[chunk.ChunkserverID(i+1)] = s.session(chunk.ChunkserverID(i + 1)).Address
	}
	for id := range req.Peers {
		if s.hosts[id-1].server == nil {
			continue
		}
		if err := s.ask(id, wire.KindConfigure, req, nil); err != nil {
			s.t.Fatalf("configure chunkserver %d: %v", id, err)
		}
	}
	s.primary = s.client(s.current.Primary)
	time.Sleep(2 * time.Second) // in virtual time: the members connect, and learn the commit point
}

// set changes the state of a member, or adds it.
func (s *story) set(id chunk.ChunkserverID, state chunk.MemberState) {
	s.t.Helper()
	s.current.Members = slices.Clone(s.current.Members)
	if s.current.Member(id) == nil {
		s.current.Members = append(s.current.Members, chunk.Member{Chunkserver: id})
	}
	s.current.Member(id).State = state
	if s.current.Member(s.current.Primary).State != chunk.InSync {
		s.current.Primary = s.members(chunk.InSync)[0]
	}
	s.reconfigure()
}

func (s *story) members(state chunk.MemberState) (ids []chunk.ChunkserverID) {
	for _, m := range s.current.Members {
		if m.State == state {
			ids = append(ids, m.Chunkserver)
		}
	}
	return ids
}

func (s *story) lead(id chunk.ChunkserverID) {
	s.current.Primary = id
	s.reconfigure()
}

// down stops a member that knows the commit point, and takes it out.
func (s *story) down(id chunk.ChunkserverID) {
	time.Sleep(2 * time.Second)
	s.hosts[id-1].stop()
	s.set(id, chunk.Out)
}

// start starts a chunkserver that is stopped.
func (s *story) start(id chunk.ChunkserverID) {
	if s.hosts[id-1].server == nil {
		s.reopen(id, func(*store.Options) {})
	}
}

// resync starts a chunkserver, and brings it in sync.
func (s *story) resync(id chunk.ChunkserverID) {
	s.t.Helper()
	s.start(id)
	s.set(id, chunk.Syncing)
	s.synced(0, s.current.Epoch, s.current.Primary, id)
	s.set(id, chunk.InSync)
	time.Sleep(2 * indexPeriod)
}

// A spot is a block of the volume.
type spot struct{ index, block uint32 }

// content returns a block that is unique to its version.
func content(version uint32) []byte {
	return bytes.Repeat(binary.BigEndian.AppendUint32([]byte("version "), version), chunk.BlockSize)[:chunk.BlockSize]
}

func (s *story) write(at spot, version uint32) {
	s.t.Helper()
	op := writeTo(at.index, at.block*chunk.BlockSize, 0)
	op.Token.Attachment += s.current.Loss.Attachment
	op.Token.Seq, op.Data = s.seq, content(version)
	op.Sums = chunk.Checksums(nil, op.Data)
	s.primary.retry(func() error { return s.primary.submit(0, s.current.Epoch, op) })
}

func (s *story) snapshot() *chunk.View {
	s.seq++
	return chunk.NewView(volume, chunk.NewLineage().Freeze(s.seq-1), nil)
}

// order commits one of the leader's operations.
func (s *story) order(op chunk.Op) {
	s.t.Helper()
	s.primary.retry(func() error { return s.submit(s.current.Primary, s.current.Epoch, op) })
}

// purge deletes all snapshots of a chunk except the given ones.
func (s *story) purge(index uint32, snapshots ...*chunk.View) {
	s.t.Helper()
	views := append(slices.Clone(snapshots), chunk.NewView(volume, chunk.NewLineage().Freeze(s.seq), nil))
	s.order(chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: volume, Index: index}, UpTo: s.seq, Views: views})
}

// unreadable is the version of a block whose read fails. That of zeros is 0.
const unreadable = ^uint32(0)

// versionOf returns the version that a read has returned.
func (s *story) versionOf(block []byte, err error) uint32 {
	s.t.Helper()
	if errors.Is(err, chunk.ErrDamaged) {
		return unreadable
	} else if err != nil {
		s.t.Fatal(err)
	}
	return binary.BigEndian.Uint32(block[8:])
}

func (s *story) read(view *chunk.View, at spot) uint32 {
	s.t.Helper()
	var (
		block []byte
		err   error
	)
	polltest.Await(s.t, "the end of a read", func() bool {
		r := wire.Read{Epoch: s.current.Epoch, Index: at.index, Off: at.block * chunk.BlockSize, Len: chunk.BlockSize, View: []byte(view.Key())}
		r.Token = chunk.Token{Attachment: 1 + s.current.Loss.Attachment, Seq: s.seq}
		block, err = s.primary.call(wire.KindRead, r.Append(nil), nil)
		return !errors.Is(err, chunk.ErrNotReady)
	})
	return s.versionOf(block, err)
}

func (s *story) expect(view *chunk.View, at spot, version uint32) {
	s.t.Helper()
	if got := s.read(view, at); got != version {
		s.t.Fatalf("block %v of %v has version %d, want %d", at, view.Lineage(), int32(got), int32(version))
	}
}

// accept accepts the older blocks on some members, in order.
func (s *story) accept(ids ...chunk.ChunkserverID) {
	s.t.Helper()
	for _, id := range ids {
		for req, more := (wire.AcceptOlder{Volume: volume}), true; more; {
			var next wire.Continued
			s.primary.retry(func() error { return s.ask(id, wire.KindAcceptOlder, req, &next) })
			req.After, more = next.After, next != wire.Continued{}
		}
	}
}

// report returns what a chunkserver reports, once that is up to date.
func (s *story) report(id chunk.ChunkserverID) *wire.Unreadable {
	time.Sleep(indexPeriod + time.Second)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.signs[id].Unreadable
}

// A flip corrupts what a stopped store has of one version of a block. It reports whether it found that.
type flip func(t *testing.T, dir string, at spot, version uint32) bool

// flipAll flips the last bit of each occurrence of a pattern in a file.
func flipAll(t *testing.T, name string, pattern []byte) (found bool) {
	b, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Contains(b, pattern) {
		return false
	}

	flipped := bytes.Clone(pattern)
	flipped[len(flipped)-1] ^= 1
	if err := os.WriteFile(name, bytes.ReplaceAll(b, pattern, flipped), 0o600); err != nil {
		t.Fatal(err)
	}
	return true
}

func flipData(t *testing.T, dir string, _ spot, version uint32) bool {
	return flipAll(t, dataFile(dir), content(version))
}

func flipRecord(t *testing.T, dir string, _ spot, version uint32) bool {
	return flipAll(t, filepath.Join(dir, "index"), binary.LittleEndian.AppendUint32(nil, chunk.Checksum(content(version))))
}

// flipDirectory also requests the rebuild of index.db, which saves the store one restart.
func flipDirectory(t *testing.T, dir string, at spot, _ uint32) bool {
	name, key := filepath.Join(dir, "index.db"), binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(nil, uint64(volume)), at.index)
	db, err := bbolt.Open(name, 0, &bbolt.Options{ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	var value []byte
	err = db.View(func(tx *bbolt.Tx) error {
		if b := tx.Bucket([]byte("chunks")); b != nil {
			value = bytes.Clone(b.Get(key))
		}
		return nil
	})
	if err := errors.Join(err, db.Close(), os.WriteFile(filepath.Join(dir, "rebuild"), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	return value != nil && flipAll(t, name, append(key, value...))
}

var flips = map[string]flip{"data": flipData, "index": flipRecord, "index.db": flipDirectory}

// corrupt restarts a member with a flipped bit, and reports whether there was one to flip.
func (s *story) corrupt(id chunk.ChunkserverID, how flip, at spot, version uint32) (found bool) {
	s.reopen(id, func(o *store.Options) {
		o.ScrubBytes = -1
		found = how(s.t, s.hosts[id-1].dir, at, version)
	})
	s.reconfigure()
	return found
}

func (s *story) mustCorrupt(id chunk.ChunkserverID, how flip, at spot, version uint32) {
	s.t.Helper()
	if !s.corrupt(id, how, at, version) {
		s.t.Fatalf("chunkserver %d does not have version %d", id, version)
	}
}

// verify stops all chunkservers, and checks that none has leaked or miscounted blocks, or has corrupt ones.
func (s *story) verify() {
	s.t.Helper()
	time.Sleep(time.Minute)
	for _, h := range s.hosts {
		h.stop()
		i, err := store.Inspect(h.dir)
		if err != nil {
			s.t.Fatal(err)
		}
		if err := errors.Join(i.Verify(s.t.Context(), func(f store.Finding) { s.t.Error(f) }, func(uint64) {}), i.Close()); err != nil {
			s.t.Error(err)
		}
	}
}

// forEachFlip runs a story of n members for each kind of corruption.
func forEachFlip(t *testing.T, n int, test func(*story, flip)) {
	t.Parallel()
	for name, how := range flips {
		t.Run(name, func(t *testing.T) { virtual(t, func(t *testing.T) { test(newStory(t, n, n), how) }) })
	}
}

// Blocks in three parts of one chunk.
var first, second, third = spot{0, 0}, spot{0, 100}, spot{0, 4000}

// A returning replica supplies a snapshot, although its chunk was written and purged meanwhile.
func TestStaleReplicaSuppliesUnchangedLayer(t *testing.T) {
	forEachFlip(t, 2, func(s *story, how flip) {
		s.write(first, 1)
		s.write(second, 2)
		deleted := s.snapshot()
		s.write(second, 3)
		kept := s.snapshot()
		s.down(2)
		s.write(third, 4)
		s.expect(deleted, second, 2)
		s.purge(0, kept)
		s.mustCorrupt(1, how, first, 1)
		s.expect(kept, first, unreadable)
		s.resync(2)
		for _, id := range s.members(chunk.InSync) {
			s.lead(id)
			s.expect(kept, first, 1)
			s.expect(kept, second, 3)
			s.expect(kept, third, 0)
		}
	})
}

// The writes since the loss of a record stay, and a stale replica supplies the rest of their part.
func TestWritesAfterLossAreKept(t *testing.T) {
	forEachFlip(t, 2, func(s *story, how flip) {
		s.write(first, 1)
		s.write(spot{0, 1}, 2)
		s.down(2)
		s.mustCorrupt(1, how, first, 1)
		s.write(spot{0, 1}, 3)
		s.resync(2)
		s.lead(2)
		s.expect(head(), first, 1)
		s.expect(head(), spot{0, 1}, 3)
		s.verify()
	})
}

// Where neither side can vouch, reads fail. The older block outlasts restarts and another resync, is
// reported, and can be accepted. A secondary that the acceptance misses converges.
func TestOlderBlocksAreRetained(t *testing.T) {
	tier.Full(t)
	forEachFlip(t, 2, func(s *story, how flip) {
		s.write(first, 1)
		s.down(2)
		s.write(first, 2)
		s.mustCorrupt(1, how, first, 2)
		s.resync(2)
		s.down(2)
		s.write(spot{0, 1}, 3)
		s.resync(2)
		s.expect(head(), first, unreadable)
		want := wire.UnreadableRange{Layer: chunk.LayerID{Ref: chunk.Ref{Volume: volume}, Seq: 1}, Len: chunk.BlockSize, Retained: true}
		if got := s.report(2).Ranges; len(got) == 0 || got[0] != want {
			s.t.Fatalf("the report has %+v, want %+v first", got, want)
		}
		if at := s.storeOf(2).Scrub(); at.Suspect || at.Damaged > 0 || !at.Found.IsZero() || at.Left == 0 {
			s.t.Errorf("the scrub of the drive that was never corrupt is at %+v", at)
		}
		s.accept(1)
		s.expect(head(), first, 1)
		s.lead(2)
		s.expect(head(), first, 1)
		s.expect(head(), spot{0, 1}, 3)
		s.expect(head(), second, 0)
		if got := s.report(2); len(got.Copysets) > 0 {
			s.t.Errorf("after the acceptance, the report is %+v", got)
		}
		s.verify()
	})
}

// The retained blocks are freed when the last view of their range is gone.
func TestRetainedBlocksAreReleased(t *testing.T) {
	forEachFlip(t, 2, func(s *story, how flip) {
		s.write(first, 1)
		s.down(2)
		s.write(first, 2)
		snapshot := s.snapshot()
		s.mustCorrupt(1, how, first, 2)
		s.resync(2)
		zero := chunk.Op{Kind: chunk.OpZero, Ref: chunk.Ref{Volume: volume}, Token: chunk.Token{Attachment: 1, Seq: s.seq}, Len: chunk.Size}
		s.primary.retry(func() error { return s.primary.submit(0, s.current.Epoch, zero) })
		s.purge(0, snapshot)
		if got := s.report(2).Copysets; len(got) != 1 || got[0].Retained == 0 {
			s.t.Fatalf("while a snapshot has the range, the report has %+v", got)
		}
		s.purge(0)
		if got := s.report(2).Copysets; len(got) > 0 {
			s.t.Errorf("after the purge, the report has %+v", got)
		}
		stats, err := s.storeOf(2).Stats()
		if err != nil || stats.Used != 0 {
			s.t.Errorf("%d bytes are still used: %v", stats.Used, err)
		}
	})
}

// A replica that had nothing to supply is the primary when one returns that has.
func TestResyncedPrimaryTakesFromNewerReplica(t *testing.T) {
	forEachFlip(t, 3, func(s *story, how flip) {
		s.write(first, 1)
		s.down(3)
		s.write(first, 2)
		s.down(2)
		s.mustCorrupt(1, how, first, 2)
		s.resync(3)
		s.down(1)
		s.expect(head(), first, unreadable)
		s.resync(2)
		s.expect(head(), first, 2)
	})
}

// A replica supplies what it has repaired, although nothing was written since.
func TestRepairedReplicaSupplies(t *testing.T) {
	tier.Full(t)
	forEachFlip(t, 2, func(s *story, how flip) {
		s.write(first, 1)
		for _, id := range []chunk.ChunkserverID{2, 1} {
			s.mustCorrupt(id, how, first, 1)
			s.lead(id)
			s.expect(head(), first, 1)
		}
		s.down(2)
		s.mustCorrupt(1, how, first, 1)
		s.expect(head(), first, unreadable)
		s.resync(2)
		s.expect(head(), first, 1)
	})
}

// A resync gives a replica the accepted version, although nothing was written since it left.
func TestAcceptanceReachesStaleReplica(t *testing.T) {
	tier.Full(t)
	forEachFlip(t, 3, func(s *story, how flip) {
		s.write(first, 1)
		s.down(2)
		s.write(first, 2)
		s.hosts[2].stop() // or it would repair the primary
		how(s.t, s.hosts[2].dir, first, 2)
		s.mustCorrupt(1, how, first, 2)
		s.start(3)
		s.resync(2)
		s.down(3)
		s.accept(1, 2)
		s.start(3)
		s.set(3, chunk.Syncing)
		s.synced(0, s.current.Epoch, s.current.Primary, 3)
		block := make([]byte, chunk.BlockSize)
		if got := s.versionOf(block, s.storeOf(3).ReadAt(head(), chunk.Ref{Volume: volume}, block, 0)); got != 1 {
			s.t.Errorf("the resync has left version %d", int32(got))
		}
	})
}

// A replica does not vouch for an entry that it changed outside the history that continued.
func TestAbandonedWriteIsNotSupplied(t *testing.T) {
	virtual(t, func(t *testing.T) {
		s := newStory(t, 2, 2)
		s.write(first, 1)
		s.down(2)
		s.start(2)
		op := write(0, 9)
		stored := make(chan error, 1)
		last := s.storeOf(2).Trusted(0)
		if err := s.storeOf(2).Append(t.Context(), []chunk.Entry{{Epoch: 1, LSN: last + 1, Commit: last, Op: op}}, func(err error) { stored <- err }); err != nil || <-stored != nil {
			t.Fatal(err)
		}
		s.hosts[1].stop()
		s.mustCorrupt(1, flipRecord, first, 1)
		s.resync(2)
		s.expect(head(), first, unreadable)
	})
}

// The only intact copy of a clone's block is in its deleted parent, on a replica that missed the flatten.
func TestBlockIsRescuedFromDeletedParent(t *testing.T) {
	for name, loss := range map[string]chunk.Loss{"outage": {}, "accepted loss": {Attachment: 2}} {
		t.Run(name, func(t *testing.T) { virtual(t, func(t *testing.T) { testRescueFromParent(t, loss) }) })
	}
}

func testRescueFromParent(t *testing.T, loss chunk.Loss) {
	s := newStory(t, 3, 3)
	const chunks = 16 // so many that the first is deleted before the clone is copied
	for index := range uint32(chunks) {
		s.write(spot{index, 0}, 1+index)
	}
	clone := chunk.Ref{Volume: volume + 1}
	view := chunk.NewView(clone.Volume, chunk.NewLineage(), s.snapshot())
	s.down(3)
	s.order(chunk.Op{Kind: chunk.OpFlatten, Ref: clone, Len: chunk.PartSize, Views: []*chunk.View{view}})
	for index := range uint32(chunks) {
		s.order(chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: volume, Index: index}, UpTo: chunk.MaxSeq})
	}
	s.down(2)
	s.mustCorrupt(1, flipData, first, 1)
	s.current.Loss = loss
	s.resync(3)
	s.expect(chunk.NewView(clone.Volume, chunk.NewLineage(), nil), first, 1)
}
