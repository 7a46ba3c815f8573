package fleet

import (
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// This file stages a small case: a model of the drives reports to a real Fleet. The clock does not advance.

// rigTime is the time of all decisions.
var rigTime = time.Now()

const (
	firstProcess     chunk.Incarnation = 1
	restartedProcess chunk.Incarnation = 2

	rigReplaceAfter = 10 * time.Minute
)

// A rig is the state of a small case: the truth about its drives, and a leader.
type rig struct {
	config chunk.Copyset
	drives [drives + 1]modelDrive // by ID
	report wire.Report            // the last one of a primary
	fleet  *Fleet
}

// A modelDrive is the truth about one drive. Conditions last for the whole case, except that a resync ends
// those of the replica.
type modelDrive struct {
	conditions condition
	links      [drives + 1]condition // by the ID of the other drive
	machine    chunk.ChunkserverID   // the lowest ID of a drive on its machine
	journal    string                // its journal device, if any
	complete   bool                  // its replica has every acknowledged write
	hasBlock   bool                  // its replica can read the block that isUnreadable refers to
}

func newRig(c smallCase) *rig {
	r := &rig{config: c.config, report: wire.Report{Epoch: c.config.Epoch}}
	for _, id := range allDrives {
		r.drives[id].machine = id
	}
	for _, f := range c.faults {
		r.apply(f)
	}
	for _, m := range c.config.Members {
		id, hasData := m.Chunkserver, isComplete(m) || r.has(m.Chunkserver, isSynced)
		r.drives[id].complete = hasData && !r.has(id, isOldCopy|lostJournal|isSuspect)
		r.drives[id].hasBlock = (hasData || m.State == chunk.Out) && !r.has(id, isUnreadable)
	}
	r.elect(c.pool)
	return r
}

// apply adds a fault to the truth, and to the first report of the primary.
func (r *rig) apply(f fault) {
	switch f.condition {
	case isCut, isSevered:
		r.drives[f.drive].links[f.other], r.drives[f.other].links[f.drive] = f.condition, f.condition
	case sharesMachine:
		a, b := r.drives[f.drive].machine, r.drives[f.other].machine
		for _, id := range allDrives {
			if r.drives[id].machine == max(a, b) {
				r.drives[id].machine = min(a, b)
			}
		}
	case sharesJournal:
		r.drives[f.drive].journal, r.drives[f.other].journal = "nvme0", "nvme0"
	case isSuspect:
		r.report.Suspects, r.report.Lagging = append(r.report.Suspects, f.drive), append(r.report.Lagging, f.drive)
	case isSynced:
		r.report.Synced = append(r.report.Synced, f.drive)
	}
	if f.other == 0 {
		r.drives[f.drive].conditions |= f.condition
	}
}

// has reports whether a drive has any of some conditions.
func (r *rig) has(id chunk.ChunkserverID, some condition) bool {
	return r.drives[id].conditions&some != 0
}

// works reports whether a drive's process runs, and its disk completes writes.
func (r *rig) works(id chunk.ChunkserverID) bool { return !r.has(id, stopped|isHung) }

func (r *rig) reach(a, b chunk.ChunkserverID) bool { return r.drives[a].links[b] == 0 }

func (r *rig) process(id chunk.ChunkserverID) chunk.Incarnation {
	if r.has(id, isRestarted|isOldCopy|lostJournal) {
		return restartedProcess
	}
	return firstProcess
}

// responds reports whether a member replies to the primary.
func (r *rig) responds(m chunk.Member) bool {
	id := m.Chunkserver
	return r.works(id) && m.Incarnation == r.process(id) && r.reach(r.config.Primary, id)
}

// serves reports whether the primary serves reads. All in-sync members must respond, and none may contradict
// another.
func (r *rig) serves() bool {
	return !slices.ContainsFunc(r.config.Members, func(m chunk.Member) bool {
		return m.State == chunk.InSync && (!r.responds(m) || r.drives[m.Chunkserver].complete != r.drives[r.config.Primary].complete)
	})
}

// elect gives the rig a leader that has watched the drives for an hour.
func (r *rig) elect(pool int) {
	f := New(Config{Copies: pool, Patience: 2 * time.Second, ReplaceAfter: rigReplaceAfter})
	f.Stir(rigTime)
	f.Since = rigTime.Add(-time.Hour)
	f.clock.shown = 1
	f.spans = []span{{CopysetRange: chunk.CopysetRange{Count: 1}, replicas: pool}}
	f.copysets = []chunk.Copyset{r.config}
	for _, id := range allDrives {
		cs := fsm.Chunkserver{ID: id, Incarnation: r.process(id), Host: string(rune('a' + r.drives[id].machine)), Draining: r.has(id, isDraining)}
		if r.has(id, isInMaintenance) {
			cs.Maintenance = uint64(time.Hour.Microseconds())
		}
		f.known = append(f.known, cs)
	}
	f.index()
	r.fleet = f
	for _, cs := range f.known {
		r.connect(cs)
	}
	r.sendHeartbeats(allDrives[:]...)
	f.reports(rigTime) // the leader sees the first report, even if the primary stops right after it
	for _, id := range allDrives {
		r.stop(id)
	}
}

// connect registers a drive, and gives the leader the measurements that its conditions imply.
func (r *rig) connect(cs fsm.Chunkserver) {
	f, s, id := r.fleet, NewSession(), cs.ID
	said := wire.Register{Host: cs.Host}
	if r.has(id, lostJournal) {
		said.Past = &wire.Past{LostJournal: true}
	}
	f.Register(rigTime, s, cs, said)
	s.since = f.Since
	switch {
	case r.has(id, isStalled):
		s.Sign.Disk.Pending, s.disk.roundSeen = true, rigTime.Add(-stalledAfter)
	case r.has(id, isHung):
		s.Sign.Disk.Pending, s.disk.roundSeen = true, rigTime.Add(-stalledAfter-hungAfter)
	case r.has(id, isSlow):
		f.slowDisks[id] = slowDisk{eviction: backoff{}.extend(rigTime, minEviction)}
	case r.has(id, isInBackoff):
		f.backoffs[id] = backoff{}.extend(rigTime.Add(-time.Minute), maxBackoff)
	}
	if r.has(id, isOldCopy) {
		s.ends = map[chunk.CopysetID]chunk.Position{0: {Epoch: 1, LSN: 1}}
		f.positions.raise(fsm.ReplicaPosition{Chunkserver: id, End: chunk.Position{Epoch: 1, LSN: 2}})
	}
	for _, other := range allDrives {
		if link := r.drives[id].links[other]; link != 0 {
			s.Sign.Silent = append(s.Sign.Silent, other)
			set(&s.unreachable, other, rigTime.Add(-durationOf(link)))
		}
	}
}

// stop makes the leader miss a drive that does not run. A session ends some seconds after its machine.
func (r *rig) stop(id chunk.ChunkserverID) {
	f := r.fleet
	if !r.has(id, stopped) {
		return
	}
	f.Hear(rigTime.Add(-durationOf(r.drives[id].conditions&stopped)), f.sessions[id])
	if r.has(id, isDown|isAway) {
		f.Close(f.sessions[id])
	}
}

// durationOf returns how long a drive has been stopped, or a link has been cut.
func durationOf(c condition) time.Duration {
	switch c {
	case isSilent:
		return silenceTimeout + time.Millisecond
	case justFailed:
		return 3 * time.Second
	case isDown, isCut:
		return blockedPatience + time.Second
	}
	return rigReplaceAfter + time.Second
}

// decide returns the leader's next step, if it has one.
func (r *rig) decide() (next chunk.Copyset, ok bool) {
	for _, id := range allDrives {
		if !r.has(id, stopped) {
			r.sendHeartbeats(id)
		}
	}
	steps, _ := r.fleet.Decide(rigTime)
	if len(steps) == 0 {
		return next, false
	}
	return steps[0], true
}

func (r *rig) sendHeartbeats(ids ...chunk.ChunkserverID) {
	for _, id := range ids {
		s := r.fleet.sessions[id]
		r.fleet.Heartbeat(s, r.heartbeat(id, s.Sign))
		s.crossing = time.Time{}
	}
}

// What drives report about copyset 0. A replica is always verified.
var (
	theCopyset = []chunk.CopysetID{0}
	intact     = &wire.Unreadable{Verified: theCopyset}
	damaged    = &wire.Unreadable{Verified: theCopyset, Copysets: []wire.DamagedCopyset{{Blocks: 1}}}
)

// heartbeat returns the heartbeat of a drive that follows last.
func (r *rig) heartbeat(id chunk.ChunkserverID, last wire.Heartbeat) wire.Heartbeat {
	beat := wire.Heartbeat{Used: 10 << 30, Free: 90 << 30, Full: r.has(id, isFull), Silent: last.Silent, Disk: last.Disk, Unreadable: intact}
	beat.Margin, beat.Isolated = 512<<20, r.has(id, isIsolated)
	beat.JournalDevice = r.drives[id].journal
	if r.has(id, lostJournal) {
		beat.Unscrubbed = theCopyset
	}
	if r.has(id, ofSpace) {
		beat.Used, beat.Free = 99<<30, 1<<30
	}
	if r.has(id, isInMargin) {
		beat.Free = beat.Margin - 1
	}
	if id == r.config.Primary && !r.report.Empty() {
		beat.Reports = []wire.Report{r.report}
	}
	m := r.config.Member(id)
	if m == nil {
		return beat
	}
	if !r.drives[id].hasBlock && m.State == chunk.InSync {
		beat.Unreadable = damaged
	}
	if !isComplete(*m) && r.has(id, isInMargin|needsMargin) {
		beat.NeedMargin = theCopyset
	}
	if !isComplete(*m) && r.has(id, isFull|isCramped|hasNoRoom) {
		beat.Crowded = theCopyset
		if r.has(id, isCramped) {
			beat.Cramped = theCopyset
		}
	}
	return beat
}

// commit makes next the configuration. The model is pessimistic: a member that is no longer listed as
// complete misses a write at once, and one that leaves drops its replica.
func (r *rig) commit(next chunk.Copyset) {
	for _, id := range allDrives {
		d, m := &r.drives[id], next.Member(id)
		d.complete = d.complete && m != nil && isComplete(*m)
		d.hasBlock = d.hasBlock && m != nil
	}
	r.config, r.report = next, wire.Report{}
	r.fleet.copysets, r.fleet.idle = []chunk.Copyset{next}, false
}

// run lets the copyset work under its configuration. The resyncs that can complete do so, and the primary
// reports on its members.
func (r *rig) run() {
	primary := r.config.Primary
	if !r.responds(*r.config.Member(primary)) {
		return
	}
	serves := r.serves()
	r.report = wire.Report{Epoch: r.config.Epoch}
	for _, m := range r.config.Members {
		id := m.Chunkserver
		switch {
		case m.State == chunk.Out, id == primary:
		case !r.responds(m), r.has(id, isStalled):
			r.report.Lagging = append(r.report.Lagging, id)
		case isComplete(m) && r.drives[id].complete && !r.drives[primary].complete:
			r.report = wire.Report{Epoch: r.config.Epoch, Suspects: []chunk.ChunkserverID{primary}, Lagging: []chunk.ChunkserverID{primary}}
			return
		case isComplete(m) && !r.drives[id].complete && r.drives[primary].complete:
			r.report.Suspects, r.report.Lagging = append(r.report.Suspects, id), append(r.report.Lagging, id)
		case m.Current && r.has(id, isDiverged):
			r.report.Diverged = append(r.report.Diverged, id)
		case m.State == chunk.Syncing && serves && (m.Current || r.fits(id)):
			r.resync(id)
		}
	}
}

// fits reports whether a drive has the space for a resync.
func (r *rig) fits(id chunk.ChunkserverID) bool {
	return !r.has(id, isFull|hasNoRoom) && (!r.has(id, isCramped) || countInSync(r.config) < r.config.Redundancy())
}

// resync gives a member the primary's data. The member retains a block that the primary cannot read.
func (r *rig) resync(id chunk.ChunkserverID) {
	d, source := &r.drives[id], r.drives[r.config.Primary]
	d.complete, d.hasBlock = source.complete, d.hasBlock || source.hasBlock
	d.conditions &^= isSuspect | isDiverged
	if r.has(id, needsMargin) {
		d.conditions = d.conditions&^needsMargin | isInMargin
	}
	r.report.Synced = append(r.report.Synced, id)
}

// A rigState has all that the rest of a case depends on, given its pool and its lasting faults.
type rigState struct {
	config configKey
	drives [drives + 1]driveState
}

type driveState struct {
	conditions         condition
	complete, hasBlock bool

	// What the leader remembers.
	suspect, lostWrites, refused, refusedOutright, inBackoff bool
}

func (r *rig) state() rigState {
	s, f := rigState{config: keyOf(r.config)}, r.fleet
	for _, id := range allDrives {
		d := r.drives[id]
		s.drives[id] = driveState{
			conditions: d.conditions, complete: d.complete, hasBlock: d.hasBlock,
			suspect: f.suspects[copyID{0, id}] != 0, lostWrites: f.hasLostWrites(id), inBackoff: f.backoffs[id].length != 0,
			refused: f.refusals[copyID{0, id}].length != 0, refusedOutright: f.refusals[copyID{0, id}].outright.length != 0,
		}
	}
	return s
}

// A configKey is a configuration without its epoch, as a comparable value.
type configKey struct {
	primary  chunk.ChunkserverID
	replicas int
	members  [drives]chunk.Member
}

func keyOf(config chunk.Copyset) configKey {
	k := configKey{primary: config.Primary, replicas: config.ReplicaCount()}
	if n := copy(k.members[:], config.Members); n < len(config.Members) {
		panic(fmt.Sprint("too many members: ", config))
	}
	return k
}
