package fleet

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// silenceTimeout is how long a connected chunkserver may be silent before it no longer counts as present.
// It sends a heartbeat every 500 ms.
const silenceTimeout = 1500 * time.Millisecond

// A copyset keeps its members for a while after one has entered or left its margin, because drives of the same size
// do so together. They enter within a few heartbeats, and leave with their next checkpoints.
const (
	enteringTime = silenceTimeout
	leavingTime  = 15 * time.Second
)

// Session is the state of a chunkserver's connection. Only a Fleet modifies it.
type Session struct {
	Chunkserver fsm.Chunkserver // zero until registered
	Said        wire.Register   // its registration
	Sign        wire.Heartbeat  // its last heartbeat

	unreachable map[chunk.ChunkserverID]time.Time  // peers that it cannot reach, and since when
	since       time.Time                          // when it registered
	crossing    time.Time                          // until when it counts as entering or leaving its margin
	lastContact time.Time                          // when its last message arrived
	rival       chunk.Incarnation                  // the last process rejected as its duplicate
	confirmed   map[chunk.CopysetID]chunk.Epoch    // configurations that it has confirmed
	stores      map[chunk.CopysetID]bool           // copysets that it may have a record of
	ends        map[chunk.CopysetID]chunk.Position // where its histories end
	gaps        map[chunk.CopysetID]bool           // the replicas that had a gap when it registered
	unscrubbed  []chunk.CopysetID                  // see wire.Heartbeat
	journal     string                             // its latest wire.Heartbeat.JournalDevice
	told        int                                // Fleet.changes up to which it has confirmed all configurations
	moves       int                                // version of the peer addresses that it has confirmed
	sending     int                                // version of the addresses in flight; 0 if no request is
	disk        diskWatch
	closed      bool
}

// NewSession returns the session of a chunkserver that has not registered yet.
func NewSession() *Session { return &Session{confirmed: make(map[chunk.CopysetID]chunk.Epoch)} }

// Register makes s the chunkserver's current session. It returns false if s has already ended.
func (f *Fleet) Register(now time.Time, s *Session, cs fsm.Chunkserver, said wire.Register) bool {
	if f.lastContact[cs.ID].IsZero() { // do not count downtime from before it joined
		f.lastContact[cs.ID] = now
	}
	if s.closed {
		return false
	}
	s.Chunkserver, s.Said, s.since, s.lastContact = cs, said, now, now
	s.stores, s.ends, s.journal = recordedIDs(said), endsOf(said), said.JournalDevice
	s.noteLosses()
	f.lastContact[cs.ID] = now
	delete(f.strangers, said.Address)
	f.activate(s)
	return true
}

// activate makes s the current session of its chunkserver.
func (f *Fleet) activate(s *Session) {
	f.sessions[s.Chunkserver.ID] = s
	delete(f.gone, s.Chunkserver.ID)
}

// Sessions returns the current session of each connected chunkserver. The caller must not modify
// the map.
func (f *Fleet) Sessions() map[chunk.ChunkserverID]*Session { return f.sessions }

// Hear records that a message arrived on a session.
func (f *Fleet) Hear(now time.Time, s *Session) {
	if s.Chunkserver.ID != 0 {
		f.lastContact[s.Chunkserver.ID], s.lastContact = now, now
	}
}

// Heartbeat records a heartbeat, and reports whether it may change a decision.
func (f *Fleet) Heartbeat(s *Session, sign wire.Heartbeat) (news bool) {
	news = spaceOf(&sign) != spaceOf(&s.Sign) || !slices.Equal(sign.NeedMargin, s.Sign.NeedMargin) || sign.Isolated != s.Sign.Isolated ||
		!slices.Equal(sign.Silent, s.Sign.Silent) || !slices.Equal(sign.Crowded, s.Sign.Crowded) || !slices.Equal(sign.Cramped, s.Sign.Cramped) ||
		!slices.EqualFunc(sign.Reports, s.Sign.Reports, wire.Report.Equal)
	before := s.Sign
	s.Sign, s.journal, s.unscrubbed = sign, sign.JournalDevice, sign.Unscrubbed
	switch was, is := spaceOf(&before), spaceOf(&sign); {
	case was < marginal && is == marginal:
		s.crossing = s.lastContact.Add(enteringTime)
	case was >= marginal && is < marginal:
		s.crossing = s.lastContact.Add(leavingTime)
	}
	if !slices.Equal(sign.Silent, before.Silent) {
		s.miss(f.lastContact[s.Chunkserver.ID])
	}
	if s.Chunkserver.ID != 0 {
		now, id := s.lastContact, s.Chunkserver.ID
		stall, speed := s.disk.stall(now), f.speed(now, id)
		f.watchDisk(s, before.Disk)
		news = news || stall != s.disk.stall(now) || speed != f.speed(now, id)
	}
	if f.outlived(s) {
		f.activate(s)
		news = true
	}
	f.handlePositions(s, sign.Positions)
	f.refuse(s, &before)
	f.watchSpace(s)
	return news
}

// outlived reports whether s is alive while the session that superseded it has ended or fallen
// silent. That one was a delayed registration, or ran on a copy of the directory.
func (f *Fleet) outlived(s *Session) bool {
	if s.Chunkserver.ID == 0 || s.closed {
		return false
	}
	current := f.sessions[s.Chunkserver.ID]
	return current == nil || current != s && f.Silent(s.lastContact, current.lastContact) > silenceTimeout
}

// miss updates the set of peers that the chunkserver cannot reach.
func (s *Session) miss(now time.Time) {
	misses := make(map[chunk.ChunkserverID]time.Time)
	for _, id := range s.Sign.Silent {
		misses[id] = s.unreachable[id]
		if misses[id].IsZero() {
			misses[id] = now
		}
	}
	s.unreachable = misses
}

// links returns the state of a chunkserver's links to the peers that it cannot reach. As with silence, only time
// during which this process ran counts.
func (f *Fleet) links(now time.Time, s *Session) (links map[chunk.ChunkserverID]partition) {
	for id, since := range s.unreachable {
		peer := f.sessions[id]
		if peer == nil || peer.disk.explainsSilence(now, since) {
			continue
		}
		switch lasted := min(f.Silent(now, since), f.Silent(now, peer.since)); {
		case lasted > f.cfg.ReplaceAfter:
			set(&links, id, severed)
		case lasted > blockedPatience:
			set(&links, id, cutOff)
		default:
			set(&links, id, parted)
		}
	}
	return links
}

// Close records that a session has ended.
func (f *Fleet) Close(s *Session) {
	s.closed = true
	if f.sessions[s.Chunkserver.ID] == s {
		delete(f.sessions, s.Chunkserver.ID)
	}
}

// Lost returns the addresses of chunkservers whose session has ended and whose process may be dead.
func (f *Fleet) Lost() (lost map[chunk.ChunkserverID]string) {
	for id, address := range f.addresses {
		if f.sessions[id] == nil && !f.gone[id] && !f.lastContact[id].IsZero() {
			set(&lost, id, address)
		}
	}
	return lost
}

// Lose records that a chunkserver's process is dead. It returns false if the chunkserver has
// reconnected meanwhile.
func (f *Fleet) Lose(id chunk.ChunkserverID) bool {
	if f.sessions[id] != nil {
		return false
	}
	f.gone[id] = true
	return true
}

// Failed reports whether a chunkserver's process is dead or has been silent for too long.
func (f *Fleet) Failed(now time.Time, id chunk.ChunkserverID) bool {
	return f.gone[id] || f.Silent(now, f.lastContact[id]) > f.cfg.Patience
}

// statuses returns the status of every known chunkserver.
func (f *Fleet) statuses(now time.Time) map[chunk.ChunkserverID]serverStatus {
	chunkservers := make(map[chunk.ChunkserverID]serverStatus, len(f.addresses))
	for id := range f.addresses {
		chunkservers[id] = f.status(now, id)
	}
	return chunkservers
}

// status returns the status of a chunkserver, except for the figures by which replicas are balanced.
func (f *Fleet) status(now time.Time, id chunk.ChunkserverID) (seen serverStatus) {
	cs := f.metadata(id)
	seen.standing, seen.draining, seen.class, seen.host, seen.zone = f.standing(now, id), cs.Draining, f.class(id), cs.Host, cs.Zone
	seen.removal, seen.maintenance = cs.Removal, f.maintenanceLeft(now, id) > 0
	if b, lagged := f.backoffs[id]; lagged {
		seen.trust = b.trust(now)
		seen.lagsForLong = b.slow(now) && now.Sub(b.began) > f.cfg.ReplaceAfter
	}
	if seen.standing != present {
		return seen
	}
	s := f.sessions[id]
	seen.links, seen.disk, seen.speed = f.links(now, s), s.disk.stall(now), f.speed(now, id)
	seen.incarnation, seen.releasing = s.Chunkserver.Incarnation, now.Sub(f.space[id].released) < releaseTime
	seen.noResyncSpace, seen.fitsWithoutHeadroom = s.Sign.Crowded, s.Sign.Cramped
	seen.space, seen.needMargin = spaceOf(&s.Sign), s.Sign.NeedMargin
	seen.crossing, seen.isolated = now.Before(s.crossing), s.Sign.Isolated
	seen.journal, seen.hasGaps = s.journal, s.hasAnyGap()
	return seen
}

// spaceOf returns how full a disk is according to a heartbeat.
func spaceOf(sign *wire.Heartbeat) space {
	switch {
	case sign.Full:
		return full
	case sign.Free < sign.Margin:
		return marginal
	case sign.Free > max((sign.Used+sign.Free)/headroomShare, 2*sign.Margin): // a small disk's margin exceeds its share
		return ample
	}
	return tight
}

// standing returns for how long a chunkserver has been silent.
func (f *Fleet) standing(now time.Time, id chunk.ChunkserverID) standing {
	if !f.Failed(now, id) {
		if f.sessions[id] != nil && now.Sub(f.lastContact[id]) <= silenceTimeout {
			return present
		}
		return absent
	}
	switch absence := f.absence(now, id); {
	case absence > f.cfg.ReplaceAfter:
		return away
	case absence > blockedPatience:
		return overdue
	}
	return failed
}

// absence returns how long a disconnected chunkserver has been down, including under earlier
// leaders.
func (f *Fleet) absence(now time.Time, id chunk.ChunkserverID) time.Duration {
	silent := f.Silent(now, f.lastContact[id])
	if since := f.metadata(id).Away; since != 0 {
		return max(silent, time.Duration(f.Clock(now)-since)*time.Microsecond)
	}
	return silent
}

// Presence is the status of a chunkserver.
type Presence struct {
	*Session // nil if disconnected

	Present, Full, Draining bool // as used for decisions
	Silent                  time.Duration
	Unheard                 bool          // a new leader is still waiting for its first message
	Away                    time.Duration // downtime, if disconnected
	Replaced                time.Duration // time left until its replicas are rebuilt elsewhere
	Slow                    bool          // it has lagged repeatedly
	Forgetful               bool          // it lost acknowledged writes during this term

	// Latency is the time per sync of a disk that is demoted for being slow, and UsualLatency that
	// of the other disks of its class. Both are 0 for other disks.
	Latency, UsualLatency time.Duration

	// ReadLatency is the time per read of a disk whose reads are slow, and 0 for other disks.
	ReadLatency time.Duration

	// Hung is how long its disk has stalled one write or each of several, from about 15 s on.
	Hung time.Duration

	Unreachable []chunk.ChunkserverID // present chunkservers from which it is partitioned, in either direction

	// ResyncDelay says why the leader does not yet resync its replicas that are out, and ResyncIn for how long.
	ResyncDelay string
	ResyncIn    time.Duration

	Churning int // replicas that keep moving to it and away again (churn.go)

	// Behind lists the copysets in which it is listed as in sync, but has less than it once reported.
	Behind []chunk.CopysetID
}

// Presences returns the status of every known chunkserver.
func (f *Fleet) Presences(now time.Time) map[chunk.ChunkserverID]Presence {
	presences := make(map[chunk.ChunkserverID]Presence, len(f.addresses))
	o := outlook{chunkservers: f.statuses(now)}
	partitions, delays := o.partitions(), f.delays(now, o.chunkservers)
	churning := f.churning(now)
	behind := make(map[chunk.ChunkserverID][]chunk.CopysetID)
	for c := range f.allBehind() {
		behind[c.id] = append(behind[c.id], c.copyset)
	}
	for id, seen := range o.chunkservers {
		p := Presence{
			Session: f.sessions[id], Present: seen.standing == present, Full: seen.space == full, Draining: seen.draining,
			Silent: now.Sub(f.lastContact[id]), Slow: f.backoffs[id].slow(now), Forgetful: f.everSuspect[id], Unreachable: partitions[id], Behind: behind[id],
			ResyncDelay: delays[id].reason, ResyncIn: delays[id].left, Churning: churning[id],
		}
		slices.Sort(p.Behind)
		if seen.speed >= demoted {
			p.Latency, p.UsualLatency = f.slowDisks[id].latency, f.slowDisks[id].usual
		}
		if p.Present {
			p.Hung, p.ReadLatency = p.lastingStall(), p.disk.reads.slowLatency(now)
		}
		if p.Session == nil {
			p.Unheard = f.lastContact[id].IsZero() && f.metadata(id).Away == 0 && seen.standing < failed
			p.Away = f.absence(now, id)
			p.Replaced = max(f.cfg.ReplaceAfter-p.Away, f.maintenanceLeft(now, id))
		}
		presences[id] = p
	}
	return presences
}
