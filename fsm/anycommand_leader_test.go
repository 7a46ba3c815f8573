package fsm

import (
	"fmt"
	"math"
	"net/netip"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// This file has the steps that the leader takes by itself in TestAnyCommand, and a few that clients take in a row.

// onlyFromLeader has the commands that no request can fill. Only leaderSteps apply them.
var onlyFromLeader = []string{
	"Once", "Upgrade", "Revive", "InitCluster", "Tick", "ExpireTrash", "AdvanceUserDeletion",
	"PurgeDone", "RunGroupSchedule", "VerifyVolumes", "RecordTombstones",
}

var leaderSteps = []func(*walk){
	(*walk).tick, (*walk).tick, (*walk).tick,
	(*walk).fence, (*walk).fence,
	(*walk).purge, (*walk).flatten, (*walk).expireTrash,
	(*walk).advanceUserDeletion, (*walk).advanceUserDeletion,
	(*walk).runSchedule, (*walk).advanceMove, (*walk).advanceMove,
	(*walk).beginTerm, (*walk).restore, (*walk).recoverFromRestore, (*walk).recoverFromRestore,
}

// wallClock returns the leader's wall clock.
func (w *walk) wallClock() uint64 { return 1<<50 + w.State().Clock() }

// cut returns the token of a volume's writer after a cut, or the zero token if it has none.
func (w *walk) cut(v Volume) chunk.Token {
	if writer, ok := w.State().Writer(v.ID); ok {
		return chunk.Token{Attachment: writer.ID, Seq: v.Seq + 1}
	}
	return chunk.Token{}
}

// knowsIDs reports whether the leader would propose a command that needs IDs. It proposes its own in any case.
func (w *walk) knowsIDs(c Command) bool { return has(withoutKey(c), harmless) || w.State().Settled() }

func (w *walk) tick() {
	passed := pickOne(w.random, []uint64{1, reconnectTime, sceneHour, sceneHour, sceneRecycleTime})
	w.apply(Tick{Clock: w.State().Clock() + passed, Time: w.wallClock() + passed})
}

func (w *walk) fence() {
	for _, a := range w.State().Attachments() {
		if w.State().Ended(a) || a.Gateway == "" {
			w.apply(Detach{Attachment: a.ID, Clock: w.State().Clock()})
		}
	}
}

func (w *walk) purge() {
	for _, id := range w.State().Purges(0, math.MaxInt) {
		if job, err := w.State().Purge(id); err == nil { // an earlier purge may have ended this one
			w.apply(job.Done())
		}
	}
}

func (w *walk) flatten() {
	for _, id := range w.State().Flattening(0, math.MaxInt) {
		w.apply(FlattenDone{Volume: id})
	}
}

func (w *walk) expireTrash() {
	clock := w.State().Clock()
	w.apply(ExpireTrash{Clock: clock - min(clock, w.State().Settings().Retention)})
}

func (w *walk) advanceUserDeletion() {
	for range 3 {
		if user, due := w.State().DueUserDeletion(0); due {
			w.apply(AdvanceUserDeletion{User: user, Clock: w.State().Clock(), Time: w.wallClock()})
		}
	}
}

func (w *walk) runSchedule() {
	s := w.State()
	for _, id := range s.Due(w.wallClock(), s.Clock()) {
		v := s.volume(id)
		if run, grouped := s.GroupRun(v, w.wallClock(), s.Clock(), w.newUUID()); grouped {
			w.apply(run)
		} else if v.Schedule != nil {
			w.apply(RunSchedule{Volume: id, Next: v.Schedule.Next, Time: w.wallClock(), Clock: s.Clock(), UUID: w.newUUID(), Writer: w.cut(v)})
		}
		for _, prune := range s.PruneAfterRun(id) {
			w.apply(prune)
		}
	}

	for _, prune := range s.PruneUnscheduled() {
		w.apply(prune)
	}
}

// advanceMove takes the mover's next step for one volume, and the leader's last step for all.
func (w *walk) advanceMove() {
	for _, id := range w.State().Swapped(0, math.MaxInt) {
		w.apply(FinishMove{Volume: id})
	}

	v := pickOne(w.random, w.State().Moving())
	if v.Move == nil {
		return
	}

	run := MoveRun{Target: v.Move.Target, Mover: v.Move.Mover}
	if v.Move.Step.Seq == 0 {
		w.apply(SwapMove{MoveRun: run, Time: w.wallClock()})
		w.apply(SnapshotMove{MoveRun: run, UUID: w.newUUID(), Writer: w.cut(v)})
	}
	for step, more := v.Move.Step, true; more; more = step.Seq != 0 && w.random.IntN(4) > 0 {
		move, _ := w.apply(AdvanceMove{MoveRun: run, Done: step.Reservation, Next: w.newUUID()}).(Move)
		step = move.Step
	}
}

// beginTerm rarely upgrades the format, so that most walks of the older one stay there.
func (w *walk) beginTerm() {
	w.apply(InitCluster{Settings: DefaultSettings(w.newUUID())})
	if w.random.IntN(8) == 0 {
		w.apply(Upgrade{Format: Format})
	}
}

// restore is rare too, because it holds back most commands until recoverFromRestore.
func (w *walk) restore() {
	if s := w.State(); w.random.IntN(4) == 0 {
		w.apply(Revive{Time: s.Renewal(0, 0), Chunkservers: len(s.Chunkservers()), Now: w.wallClock(), Restore: true})
	}
}

// recoverFromRestore lets the drives report. Their records may show that the lost history has changed the volumes.
func (w *walk) recoverFromRestore() {
	s := w.State()
	if s.Revived() == 0 {
		return
	}

	for _, cs := range s.Chunkservers() {
		w.apply(RegisterChunkserver{Store: cs.Store, Address: cs.Address, Class: cs.Class, Pools: true, Moves: true})
	}
	for _, set := range all[copyset](s) {
		next := set.clone().Copyset
		next.Epoch = max(next.Epoch, chunk.Epoch(s.Revived())) + 1
		w.apply(Reconfigure{Pool: set.Pool, Copysets: []chunk.Copyset{next}})
	}

	if v := w.focus.volume; w.random.IntN(4) == 0 {
		w.apply(RecordTombstones{Tombstones: []chunk.Tombstone{{Volume: v.ID, Successor: v.ID + 1000, Range: chunk.CopysetRange{First: 1, Count: 1}}}})
	}
	for _, copysets := range s.UnverifiedRanges() {
		var verify VerifyVolumes
		for _, id := range s.Unverified(copysets) {
			seq := s.volume(id).Seq
			found := pickOne(w.random, []chunk.Liveness{{}, {}, {}, {}, {Deleted: true}, {Rollback: seq + 1}, {Dead: []chunk.Range{{From: 1, To: seq - 1}}}})
			found.Volume = id
			verify.Records = append(verify.Records, found)
		}
		w.apply(verify)
	}
	w.apply(AcceptRestoredAccess{})
}

// clientSequences reach the states that random commands rarely do, because each command needs the result of the last.
var clientSequences = []func(*walk){
	(*walk).branch, (*walk).branch, (*walk).branch,
	(*walk).migrateDisk, (*walk).runJob, (*walk).updateStandby, (*walk).enroll, (*walk).admitUser, (*walk).runBackupJob,
}

// playSome applies the first commands, and often all of them.
func (w *walk) playSome(commands ...Command) {
	for _, c := range commands[:min(len(commands), 1+w.random.IntN(2*len(commands)))] {
		w.request(c)
	}
}

func (w *walk) branch() {
	v, guest := w.focus.volume, pickOne(w.random, walkUsers)
	snapshot := CreateSnapshot{User: v.User, Path: v.Path, Name: fmt.Sprint("n", w.applied), UUID: w.newUUID(), Writer: w.cut(v)}
	clone := Clone{User: guest, Snapshot: snapshot.UUID, Destination: "/" + snapshot.Name, Lazy: true, UUID: w.newUUID()}
	if w.random.IntN(2) == 0 {
		clone.ExpiresIn, clone.Disposable = sceneHour, w.random.IntN(2) == 0
	}
	w.playSome(snapshot, ShareSnapshot{User: v.User, UUID: snapshot.UUID, With: []string{guest}}, clone)
}

func (w *walk) migrateDisk() {
	v := w.focus.volume
	first := Reserve{User: v.User, Path: v.Path, Machine: "m", Device: "first", UUID: w.newUUID()}
	second := Reserve{User: v.User, Path: v.Path, Machine: "m", Device: "second", UUID: w.newUUID(), After: first.UUID}
	w.playSome(first, Claim{Reservation: first.UUID, Gateway: "g"}, second, Pair{User: v.User, UUID: second.UUID})
}

func (w *walk) runJob() {
	v, draft := w.focus.volume, w.newUUID()
	w.playSome(
		ConvertToImages{User: v.User, Path: v.Path, UUID: w.newUUID()},
		BeginDraft{User: v.User, Path: v.Path, Machine: "m", Device: "job", UUID: draft, ExpiresIn: sceneHour},
		RenewReservation{User: v.User, UUID: draft, ExpiresIn: sceneHour},
		SaveDraft{User: v.User, Draft: draft, Time: w.wallClock()},
	)
}

func (w *walk) updateStandby() {
	disk := w.newUUID()
	reserve := Reserve{User: Root, Path: "/standby", Machine: "m", Device: "restore", UUID: disk, Mark: Restoring}
	w.playSome(
		CreateStandby{Reserve: reserve, Owner: pickOne(w.random, walkUsers), Cluster: "c", Source: "s", Size: gib},
		reserve,
		BeginUpdate{User: Root, Reservation: disk, Cluster: "c", Source: "s", Size: gib},
		CommitUpdate{User: Root, Reservation: disk, Size: gib, Time: w.wallClock(), Stage: w.random.IntN(4) == 0},
		CommitStaged{User: Root, Snapshots: []uuid.UUID{uuid.NewSHA1(disk, []byte("update"))}},
	)
}

func (w *walk) enroll() {
	now, profile := w.wallClock(), Profile{Name: "m", Roles: []string{"gateway"}, Addresses: []string{"192.0.2.1"}}
	w.playSome(
		CreateJoinToken{Hash: TokenHash{1}, Profile: profile, Time: now, Expires: now + sceneHour},
		EnrollMachine{Hash: TokenHash{1}, Key: "x", Time: now, Expires: now + sceneHour},
	)
}

func (w *walk) admitUser() {
	user, now := pickOne(w.random, walkUsers), w.wallClock()
	w.playSome(
		CreateLogin{Token: Token{Hash: TokenHash{2}, User: user, Time: now, Expires: now + sceneHour}},
		RedeemLogin{Login: TokenHash{2}, Hash: TokenHash{3}, Time: now},
		SetAddress{IP: netip.MustParseAddr("192.0.2.1")},
		AllowClient{Network: netip.MustParsePrefix("192.0.2.0/24"), For: user},
	)
}

func (w *walk) runBackupJob() {
	w.playSome(
		SetBackupJob{Name: "job", Plan: BackupPlan{Repository: "/", Directory: "/", Every: 3600}},
		QueueBackupRun{Job: "job", Time: w.wallClock()},
		ClaimBackupRun{Job: "job", Repository: "/", RepositoryID: id(8), Runner: "m", Lease: id(8), Time: w.wallClock()},
	)
}
