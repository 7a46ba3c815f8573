package fleet

import (
	"math"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// silence is how long a chunkserver may say nothing, while it is
// connected, before nothing is asked of it. It gives a sign of life
// every 500 ms.
const silence = 1500 * time.Millisecond

// Session is what a connected chunkserver has said and was told. Only a Fleet changes it.
type Session struct {
	Chunkserver fsm.Chunkserver // zero until registered
	Said        wire.Register   // when it registered
	Sign        wire.Heartbeat  // the last one

	misses  map[chunk.ChunkserverID]time.Time // others that it can't reach, and since when
	since   time.Time                         // when it registered
	heard   time.Time                         // when its last message arrived
	rival   chunk.Incarnation                 // the last process rejected as its duplicate
	told    map[chunk.CopysetID]chunk.Epoch   // configurations that it has confirmed
	moves   int                               // of others, likewise (see Fleet)
	telling int                               // the moves of which it is being told; 0: it isn't told anything
	closed  bool
}

// NewSession returns the session of a chunkserver that has yet to register.
func NewSession() *Session { return &Session{told: make(map[chunk.CopysetID]chunk.Epoch)} }

// Register notes that a chunkserver is connected, unless the session has ended by now.
func (f *Fleet) Register(now time.Time, s *Session, cs fsm.Chunkserver, said wire.Register) bool {
	if f.heard[cs.ID].IsZero() { // or it would have been away since before it came
		f.heard[cs.ID] = now
	}
	if s.closed {
		return false
	}
	s.Chunkserver, s.Said, s.since, s.heard = cs, said, now, now
	f.heard[cs.ID] = now
	delete(f.strangers, said.Address)
	f.activate(s)
	return true
}

// activate makes s the current session of its chunkserver.
func (f *Fleet) activate(s *Session) {
	f.sessions[s.Chunkserver.ID] = s
	delete(f.gone, s.Chunkserver.ID)
	f.agree()
}

// Sessions returns those of connected chunkservers, which nobody else may change.
func (f *Fleet) Sessions() map[chunk.ChunkserverID]*Session { return f.sessions }

// Format returns the version of a store's directory that all chunkservers know; 0 if one of them
// is not connected, or has not said any. One that is replaced, as it stays away, does not count: its
// successor may need that version to take over a copy with a lost block.
func (f *Fleet) Format() int { return f.format }

// agree works out the format when somebody has come or gone, or time has passed.
func (f *Fleet) agree() {
	f.format = 0
	for id := range f.addresses {
		since := f.chunkservers[id].Away
		replaced := since != 0 && time.Duration(f.kept-since)*time.Microsecond > f.cfg.ReplaceAfter
		if f.sessions[id] == nil && !replaced {
			return
		}
	}
	least := math.MaxInt
	for _, s := range f.sessions { // the state may not have told of all of them yet
		least = min(least, s.Said.Format)
	}
	if len(f.sessions) > 0 {
		f.format = least
	}
}

// Hear notes that a chunkserver has said something.
func (f *Fleet) Hear(now time.Time, s *Session) {
	if s.Chunkserver.ID != 0 {
		f.heard[s.Chunkserver.ID], s.heard = now, now
	}
}

// Heartbeat takes in a sign of life, and reports whether it has something new to decide on.
func (f *Fleet) Heartbeat(s *Session, sign wire.Heartbeat) (news bool) {
	news = sign.Full != s.Sign.Full || !slices.Equal(sign.Silent, s.Sign.Silent) || !slices.Equal(sign.Crowded, s.Sign.Crowded) || !slices.Equal(sign.Cramped, s.Sign.Cramped) ||
		!slices.EqualFunc(sign.Reports, s.Sign.Reports, wire.Report.Equal)
	before := s.Sign
	s.Sign = sign
	if !slices.Equal(sign.Silent, before.Silent) {
		s.miss(f.heard[s.Chunkserver.ID])
	}
	if f.outlived(s) {
		f.activate(s)
		news = true
	}
	f.refuse(s, before)
	return news
}

// outlived reports whether s is alive while the session that superseded it has ended or fallen
// silent. That one was a delayed registration, or ran on a copy of the directory.
func (f *Fleet) outlived(s *Session) bool {
	if s.Chunkserver.ID == 0 || s.closed {
		return false
	}
	current := f.sessions[s.Chunkserver.ID]
	return current == nil || current != s && f.Silent(s.heard, current.heard) > silence
}

// miss notes whom a chunkserver can't reach now.
func (s *Session) miss(now time.Time) {
	misses := make(map[chunk.ChunkserverID]time.Time)
	for _, id := range s.Sign.Silent {
		if misses[id] = s.misses[id]; misses[id].IsZero() {
			misses[id] = now
		}
	}
	s.misses = misses
}

// severed returns those that a chunkserver has not reached for so long that it would be
// taken for lost if it was away, though they are there. As with silence, only the time counts
// in which this process has run.
func (f *Fleet) severed(now time.Time, s *Session) (severed []chunk.ChunkserverID) {
	for id, since := range s.misses {
		if o := f.sessions[id]; o != nil && f.Silent(now, since) > f.cfg.ReplaceAfter && f.Silent(now, o.since) > f.cfg.ReplaceAfter {
			severed = append(severed, id)
		}
	}
	slices.Sort(severed)
	return severed
}

// Close notes that a session has ended.
func (f *Fleet) Close(s *Session) {
	s.closed = true
	if f.sessions[s.Chunkserver.ID] == s {
		delete(f.sessions, s.Chunkserver.ID)
		f.agree()
	}
}

// Lost returns the addresses of those whose sessions have ended, and whose processes may
// be gone.
func (f *Fleet) Lost() map[chunk.ChunkserverID]string {
	lost := make(map[chunk.ChunkserverID]string)
	for id, address := range f.addresses {
		if f.sessions[id] == nil && !f.gone[id] && !f.heard[id].IsZero() {
			lost[id] = address
		}
	}
	return lost
}

// Lose notes that the process of a chunkserver is gone, unless there is another one by
// now.
func (f *Fleet) Lose(id chunk.ChunkserverID) bool {
	if f.sessions[id] != nil {
		return false
	}
	f.gone[id] = true
	return true
}

// Failed reports whether a chunkserver's process is gone, or was silent for too long.
func (f *Fleet) Failed(now time.Time, id chunk.ChunkserverID) bool {
	return f.gone[id] || f.Silent(now, f.heard[id]) > f.cfg.Patience
}

// look tells how every known chunkserver is.
func (f *Fleet) look(now time.Time) map[chunk.ChunkserverID]sighting {
	chunkservers := make(map[chunk.ChunkserverID]sighting, len(f.addresses))
	for id := range f.addresses {
		session, cs := f.sessions[id], f.chunkservers[id]
		seen := sighting{resting: now.Before(f.rests[id].ends), slow: f.rests[id].slow(now), draining: cs.Draining, host: cs.Host, zone: cs.Zone}
		switch {
		case f.Failed(now, id):
			seen.standing = failed
			seen.away = f.absence(now, id) > f.cfg.ReplaceAfter
		case session != nil && now.Sub(f.heard[id]) <= silence:
			seen.standing, seen.incarnation, seen.full = present, session.Chunkserver.Incarnation, session.Sign.Full
			seen.misses, seen.severed, seen.crowded, seen.cramped = session.Sign.Silent, f.severed(now, session), session.Sign.Crowded, session.Sign.Cramped
			seen.roomy = session.Sign.Free > (session.Sign.Used+session.Sign.Free)/8
		}
		chunkservers[id] = seen
	}
	return chunkservers
}

// absence tells for how long a chunkserver that isn't connected has been away, also under
// earlier leaders.
func (f *Fleet) absence(now time.Time, id chunk.ChunkserverID) time.Duration {
	silent := f.Silent(now, f.heard[id])
	if since := f.chunkservers[id].Away; since != 0 {
		return max(silent, time.Duration(f.Clock(now)-since)*time.Microsecond)
	}
	return silent
}

// Presence is how a chunkserver is.
type Presence struct {
	*Session // nil if it isn't connected

	Present, Full, Draining bool // as decisions see it
	Silent                  time.Duration
	Unheard                 bool          // the leader is new, and has yet to hear of it
	Away                    time.Duration // how long it has been away, if it isn't connected
	Replaced                time.Duration // until others get its copies then, if it stays away
	Slow                    bool          // it has failed to keep up with others, again and again
	Forgetful               bool          // it lacked what it had acknowledged, since the leader leads

	Unreachable []chunk.ChunkserverID // others that are there: one of the two can't reach the other one
}

// Presences tells how every known chunkserver is.
func (f *Fleet) Presences(now time.Time) map[chunk.ChunkserverID]Presence {
	presences := make(map[chunk.ChunkserverID]Presence)
	o := outlook{chunkservers: f.look(now)}
	apart := o.parted()
	for id, seen := range o.chunkservers {
		p := Presence{
			Session: f.sessions[id], Present: seen.standing == present, Full: seen.full, Draining: seen.draining,
			Silent: now.Sub(f.heard[id]), Slow: seen.slow, Forgetful: f.forgetful[id], Unreachable: apart[id],
		}
		if p.Session == nil {
			p.Unheard = f.heard[id].IsZero() && f.chunkservers[id].Away == 0 && seen.standing != failed
			p.Away = f.absence(now, id)
			p.Replaced = max(0, f.cfg.ReplaceAfter-p.Away)
		}
		presences[id] = p
	}
	return presences
}
