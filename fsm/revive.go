package fsm

import (
	"slices"

	"github.com/dustin/go-humanize/english"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Revive resumes a cluster from a state that may be outdated: a backup, or the state of the only
// surviving server. Gateways and chunkservers may have seen later states, which are lost. Revive
// ensures that what they know is neither contradicted nor misinterpreted:
//
//   - IDs, sequence numbers and epochs from the lost history are not reused. They continue from
//     Time, which exceeds all known ones (see [State.Renewal]).
//   - A head sees everything that was written in the lost history, and new writes go on top.
//   - The locations of replicas are unknown. Copysets have no members until the leader has queried
//     all chunkservers, both those in the state and those added since, so no chunkserver is told to
//     drop a replica.
//   - Pools and ranges may have been added or changed. No range is added until every chunkserver has
//     reported its copysets, and no replica is removed for a class or count until an operator
//     confirms it (see [Unused] and [Pool]).
//   - Unknown writers may be active, so each volume gets a placeholder attachment instead of its writer.
//     It ends like that of a dead gateway, once every copyset has fenced earlier writers. The last
//     writer is unknown too, so [Reattach] fails for all earlier clients.
//   - Reserved disks may have been replaced. None can be used until a takeover confirms it (see
//     [Reservation]).
//   - Snapshots and volumes may have been purged or rolled back, so each volume is unverified (see liveness.go).
//   - A volume in the recycle bin may have been restored, so it no longer expires, unless the drives have purged it.
//   - The expiry of a clone may have been renewed or removed, so only local copies still expire (see localwrites.go).
//   - Saves may have deleted the images of an image volume, so its owner must confirm one (see doubt.go).
//   - A join token may have been used or revoked, so all are deleted.
//   - The operator may have chosen the wrong source, so no data changes until the restore is accepted (see acceptance.go).
//   - Tokens may have been revoked, and shares ended, so all are suspended (see suspension.go).
//   - The deletion of a user may have been undone, so all are canceled (see userdeletion.go).
//   - A job on a node or drive may have been canceled, so all end.
//   - The original cluster may still use its repositories, so all backup jobs are paused.
//   - It may also still hold its address, so that setting is removed, and only remembered (see aftermath.go).
//
// A wall clock may have been wrong, then or now. If chunkservers report larger numbers, the leader
// revives the state again with a larger Time. No number is allocated before that is known.
//
// Revive is idempotent. It is applied in the newest format that the cluster's single server
// supports.
type Revive struct {
	Time uint64 // the value from which IDs, sequence numbers and epochs continue

	// Chunkservers is the total number of chunkservers. Copysets wait for that many, so that the
	// newest replicas are certain to be found.
	Chunkservers int

	Now uint64 `json:",omitempty" since:"11,drop"` // the wall clock in microseconds since the epoch, for events

	// Restore is set by the restore itself. A later revival by the leader only changes the numbers, so it neither
	// makes the volumes unverified, nor keeps those in the recycle bin, nor suspends tokens and shares.
	Restore bool `json:",omitempty" since:"16,drop"`

	// Source accompanies Restore. It describes the state from before the restore has upgraded its format.
	Source LastChange `json:",omitzero" since:"17,drop"`
}

// Beyond returns a revival Time that exceeds every number of the same generation as number. random
// distinguishes the revival from others.
func Beyond(number, random uint64) uint64 { return number + chunk.Generation + random%chunk.Generation }

// Renewal returns a revival Time that exceeds every number in the state and every number allocated
// since, except after another revival that the state does not know of. The current time now, in
// microseconds, covers that case, because no counter grows faster. The epochs of chunkservers later
// show whether that time was right.
func (s *State) Renewal(now, random uint64) uint64 {
	latest := s.Revived()
	for _, c := range []counter{counterFile, counterTask, counterAttachment} {
		latest = max(latest, s.last(c))
	}
	for v := range s.Volumes() {
		latest = max(latest, uint64(v.Seq))
	}
	for _, set := range all[copyset](s) {
		latest = max(latest, uint64(set.Epoch))
	}
	return max(now, Beyond(latest, random))
}

// Outdone reports whether an epoch that a chunkserver has promised shows that the last revival
// could reuse numbers. The first epoch after the revival does not count: it was promised to the
// leader that performs this check.
func (s *State) Outdone(promised chunk.Epoch) bool {
	return uint64(promised) != s.Revived()+1 && uint64(promised)+chunk.Generation > s.Revived()
}

// Recent reports whether a chunkserver's promised epoch dates from after the last revival.
func (s *State) Recent(promised chunk.Epoch) bool {
	return uint64(promised) >= s.Revived() && uint64(promised) < s.Revived()+chunk.Generation
}

func (c Revive) apply(s *State) (any, error) {
	if c.Time == 0 || c.Chunkservers < 1 {
		return nil, refuse(InvalidArgument, "invalid revival at %d with %s", c.Time, english.Plural(int(c.Chunkservers), "chunkserver", ""))
	}
	pools := all[pool](s)
	if len(s.Pools()) == 0 {
		return nil, refuse(BadStatus, "the metadata has no copysets, so there is no data to recover: create a new cluster instead")
	}
	if c.Time <= s.Revived() {
		return nil, nil
	}
	keepsLosses := !c.Restore && s.Format() >= 18 && !s.Settled() // the operator may have declared drives lost by now
	s.recordIssued()
	if c.Restore {
		s.rememberAcceptance()
	}
	s.setMeta(metaRevived, c.Time)
	s.forgetTerms()
	must(s.bucket(bucketMeta).Delete([]byte(metaTicked))) // the time since a backup is no outage
	must(s.bucket(bucketMeta).Delete(keyRejected))
	s.dropJoinTokens(func(JoinToken) bool { return true })
	if c.Restore {
		s.recordAftermath()
		s.dropAddress()
		s.suspendAccess()
		s.cancelUserDeletions(c.Now)
		s.awaitAcceptance(c.Source)
	}
	s.dropNodeJobs()
	s.pauseAllJobs()
	s.dropExpiries(c.Now)
	s.suspendHeartbeat()
	for _, counter := range []counter{counterFile, counterTask, counterAttachment} {
		s.setMeta(string(counter), max(s.last(counter), c.Time))
	}
	s.reviveVolumes(c)
	for _, r := range all[Reservation](s) {
		r.Doubtful = true
		put(s, r)
	}
	s.awaitChunkservers()
	for _, p := range pools {
		p.Awaited = c.Chunkservers
		if !keepsLosses {
			p.Lost, p.Removed = false, nil
		}
		copysets := s.Copysets(p.Name)
		if s.Format() >= 6 {
			p.Restored, p.Holders = true, withMembers(p.Holders, copysets)
		}
		put(s, p)
		for _, set := range copysets {
			set.Epoch, set.Primary, set.Members, set.Fences = max(set.Epoch+1, chunk.Epoch(c.Time)), 0, nil, nil
			put(s, copyset{Pool: p.Name, Copyset: set})
			s.forgetPositions(set.ID)
		}
	}
	s.dropReissues()
	return nil, nil
}

// reviveVolumes continues all volumes from a revival's time, and gives them placeholders. Before format 17, a volume
// with a known writer keeps that writer instead.
func (s *State) reviveVolumes(c Revive) {
	var placeholders []Attachment
	endsWriters := s.Unaccepted()
	for _, id := range s.volumeIDs() {
		v := s.volume(id)
		s.reviveVolume(&v, c.Time)
		v.Unverified = v.Unverified || c.Restore
		if v.Trash != nil && c.Restore {
			v.Trash.Kept = !s.condemned(v)
		}

		writer, written := s.Writer(id)
		losesWriter := written && endsWriters
		if losesWriter {
			remove(s, writer)
		}

		writable := v.Trash == nil && !v.Purging && !v.ReadOnly
		if (writable || losesWriter) && s.vacateForPlaceholder(id) {
			placeholders = append(placeholders, s.newPlaceholder(id))
			written = true
		}
		s.updateErosion(&v, written)
		put(s, v)
	}

	// bbolt splits a page only at the commit, and an insertion moves all later keys of its page. The entries of eroding
	// volumes can share a page with those of the placeholders, which follow them. Inserting both in turns would be quadratic.
	for _, a := range placeholders {
		put(s, a)
	}
}

// volumeIDs returns the IDs of all volumes, without decoding their records.
func (s *State) volumeIDs() (ids []chunk.VolumeID) {
	keys := s.bucket(Volume{}.table()).cursor()
	for key, _ := keys.First(); key != nil; key, _ = keys.Next() {
		ids = append(ids, chunk.VolumeID(fromNumber(key)))
	}
	return ids
}

func (s *State) reviveVolume(v *Volume, time uint64) {
	next := max(v.Seq+1, chunk.Seq(time))
	if s.Format() >= 12 {
		v.Skipped += next - v.Seq
	}
	v.Seq, v.Recovered, v.Saved = next, uuid.Nil, uuid.Nil
	if v.Trash != nil {
		v.Trash.Time = s.Time(time, s.Clock())
		v.Trash.Lingers = s.Format() >= 10 && s.lingers(v.Trash)
	}
	v.Unscheduled = Unscheduled{} // the lost history may have kept those snapshots
	s.markChanged(v)
	s.doubtImages(v)
	s.addDirty(v, allLayers) // the lost history may have left garbage anywhere
}

// withMembers returns the sorted union of ids and the members of copysets.
func withMembers(ids []chunk.ChunkserverID, copysets []chunk.Copyset) []chunk.ChunkserverID {
	ids = slices.Clone(ids)
	for _, set := range copysets {
		for _, m := range set.Members {
			ids = append(ids, m.Chunkserver)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// UnknownGateway is the gateway name of the placeholder attachments that Revive creates.
const UnknownGateway = "unknown"

func (s *State) newPlaceholder(id chunk.VolumeID) Attachment {
	return Attachment{ID: s.next(counterAttachment), Volume: id, Gateway: UnknownGateway}
}

// vacateForPlaceholder removes the readers and the earlier placeholder of a volume. It changes nothing, and returns
// false, if the volume has a known writer.
func (s *State) vacateForPlaceholder(id chunk.VolumeID) bool {
	a, ok := s.Writer(id)
	switch {
	case ok && a.Gateway != UnknownGateway:
		return false
	case ok:
		remove(s, a)
	}
	var readers []uint64
	s.scan(byHead, heads(id, reader), "", func(key, _ []byte) bool {
		readers = append(readers, fromNumber(key))
		return true
	})
	for _, a := range readers {
		remove(s, Attachment{ID: a}) // the client may keep reading, but a reader's record cannot coexist with a writer's
	}
	return true
}

// awaitChunkservers marks every known chunkserver as a possible holder of replicas.
func (s *State) awaitChunkservers() {
	if s.Format() < 3 {
		return
	}
	for _, cs := range s.Chunkservers() {
		cs.Awaited, cs.Unreported = true, s.Format() >= 6
		put(s, cs)
	}
}

// Revived returns the Time of the last revival, or 0. Servers from before that revival must be
// fenced.
func (s *State) Revived() uint64 { return s.meta(metaRevived) }

// Seeking returns the copysets of a pool that have had no members since a revival. They get members
// only when at least awaited chunkservers may hold replicas (see Chunkserver.Awaited), and those
// that the pool depends on are connected.
func (s *State) Seeking(name string) (copysets []chunk.CopysetID, awaited int) {
	p, _ := s.pool(name)
	if !p.Restored {
		p.Added = nil // only a format that sets Restored has added ranges
	}
	for _, set := range s.copysetsIn(name, p.ranges()) {
		if len(set.Members) == 0 {
			copysets = append(copysets, set.ID)
		}
	}
	return copysets, p.Awaited
}

// Awaited returns the largest number of chunkservers that any pool waits for. See [State.Seeking].
func (s *State) Awaited() (n int) {
	for _, p := range all[pool](s) {
		n = max(n, p.Awaited)
	}
	return n
}

// AllSeeking returns the copysets of all pools that have had no members since a revival.
func (s *State) AllSeeking() (copysets []chunk.CopysetID) {
	if s.Revived() == 0 {
		return nil
	}
	for _, p := range all[pool](s) {
		of, _ := s.Seeking(p.Name)
		copysets = append(copysets, of...)
	}
	slices.Sort(copysets)
	return copysets
}

// Lost reports whether, since the last revival, the operator has given up on all absent
// chunkservers that may hold the pool's newest replicas. The remaining replicas are then the best
// available.
func (s *State) Lost(name string) bool {
	p, _ := load[pool](s, []byte(name))
	return p.Lost
}

// RemovedAsLost returns the number of chunkservers that a pool has waited for since the last revival, until the
// operator removed them.
func (s *State) RemovedAsLost(name string) int {
	p, _ := load[pool](s, []byte(name))
	return len(p.Removed)
}

// Settled reports whether the last revival is known not to reuse numbers: the chunkservers have
// been queried, and copysets have members again.
func (s *State) Settled() bool {
	if s.Revived() == 0 {
		return true
	}
	settled := true
	for _, p := range all[pool](s) {
		for _, r := range p.ranges() {
			for id := r.First; id < r.End(); id++ { // one copyset with members suffices, and it is usually the first
				if set, _ := s.copyset(p.Name, id); len(set.Members) > 0 {
					return true
				}
				settled = false
			}
		}
	}
	return settled
}
