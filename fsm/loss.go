package fsm

import (
	"cmp"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A copyset with one or two replicas can lose all its in-sync members with one disk, and any copyset
// can when machines are rolled back. It then waits until they return, or until an operator accepts
// the loss. Nothing in this file happens automatically.

// clockSkew is how far the clocks of successive leaders are assumed to differ, when the time of a
// snapshot is compared with that at which a replica became stale.
const clockSkew = time.Minute

// Fallback describes the best stale replicas of a copyset that has only one in-sync member.
type Fallback struct {
	Chunkservers []chunk.ChunkserverID // the members that were the last to be taken out
	Since        uint64                // when that happened, in microseconds since the epoch
}

// VolumeLoss records how accepted losses have affected a volume.
type VolumeLoss struct {
	Attachment uint64    // attachments with smaller IDs predate the last loss, and must end
	Seq        chunk.Seq // snapshots with smaller sequence numbers predate it, and may have changed
	Unreadable bool      `json:",omitempty"` // a recreated copyset held some of its chunks
}

// AcceptLoss continues copysets whose in-sync members are all permanently lost. They continue from
// their [Fallback] replicas or, with Recreate, from empty ones. Every volume that can have a chunk
// in them loses its attachments and reservations, because clients may cache data that is gone. The
// command's value is a [LossReport].
type AcceptLoss struct {
	Lost     []chunk.ChunkserverID
	Recreate bool
	Confirm  bool // without it, the command only returns its report

	// Successors is supplied by the leader, which must have checked that each fallback replica is
	// complete.
	Successors []Successor

	// RolledBack is supplied by the leader too. It lists the copysets in which a chunkserver of Lost
	// runs on an older copy of its directory. They may have any number of replicas, and continue from
	// any member.
	RolledBack []chunk.CopysetID `json:",omitempty" since:"7,drop"`
}

// Successor names the member from which a copyset continues.
type Successor struct {
	Copyset     chunk.CopysetID
	Epoch       chunk.Epoch // the current one; the command is Stale if it has changed
	Chunkserver chunk.ChunkserverID
	Incarnation chunk.Incarnation
}

// LossReport lists what an [AcceptLoss] affects.
type LossReport struct {
	Copysets []chunk.CopysetID
	Since    uint64 // time of the earliest write that may be lost; 0 if the copysets are recreated or rolled back
	Volumes  []AffectedVolume
}

// AffectedVolume is a volume that may lose data, and the names of its snapshots that may too.
type AffectedVolume struct {
	Path, User string
	Snapshots  []string
}

// Fallbacks returns the Fallback of each copyset that has one.
func (s *State) Fallbacks() map[chunk.CopysetID]Fallback {
	fallbacks := make(map[chunk.CopysetID]Fallback)
	for c := range s.copysetRecords() {
		if c.Fallback != nil {
			fallbacks[c.ID] = *c.Fallback
		}
	}
	return fallbacks
}

// advance returns the record of the copyset after a reconfiguration at the given time, which is 0
// before format 6.
func (c copyset) advance(next chunk.Copyset, time uint64) copyset {
	var evicted []chunk.ChunkserverID
	for _, m := range next.Members {
		if before := c.Member(m.Chunkserver); m.State == chunk.Out && before != nil && before.State == chunk.InSync {
			evicted = append(evicted, m.Chunkserver)
		}
	}
	switch {
	case count(next, chunk.InSync) > 1, next.ReplicaCount() == 1:
		c.Fallback = nil // from now on, stale members can miss flattens
	case len(evicted) > 0 && time != 0:
		c.Fallback = &Fallback{Chunkservers: evicted, Since: time}
	}
	c.Copyset = next
	return c
}

func (c AcceptLoss) apply(s *State) (any, error) {
	var report LossReport
	records := make(map[chunk.CopysetID]copyset)
	rolledBack := make(map[chunk.CopysetID]bool)
	for _, id := range c.RolledBack {
		rolledBack[id] = true
	}
	for _, to := range c.Successors {
		record, err := c.check(s, to, rolledBack[to.Copyset])
		if err != nil {
			return nil, err
		}
		records[to.Copyset] = record
		report.Copysets = append(report.Copysets, to.Copyset)
		if !c.Recreate && len(rolledBack) == 0 { // the age of a copy is unknown
			report.Since = min(cmp.Or(report.Since, record.Fallback.Since), record.Fallback.Since)
		}
	}
	if len(records) == 0 || len(records) < len(c.Successors) {
		return nil, refuse(InvalidArgument, "a loss must name at least one copyset, and each only once")
	}
	var affected []Volume
	for _, v := range all[Volume](s) {
		snapshots := []string{}
		for _, n := range s.snapshotsOf(v) {
			if !n.Hidden && n.Time+uint64(clockSkew.Microseconds()) >= report.Since {
				snapshots = append(snapshots, n.Name)
			}
		}
		if !v.Purging && s.reaches(v, s.largestSize(v), func(id chunk.CopysetID) bool { _, lost := records[id]; return lost }) {
			affected = append(affected, v)
			if !v.IsTarget() {
				report.Volumes = append(report.Volumes, AffectedVolume{Path: v.Path, User: v.User, Snapshots: snapshots})
			}
		}
	}
	slices.SortFunc(report.Volumes, func(a, b AffectedVolume) int { return cmp.Compare(a.Path, b.Path) })
	if c.Confirm {
		c.commit(s, records, rolledBack, affected)
	}
	return report, nil
}

// check returns the record of a copyset, or an error if it must not continue from the successor.
func (c AcceptLoss) check(s *State, to Successor, rolledBack bool) (copyset, error) {
	p, err := s.PoolOf(to.Copyset)
	if err != nil {
		return copyset{}, err
	}
	if _, err := s.Chunkserver(to.Chunkserver); err != nil {
		return copyset{}, err
	}
	record, _ := s.copyset(p.Name, to.Copyset)
	if len(record.Members) == 0 {
		record.SetReplicaCount(p.Replicas)
	}
	survives := func(m chunk.Member) bool { return m.State == chunk.InSync && !slices.Contains(c.Lost, m.Chunkserver) }
	switch {
	case record.Epoch != to.Epoch:
		err = refuse(Stale, "copyset %d was reconfigured meanwhile: repeat the command", to.Copyset)
	case rolledBack:
		if slices.ContainsFunc(record.Members, survives) || !c.Recreate && record.Member(to.Chunkserver) == nil {
			err = refuse(BadStatus, "copyset %d has an in-sync replica that is not lost, or a successor that is not a member", to.Copyset)
		}
	case record.WriteMinimum() > 1:
		err = refuse(Unsupported, "copyset %d has three replicas: see docs/protect/lost-replicas.md", to.Copyset)
	case len(record.Members) == 0 && !s.Lost(p.Name):
		err = refuse(BadStatus, "copyset %d is still locating its replicas after a restore", to.Copyset)
	case slices.ContainsFunc(record.Members, survives), slices.Contains(c.Lost, to.Chunkserver):
		err = refuse(BadStatus, "copyset %d has an in-sync replica that is not lost, or a successor that is", to.Copyset)
	case !c.Recreate && (record.Fallback == nil || record.Member(to.Chunkserver) == nil || !slices.Contains(record.Fallback.Chunkservers, to.Chunkserver)):
		err = refuse(BadStatus, "chunkserver %d does not have the most recent stale replica of copyset %d", to.Chunkserver, to.Copyset)
	}
	return record, err
}

// commit stores the new configurations and marks the affected volumes.
func (c AcceptLoss) commit(s *State, records map[chunk.CopysetID]copyset, rolledBack map[chunk.CopysetID]bool, affected []Volume) {
	fence := s.next(counterAttachment)
	s.setMeta(metaLoss, fence)
	for _, to := range c.Successors {
		record := records[to.Copyset]
		members := []chunk.Member{{Chunkserver: to.Chunkserver, Incarnation: to.Incarnation, State: chunk.InSync}}
		for _, m := range record.Members {
			m.State, m.Current = chunk.Out, false
			if m.Chunkserver != to.Chunkserver {
				members = append(members, m)
			}
		}
		record.Epoch, record.Primary, record.Members, record.Fallback = to.Epoch+1, to.Chunkserver, members, nil
		if rolledBack[to.Copyset] {
			record.Epoch++ // so that no delayed position of the successor's lost history applies
		}
		record.Loss.Attachment, record.Fences = fence, nil // the loss fences all writers
		if c.Recreate {
			record.Loss.Volume = chunk.VolumeID(s.last(counterFile))
		}
		put(s, record)
		s.forgetPositions(to.Copyset)
	}
	for _, v := range affected {
		s.markLoss(v, fence, c.Recreate)
	}
	s.dropReissues()
	s.endReservations(fence)
}

// recoverLosses marks the volumes that are affected by losses which chunkservers have reported after
// a restore of older metadata.
func (s *State) recoverLosses(losses map[chunk.CopysetID]chunk.Loss) {
	fence := s.next(counterAttachment)
	s.setMeta(metaLoss, fence)
	for _, v := range all[Volume](s) {
		if v.Purging || uint64(v.ID) > s.Revived() {
			continue
		}
		if size := s.largestSize(v); s.reaches(v, size, func(id chunk.CopysetID) bool { _, lost := losses[id]; return lost }) {
			s.markLoss(v, fence, s.reaches(v, size, func(id chunk.CopysetID) bool { return v.ID <= losses[id].Volume }))
		}
	}
	s.endReservations(fence)
}

// markLoss records that v has lost data, and ends its attachments with IDs below fence.
func (s *State) markLoss(v Volume, fence uint64, unreadable bool) {
	v.Loss = VolumeLoss{Attachment: fence, Seq: v.Seq, Unreadable: v.Loss.Unreadable || unreadable}
	v.Recovered, v.Saved = uuid.Nil, uuid.Nil
	s.markChanged(&v)
	s.addGarbage(&v, allLayers) // the stale replicas have missed purges
	put(s, v)
}

// endReservations removes the reservations of the volumes that were marked with fence.
func (s *State) endReservations(fence uint64) {
	for _, r := range all[Reservation](s) {
		if s.volume(r.Volume).Loss.Attachment == fence {
			remove(s, r)
			s.cleanHead(r.Volume)
		}
	}
}

// largestSize returns the size of v or of its largest snapshot.
func (s *State) largestSize(v Volume) uint64 {
	size := v.Size
	for _, n := range s.snapshotsOf(v) {
		size = max(size, n.Size)
	}
	return size
}

// reaches reports whether v, at the given size, has a chunk in a copyset for which match is true.
func (s *State) reaches(v Volume, size uint64, match func(chunk.CopysetID) bool) bool {
	r := s.RangeOf(v)
	seen := make(map[chunk.CopysetID]bool)
	for i := uint32(0); i < v.Layout.Chunks(size) && len(seen) < r.Count; i++ {
		if id := r.Locate(v.Root, i); !seen[id] {
			seen[id] = true
			if match(id) {
				return true
			}
		}
	}
	return false
}

// predatesLoss reports whether an attachment began before a loss that affected its volume.
func (s *State) predatesLoss(a Attachment) bool {
	if a.ID > s.meta(metaLoss) {
		return false
	}
	v, _ := load[Volume](s, Volume{ID: a.Volume}.key())
	return a.ID < v.Loss.Attachment
}

// predatesLoss reports whether a snapshot of v was taken before a loss that affected v.
func (n Snapshot) predatesLoss(v Volume) bool { return n.Seq < v.Loss.Seq }

// checkReadable returns an error if some of v's data is lost. A clone or backup of v would have
// zeros in its place.
func (v Volume) checkReadable() error {
	if err := v.checkCurrent(); err != nil {
		return err
	}
	if v.Mismatch.losesSnapshots() {
		return v.checkHead()
	}
	if v.Loss.Unreadable {
		return refuse(BadStatus, "part of %s was lost with a disk: delete the volume, and restore it from a backup", v.Path)
	}
	return nil
}

// checkLocated returns an error while copysets of v have not located their replicas after a restore.
// Until then, it is unknown whether they were recreated after the backup.
func (s *State) checkLocated(v Volume) error {
	if p, _ := s.pool(v.Pool); !p.Restored {
		return nil
	}
	if seeking, _ := s.Seeking(v.Pool); slices.ContainsFunc(seeking, s.RangeOf(v).Contains) {
		return refuse(BadStatus, "the cluster was restored, and %s is waiting for its drives: run localsnap doctor to list them", v.Path)
	}
	return nil
}

// checkGrowth returns an error if v would grow into a recreated copyset, which rejects all volumes
// that existed at the time.
func (s *State) checkGrowth(v Volume, size uint64) error {
	if s.meta(metaLoss) == 0 {
		return nil
	}
	rejects := func(id chunk.CopysetID) bool { c, _ := s.copyset(v.Pool, id); return v.ID <= c.Loss.Volume }
	if err := v.checkReadable(); err != nil || !s.reaches(v, size, rejects) {
		return err
	}
	return refuse(BadStatus, "%s is intact, but cannot grow, because replicas of its pool were recreated after its creation: clone it, and extend the clone", v.Path)
}
