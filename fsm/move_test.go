package fsm

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/mutants"
)

// mover drives the move of /v, which has the snapshot "s" and a reservation.
type mover struct {
	*testing.T
	MoveRun
	f      *FSM
	source chunk.VolumeID
}

var (
	movedSnapshot, movedDisk = id(100), id(101)
	unreserveMoved           = Unreserve{User: "ann", UUID: movedDisk}
)

func snapshotOfV(name string) CreateSnapshot {
	return CreateSnapshot{User: "ann", Path: "/v", Name: name, UUID: uuid.New()}
}

func newMover(t *testing.T) *mover {
	m := &mover{T: t, f: twoPools(t)}
	m.do(CreateVolume{User: "ann", Path: "/v", Size: gib}, CreateSnapshot{User: "ann", Path: "/v", Name: "s", UUID: movedSnapshot},
		Reserve{User: "ann", Path: "/v", Machine: "m", Device: "d", UUID: movedDisk})
	m.begin("fast")
	return m
}

func (m *mover) do(commands ...Command) any {
	m.Helper()
	return do(m, m.f, commands...)
}

func (m *mover) begin(pool string) {
	v := m.do(BeginMove{Path: "/v", Pool: pool, Mover: uuid.New()}).(Volume)
	m.MoveRun, m.source = MoveRun{Target: v.Move.Target, Mover: v.Move.Mover}, v.ID
}

func (m *mover) snapshot() { m.do(SnapshotMove{MoveRun: m.MoveRun, UUID: uuid.New()}) }

func (m *mover) advance(done MoveStep) MoveStep {
	m.Helper()
	return m.do(AdvanceMove{MoveRun: m.MoveRun, Done: done.Reservation, Next: uuid.New()}).(Move).Step
}

// round completes a round, and returns the snapshots that it has compared.
func (m *mover) round() (compared []chunk.Seq) {
	m.snapshot()
	for step := m.advance(MoveStep{}); step.Seq != 0; step = m.advance(step) {
		if step.Compare {
			compared = append(compared, step.Seq)
		}
	}
	return compared
}

func (m *mover) rollBack(to uuid.UUID) {
	m.do(unreserveMoved, Recover{User: "ann", Snapshot: to, UUID: uuid.New(), Undo: new(uint64)})
}

func TestSwapGuards(t *testing.T) {
	t.Parallel()
	clone := Clone{User: "ann", Snapshot: movedSnapshot, Destination: "/c", Lazy: true, UUID: id(102)}
	for name, c := range map[string]struct {
		change func(*mover)
		want   Kind
	}{
		"writer": {func(m *mover) { m.do(Claim{Reservation: movedDisk}) }, Stale},
		"past writer": {func(m *mover) {
			m.do(Detach{Attachment: m.do(Claim{Reservation: movedDisk}).(Grant).Attachment.ID})
		}, Stale},
		"resize":   {func(m *mover) { m.do(Extend{User: "ann", Path: "/v", Size: 2 * gib}) }, Stale},
		"rollback": {func(m *mover) { m.rollBack(movedSnapshot) }, Stale},
		"snapshot": {func(m *mover) { m.do(snapshotOfV("new")) }, Stale},
		"snapshot on another branch": {func(m *mover) {
			copied := volume(m, m.f, "/v").Saved
			m.do(snapshotOfV("new"))
			m.rollBack(copied)
		}, Stale},
		"no comparison": {func(m *mover) {
			m.rollBack(movedSnapshot)
			m.snapshot()
			m.advance(m.advance(MoveStep{}))
		}, Stale},
		"clone":           {func(m *mover) { m.do(clone) }, Occupied},
		"deleted clone":   {func(m *mover) { m.do(clone, Delete{User: "ann", Path: "/c"}) }, Occupied},
		"snapshot reader": {func(m *mover) { m.do(Attach{Path: "/v", Snapshot: "s", ReadOnly: true}) }, Occupied},
		"head reader":     {func(m *mover) { m.do(unreserveMoved, Attach{Path: "/v", ReadOnly: true}) }, Occupied},
		"plain writer":    {func(m *mover) { m.do(unreserveMoved, Attach{Path: "/v"}) }, Occupied},
		"migration": {func(m *mover) {
			m.do(Claim{Reservation: movedDisk}, Reserve{User: "ann", Path: "/v", Machine: "n", Device: "d", With: movedDisk, UUID: id(103)})
		}, Occupied},
		"restore of a backup": {func(m *mover) { m.do(MarkVolume{User: "ann", Reservation: movedDisk, Mark: Restoring}) }, Occupied},
		"deferred deletion":   {func(m *mover) { m.do(unreserveMoved, Delete{User: "ann", Path: "/v", Deferred: true}) }, Occupied},
		"deletion":            {func(m *mover) { m.delete() }, BadStatus},
		"loss of the source":  {func(m *mover) { m.do(AcceptOlderBlocks{Volume: m.source}) }, BadStatus},
		"loss of the target":  {func(m *mover) { m.do(AcceptOlderBlocks{Volume: m.Target}) }, BadStatus},
		"restored metadata":   {func(m *mover) { m.do(Revive{Time: 1 << 50, Chunkservers: 4}) }, BadStatus},
		"another mover":       {func(m *mover) { m.do(BeginMove{Path: "/v", Pool: "fast", Mover: id(104)}) }, NotExist},
		"cancellation":        {func(m *mover) { m.do(CancelMove{Path: "/v"}) }, NotExist},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMover(t)
			m.round()
			c.change(m)
			refused(t, m.f, SwapMove{MoveRun: m.MoveRun}, c.want)
		})
	}
}

// delete deletes /v with its snapshot.
func (m *mover) delete() {
	m.do(unreserveMoved, DeleteSnapshot{User: "ann", UUID: movedSnapshot},
		PurgeDone{Volume: volume(m, m.f, "/v").ID, Snapshots: []uuid.UUID{movedSnapshot}}, Delete{User: "ann", Path: "/v"})
}

func (m *mover) target() Volume {
	return ask(m, m.f, func(s *State) (Volume, error) { return s.VolumeByID(m.Target) })
}

func TestSwapKeepsTheIdentity(t *testing.T) {
	t.Parallel()
	m := newMover(t)
	first := m.source
	m.do(CreateSnapshot{User: "ann", Path: "/v", Name: "b", Time: 5, UUID: id(102), MadeBy: ByBackup}, RecordBackup{User: "ann", Time: 6, Snapshot: id(102)},
		HoldSnapshot{User: "ann", UUID: id(102), Owner: "backup", Time: 1e9}, LimitVolume{User: "ann", Path: "/v", Limit: chunk.Limit{IOPS: 100}},
		GroupVolume{User: "ann", Path: "/v", Group: "g"}, SetSchedule{User: "ann", Path: "/v", Every: 3600e6, Keep: "3"})
	describe := func(s *State) ([]any, error) {
		v, err := s.VolumeByFirstID(first)
		n, r := s.snapshot(id(102)), s.reservation(movedDisk)
		n.Volume, r.Volume = n.Volume-v.ID, r.Volume-v.ID
		deletions, _ := s.Deletions(Root, 0, 1)
		return []any{v.Path, v.Time, v.Limit, v.Schedule, v.BackedUp, len(s.Members(v)), n, r, s.Accounts(), s.ProvisionedIn(v.Pool), deletions}, err
	}
	before := ask(t, m.f, describe)
	for _, pool := range []string{"fast", DefaultPool} {
		m.begin(pool)
		m.round()
		m.do(SwapMove{MoveRun: m.MoveRun}, SwapMove{MoveRun: m.MoveRun})
		refused(t, m.f, Claim{Reservation: movedDisk}, Reserved) // until there is a tombstone
		m.do(FinishMove{m.Target})
		if diff := cmp.Diff(before, ask(t, m.f, describe)); diff != "" || volume(t, m.f, "/v").Pool != pool {
			t.Errorf("the move to %s has changed (-before +after):\n%s", pool, diff)
		}
	}
	m.delete()
	restore := RestoreFile{User: "ann", Path: join(RecycleBin, TrashName("v", first))}
	m.do(restore, restore, Delete{User: "ann", Path: "/v"}, ExpireTrash{Clock: 1 << 60})
	if got := ask(t, m.f, func(s *State) ([]Deletion, error) { return s.Deletions(Root, 0, 9) }); len(got) != 1 || got[0].Volume != first {
		t.Errorf("deletions: %+v", got)
	}
}

func TestMoveSteps(t *testing.T) {
	t.Parallel()
	m := newMover(t)
	branch := m.do(snapshotOfV("branch")).(Snapshot)
	m.rollBack(movedSnapshot)
	m.snapshot()
	step := m.advance(MoveStep{})

	// A fenced attachment does not advance the target, and no step starts while it lasts.
	for range 2 {
		grant := m.do(Claim{Reservation: step.Reservation}).(Grant)
		if grant.Token.Seq != step.Seq {
			t.Fatalf("the mover writes snapshot %d at %d", step.Seq, grant.Token.Seq)
		}
		refused(t, m.f, AdvanceMove{MoveRun: m.MoveRun, Done: step.Reservation, Next: uuid.New()}, Occupied)
		m.do(Detach{Attachment: grant.Attachment.ID})
	}

	// Another mover continues at the saved offset, although the snapshot was deleted.
	m.do(RenewMove{MoveRun: m.MoveRun, Reservation: step.Reservation, Offset: 4096}, DeleteSnapshot{User: "ann", UUID: movedSnapshot})
	m.begin("fast")
	refused(t, m.f, Claim{Reservation: step.Reservation}, NotExist)
	m.do(RenewMove{MoveRun: m.MoveRun, Reservation: step.Reservation, Offset: 8192})
	if again := m.advance(step); again.Seq != step.Seq || again.Offset != 4096 {
		t.Errorf("step %+v is resumed as %+v", step, again)
	}

	if compared := m.round(); len(compared) != 2 || compared[1] != branch.Seq || len(m.round()) > 0 {
		t.Errorf("compared %v, want each of two branches once", compared)
	}
}

func TestTargetIsPurged(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*mover){
		"cancellation": func(m *mover) { m.do(CancelMove{Path: "/v"}) },
		"loss": func(m *mover) {
			m.do(AcceptOlderBlocks{Volume: m.source}, BeginMove{Path: "/v", Pool: "fast", Mover: id(102)})
		},
		"deletion": func(m *mover) {
			m.delete()
			m.do(Delete{User: "ann", Path: join(RecycleBin, TrashName("v", m.source))})
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMover(t)
			m.snapshot()
			grant := m.do(Claim{Reservation: m.advance(MoveStep{}).Reservation}).(Grant)
			refused(t, m.f, DeletePool{Name: "fast"}, BadStatus)
			end(m)
			early := m.target().Purging
			m.do(Detach{Attachment: grant.Attachment.ID})
			if early || !m.target().Purging {
				t.Errorf("purged with a writer: %v; without: %v", early, m.target().Purging)
			}
		})
	}
}

// The target of a restored move may be the live volume.
func TestRestoredMoveWaits(t *testing.T) {
	t.Parallel()
	m := newMover(t)
	m.do(Revive{Time: 1 << 50, Chunkservers: 4})
	begin, cancel := BeginMove{Path: "/v", Pool: "fast", Mover: id(102)}, CancelMove{Path: "/v"}
	refused(t, m.f, begin, BadStatus)
	refused(t, m.f, cancel, BadStatus)
	m.do(RecordTombstones{[]chunk.Tombstone{{Volume: m.source, Successor: m.Target, Range: m.target().Range}}})
	refused(t, m.f, AdoptMove{Path: "/v"}, BadStatus)
	m.do(register(1, ""), register(2, ""), register(3, ""), register(4, "ssd"))
	for _, c := range []Command{
		begin, cancel, snapshotOfV("new"), Attach{Path: "/v", Snapshot: "s", ReadOnly: true}, Recover{User: "ann", Snapshot: movedSnapshot, UUID: id(103)},
	} {
		refused(t, m.f, c, BadStatus)
	}
	m.do(AdoptMove{Path: "/v"}, AdoptMove{Path: "/v"})
	if v := volume(t, m.f, "/v"); v.ID != m.Target || v.Pool != "fast" {
		t.Errorf("adopted: %+v", v)
	}
	m.do(TakeOver{User: "ann", UUID: movedDisk})
	refused(t, m.f, Claim{Reservation: movedDisk}, Unverified) // the records of the new ID are still unread
	m.do(VerifyVolumes{Records: []chunk.Liveness{{Volume: m.Target}}})
	refused(t, m.f, Claim{Reservation: movedDisk}, Occupied) // until the writers of the lost history are fenced
}

func TestMoveMutants(t *testing.T) {
	var all []mutants.Mutant
	skip := func(by, file string, conditions ...string) {
		for _, c := range conditions {
			all = append(all, mutants.Mutant{Name: c, File: file, Old: c, New: "false && (" + c + ")", By: by})
		}
	}
	skip("TestSwapGuards", "moveswap.go", "saved.UUID == uuid.Nil || saved.Seq != v.Move.Copied", "saved.Seq != v.Move.Copied",
		"live[len(live)-1].seq > v.Move.Copied", "pending || v.Move.Step != (MoveStep{})", "len(readers) > 0")
	skip("TestSwapGuards", "move.go", "count > 0", "v.Trash != nil", "v.Deleting", `v.Mark != ""`, "v.Move.Mover != run.Mover",
		"v.Loss != v.Move.Loss", "target.Loss != VolumeLoss{}", "v.Move.Revived != s.Revived()", `s.find(byPair, "", number(v.ID)) != nil`)
	skip("TestSwapKeepsTheIdentity", "moveswap.go", "target.First != 0")
	skip("TestMoveSteps", "movestep.go", "len(s.Holders(c.Target)) > 0")
	skip("TestMoveSteps", "attachment.go", "v.IsTarget()")
	skip("TestRestoredMoveWaits", "tombstone.go", "unreported || !v.Superseded() && s.checkLocated(v) != nil", "v.Trash == nil && !v.ReadOnly")
	mutants.Hunt{}.Catch(t, all)
}
