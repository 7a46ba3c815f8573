// Package fleet decides on chunkservers and the configurations of copysets: who is taken in, who
// has copies, who is in sync, and who is the primary. It has no goroutine, lock, clock, connection or
// randomness. The metadata leader tells it what it hears, and the time, and carries out
// what it answers. So the code that runs in production is the code that the simulator in
// this package's tests drives, with the real metadata state and the real protocol.
//
// # The story
//
// A leader begins with an empty [Fleet], which learns from the state what earlier
// leaders have decided ([Fleet.Learn]), and from chunkservers how they are
// ([Fleet.Register], [Fleet.Heartbeat]). From both follows what the next configurations
// are ([Fleet.Decide]). They are committed if the state is still what they were made on;
// chunkservers are told then ([Fleet.Tell]).
//
// # Invariants
//
//   - Nothing that is heard needs to be right, complete or new for data to be safe: a
//     wrong decision costs time, or a copy that is made again.
//   - A member in sync is out of the configuration before anything is acknowledged
//     without it, and in sync only after the primary has said that it has everything.
//   - What is to be done next follows from the configurations and from what is heard. So
//     no leader has to remember what an earlier one was about.
//   - Silence counts only while this process runs, and from its beginning at the earliest.
//
// # Who is taken in
//
// Any chunkserver is, but one whose directory is of another cluster, and one that comes too late
// after a restore (admit.go). Both keep asking, and nothing that they have is touched until a person
// has decided what becomes of it.
//
// # Failure of a chunkserver
//
// One that has said nothing for two seconds, counted from the beginning of the
// term at the earliest, or whose port refuses connections, has failed (watch.go).
// Chunkservers also tell whom they can't reach: one that is cut off from the others may
// still reach the leader. What follows from all that is a pure function (decide.go).
//
// A member that is out and seen again is brought up to date by the primary, and
// in sync when that says so. A copyset waits for the last two in sync, as writing
// takes two copies. If one of them stays away, or they can't reach each other for as long,
// one brings somebody else up to date in the other's place; writes wait until that is done. One that could not keep up is left
// alone first, for longer each time (reports.go); one that has no room for what it lacks,
// until it says that it has. Where writes wait for another copy, a full disk may get it.
//
// A member may lack what it has acknowledged: its disk has lied, or its directory is an
// old copy. Nothing is served with it. It is out as soon as another one in sync is there
// that nobody contradicts, also if that is alone then; but its copy is kept until there
// are two again, unless nobody else can be the second.
//
// # Placement
//
// Where nothing fails, copies are moved (plan.go): away from chunkservers that
// stay away, are to leave, or are full; to those that have joined; and the role of
// the primary likewise. A move is a member more, which is brought up to date, and
// then one less: there are never fewer copies in sync meanwhile.
//
// The members of a copyset are on different machines, and in different zones, as far as
// there are any (spread.go). A move leaves them less in common, or as much and makes
// shares more equal; where neither can be, nothing is moved.
package fleet

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/awake"
	"github.com/localsnap/localsnap/fsm"
)

// Config is what does not change while a leader leads.
type Config struct {
	Copies   int // chunkservers that hold each copyset
	Copysets int // of a new pool, for good

	// Patience is how long a chunkserver may say nothing before its copysets go on
	// without it, if two copies are left.
	Patience time.Duration

	// ReplaceAfter is how long a chunkserver may stay away before others get its copies.
	ReplaceAfter time.Duration

	// Gather is how long after the latest chunkserver others may register on further
	// machines, before a new pool is placed on less than there are copies.
	Gather time.Duration
}

// Fleet is what a leader knows of the chunkservers and their copysets.
type Fleet struct {
	awake.Process
	cfg Config

	// What the state says, as last seen. Replaced, never changed.
	copysets     []chunk.Copyset // of the default pool
	known        []fsm.Chunkserver
	chunkservers map[chunk.ChunkserverID]fsm.Chunkserver
	addresses    map[chunk.ChunkserverID]string
	moves        int    // counts how often addresses were replaced
	kept         uint64 // what the state's clock showed
	clock        clock

	sessions map[chunk.ChunkserverID]*Session  // of connected chunkservers
	heard    map[chunk.ChunkserverID]time.Time // when chunkservers last said something
	gone     map[chunk.ChunkserverID]bool      // those whose process is known to be gone
	format   int                               // see Format

	strangers map[string]call // who was not taken in, by address

	refusals map[copyID]refusal // of copies for which there was no room (reports.go)

	last    outlook // that the last decision was made on
	idle    bool    // nothing was to be done then, and the configurations are still the same
	waiting int     // copysets, as of then

	// What primaries have told, likewise.
	rests     map[chunk.ChunkserverID]rest // of those that could not keep up
	suspects  map[copyID]chunk.Epoch       // in which they were found out
	forgetful map[chunk.ChunkserverID]bool // those that ever had one
}

// New returns what a new leader knows: nothing.
func New(cfg Config) *Fleet {
	return &Fleet{
		cfg:       cfg,
		sessions:  make(map[chunk.ChunkserverID]*Session),
		heard:     make(map[chunk.ChunkserverID]time.Time),
		gone:      make(map[chunk.ChunkserverID]bool),
		strangers: make(map[string]call),
		rests:     make(map[chunk.ChunkserverID]rest),
		refusals:  make(map[copyID]refusal),
		suspects:  make(map[copyID]chunk.Epoch),
		forgetful: make(map[chunk.ChunkserverID]bool),
	}
}

// Learn reads what copysets and chunkservers there are, and reports whether gateways
// have to know of a change.
func (f *Fleet) Learn(now time.Time, state *fsm.State) (changed bool) {
	copysets, known := state.Copysets(fsm.DefaultPool), state.Chunkservers()
	if f.kept = state.Clock(); f.Clock(now) < f.kept {
		f.clock = clock{shown: f.kept, ran: f.Ran(now)}
	}
	changed = !slices.EqualFunc(f.copysets, copysets, func(a, b chunk.Copyset) bool { return a.Epoch == b.Epoch })
	f.copysets = copysets
	if !slices.Equal(f.known, known) {
		f.known = known
		changed = f.index() || changed
	}
	f.agree()
	f.idle = f.idle && !changed
	return changed
}

// index has chunkservers be found by their ids, and reports whether addresses have changed.
func (f *Fleet) index() (moved bool) {
	f.chunkservers = make(map[chunk.ChunkserverID]fsm.Chunkserver, len(f.known))
	addresses := make(map[chunk.ChunkserverID]string, len(f.known))
	for _, cs := range f.known {
		addresses[cs.ID], f.chunkservers[cs.ID] = cs.Address, cs
	}
	if maps.Equal(f.addresses, addresses) {
		return false
	}
	f.addresses = addresses
	f.moves++
	return true
}

// Copysets returns the configurations of the default pool, which nobody may change.
func (f *Fleet) Copysets() []chunk.Copyset { return f.copysets }

// Addresses returns where chunkservers are reached, which nobody may change.
func (f *Fleet) Addresses() map[chunk.ChunkserverID]string { return f.addresses }

// Locate has the state know on which machines the connected chunkservers are. It keeps
// that once all metadata servers know of it, and refuses it before.
func (f *Fleet) Locate() (moved []fsm.LocateChunkserver) {
	for id, s := range f.sessions {
		if cs := f.chunkservers[id]; cs.Host != s.Said.Host || cs.Zone != s.Said.Zone {
			moved = append(moved, fsm.LocateChunkserver{Chunkserver: id, Host: s.Said.Host, Zone: s.Said.Zone})
		}
	}
	slices.SortFunc(moved, func(a, b fsm.LocateChunkserver) int { return cmp.Compare(a.Chunkserver, b.Chunkserver) })
	return moved
}

// Decide works out the next configurations of the copysets that have members, and how
// many others have too few copies and can only wait.
func (f *Fleet) Decide(now time.Time) (next []chunk.Copyset, waiting int) {
	o := f.outlook(now)
	if f.idle && f.last.equal(&o) {
		return nil, f.waiting
	}
	configs := f.copysets
	if slices.ContainsFunc(configs, orphaned) {
		configs = slices.DeleteFunc(slices.Clone(configs), orphaned)
	}
	f.last = o
	next, f.waiting = f.last.plan(configs)
	f.idle = len(next) == 0
	return next, f.waiting
}

// Orphans returns the copysets that have no members, as nobody knows yet who has their
// copies.
func (f *Fleet) Orphans() (orphans []chunk.Copyset) {
	for _, config := range f.copysets {
		if orphaned(config) {
			orphans = append(orphans, config)
		}
	}
	return orphans
}

func orphaned(c chunk.Copyset) bool { return len(c.Members) == 0 }

// Lacking is the number of copysets that have members, and less than all their copies in
// sync.
func (f *Fleet) Lacking() (n int) {
	for _, config := range f.copysets {
		if !orphaned(config) && whole(config) < f.cfg.Copies {
			n++
		}
	}
	return n
}

// Tell returns what connected chunkservers are to be told: the configurations that they
// have not confirmed, all of them, as they drop what they have of copysets that they are
// no member of; and where others are, when some have joined, moved or left. Each
// session is told one thing after the other, and has Told called for each.
func (f *Fleet) Tell() map[*Session]wire.Configure {
	tell := make(map[*Session]wire.Configure)
	for _, s := range f.sessions {
		if s.telling != 0 {
			continue
		}
		what := wire.Configure{Peers: f.addresses}
		for _, config := range f.copysets {
			if s.told[config.ID] < config.Epoch && !orphaned(config) {
				what.Copysets = append(what.Copysets, config)
			}
		}
		if len(what.Copysets) > 0 || s.moves != f.moves {
			s.telling = f.moves
			tell[s] = what
		}
	}
	return tell
}

// Told notes that a chunkserver has confirmed what it was told, or has not.
func (f *Fleet) Told(s *Session, what wire.Configure, confirmed bool) {
	moves := s.telling
	if s.telling = 0; !confirmed {
		return
	}
	s.moves = moves
	for _, config := range what.Copysets {
		s.told[config.ID] = config.Epoch
	}
}
