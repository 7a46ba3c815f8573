// Package fleet makes the metadata leader's decisions about chunkservers and copysets: admission,
// replica placement, which members are in sync, and which is the primary. It has no goroutines,
// locks, clock, connections or randomness. The leader passes in messages and the time, and executes
// the results. The simulator in this package's tests therefore drives the production code, together
// with the real metadata state and replication protocol.
//
// # Overview
//
// A new leader starts with an empty [Fleet]. It reads earlier decisions from the metadata
// ([Fleet.Learn]) and receives status from chunkservers ([Fleet.Register], [Fleet.Heartbeat]). From
// these, [Fleet.Decide] plans the next configurations and checks them with the guard. The leader
// commits them if the metadata has not changed meanwhile, and then sends them to the chunkservers
// ([Fleet.Tell]).
//
// A decision takes these steps:
//
//  1. The heartbeats form an outlook, in which each member of a copyset is judged once (outlook.go, member.go).
//  2. The planner chooses the primary and the in-sync members (failover.go), and starts the resyncs of
//     the others (repair.go). A copyset without a fault may move a replica instead (plan.go).
//  3. The guard compares each step with the replicas' reports, and drops one that would endanger data (guard.go).
//  4. Package fsm checks that the configuration may follow the last one.
//
// # Invariants
//
//   - Every change to an existing configuration passes the guard (guard.go), which drops a step that
//     would give up a needed replica or rely on an outdated one. A mistake elsewhere in the planner
//     can leave a copyset degraded or blocked, but loses no acknowledged write.
//   - Failures need not be detected correctly, completely or in time. The guard does rely on the
//     replicas' reports of their data: completed resyncs, lost writes and unreadable blocks.
//   - An in-sync member is taken out of the configuration before any write is acknowledged without
//     it. A member becomes in sync only after the primary reports that its resync is complete.
//   - The next step depends only on the configurations and current reports, so a leader needs no
//     memory of its predecessor's plans.
//   - Silence is counted only while this process runs, and never from before it started.
//
// # Admission
//
// Every chunkserver is admitted unless its directory belongs to another cluster, it returns too
// late after a metadata restore, it is newer than the metadata, or it is a copy of another
// chunkserver (admit.go). The data of a rejected chunkserver stays untouched until an operator decides
// what to do with it.
//
// # Chunkserver failure
//
// A chunkserver has failed if its port refuses connections, or if it has been silent for two
// seconds of the current term (watch.go). Chunkservers also report unreachable peers, because one
// that is partitioned from the others may still reach the leader. All this forms an outlook
// (outlook.go).
//
// When an out member returns, the primary resyncs it and reports when it is in sync. Of three
// replicas, writes need two. If one of the last two is down, hung or partitioned for 15 seconds, the
// other resyncs a second member, and writes are blocked until that completes. The one that was taken out
// stays current meanwhile, and the copyset can continue from it. Of two replicas, either
// continues alone (replicas.go). Any other out member becomes the primary only if an operator accepts
// the loss of the writes that it missed (loss.go).
//
// A member that lagged is retried with exponential backoff (reports.go), and so is a disk that is
// much slower than the others (disk.go). One whose resync does not fit is retried when it reports
// enough space. If only one replica is left, even a full disk may receive the second.
// A member that keeps lagging is eventually replaced, like one that stays down (laggard.go).
//
// A member may be missing writes that it acknowledged, because its disk lost them or its directory
// is an old copy. The copyset serves nothing while such a suspect is in sync. It is taken out as
// soon as a consistent in-sync member is present, even if that is the only one. The suspect's data
// is retained until two replicas are in sync again, unless no other member can be the second.
//
// The members cannot notice that if all of them are old copies, or if there is only one. So the leader
// also compares each new process with the positions that its chunkserver has reported (position.go).
// A replica that is behind is a suspect. If no current member is present, the copyset waits unchanged
// until one returns or an operator accepts the loss. The same holds for a replica whose store knows that it has lost
// journal records (gap.go).
//
// An in-sync member whose content differs from that of two others is taken out and resynced (outvoted.go).
//
// # Placement
//
// A pool's replicas are on the chunkservers of its class (pool.go). When nothing is failing,
// replicas move away from chunkservers that are down for long, draining, full or of another class,
// and toward those that are emptier for their size (load.go). Primaries are balanced within each
// range (plan.go). A move adds a member, resyncs it, and only then removes one, so it never reduces
// the number of in-sync replicas. Failures in one class do not delay moves in another. A copyset whose
// target has lagged pauses before its next optional move (pause.go).
//
// The members of a copyset are spread over as many zones, machines and journal devices as possible (spread.go). An
// optional move must improve that spread, or preserve it and improve the balance. A move to the pool's
// class must preserve it too, unless an operator has accepted fewer machines. A lack of space may cost
// a copyset its third machine, but not its second. A member on a dead machine stays listed until its
// replacement is on a machine of its own (replace.go).
//
// No step removes a replica that may have the last copy of some blocks, unless an operator waives it
// (lastcopy.go).
//
// The operator's jobs on nodes add a few exceptions (jobs.go).
//
// # Growth and scatter
//
// A pool gets a larger range when its newest one has fewer than [Config.ReplicasPerDisk] replicas
// per disk, which is 30 in production (place.go). Within a range, members are combined at random. A
// disk thus shares its copysets with dozens of peers, which all contribute to its rebuild.
//
// Every distinct set of members is also a way for simultaneous failures to lose data, so the sizes
// of the ranges bound the scatter. The newest gives an average disk fewer than 60 replicas, and all
// of a pool's ranges together fewer than 120. Of the 2.3 million ways in which 3 of 240 disks can
// fail, at most 8,128 then lose data. Larger ranges would raise that share in proportion, and would
// gain little: with 30 replicas per disk, one more or less changes a disk's fill by 3%.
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

// Config holds the settings that are fixed for a leader's term.
type Config struct {
	Copies   int // replica count of the default pool, until an operator changes any pool
	Copysets int // size of the first range, and the minimum for others

	// ReplicasPerDisk is the number of replicas per disk below which a pool gets a larger range. If
	// it is 0, pools do not grow.
	ReplicasPerDisk int

	// Patience is how long a chunkserver may be silent before its copysets continue without it,
	// provided that enough replicas remain.
	Patience time.Duration

	// ReplaceAfter is how long a chunkserver may be down before its replicas are rebuilt elsewhere.
	// It also limits how long lag may keep a member out.
	ReplaceAfter time.Duration

	// Gather is how long to wait after the latest registration before placing a new pool on fewer
	// machines than there are replicas.
	Gather time.Duration

	// KeepSlowDisks disables the demotion and eviction of disks that are slower than their class.
	KeepSlowDisks bool

	// Unrecorded is how long the previous leader is known to have led after its last tick.
	Unrecorded time.Duration
}

// Fleet is a leader's view of the chunkservers and copysets.
type Fleet struct {
	awake.Process
	cfg Config

	// Cached from the metadata. These values are replaced, never modified.
	copysets     []chunk.Copyset // indexed by ID
	pools        []fsm.Pool
	spans        []span
	version      uint64 // of the three above; see fsm.State.PlacementVersion
	changes      int    // how often copysets has changed
	known        []fsm.Chunkserver
	chunkservers map[chunk.ChunkserverID]*fsm.Chunkserver // elements of known
	addresses    map[chunk.ChunkserverID]string
	moves        int    // version of addresses
	kept         uint64 // the metadata clock
	revivals     revivals
	clock        clock
	activity     activity

	sessions    map[chunk.ChunkserverID]*Session  // of connected chunkservers
	lastContact map[chunk.ChunkserverID]time.Time // time of each chunkserver's last message
	gone        map[chunk.ChunkserverID]bool      // chunkservers whose process is known to be dead

	strangers map[string]call // rejected chunkservers, by address

	positions  positions
	lostWrites map[chunk.ChunkserverID]chunk.Incarnation // the latest process of each that lacked recorded writes
	truncated  map[chunk.ChunkserverID]chunk.Incarnation // the latest process of each that is told so (gap.go)
	lastCopies lastCopies

	vetoes map[chunk.CopysetID]Veto

	refusals map[copyID]refusal            // replicas that did not fit (reports.go)
	pauses   map[chunk.CopysetID]time.Time // when each copyset may start optional moves again (pause.go)
	churn    churn

	// The input for balancing (load.go).
	space    map[chunk.ChunkserverID]diskSpace
	measured map[chunk.CopysetRange]uint64
	weights  map[chunk.CopysetID]float64 // in use, by the first ID of each span
	totals   classSpaces                 // buffer of classes

	last    outlook // input of the last decision
	idle    bool    // it changed nothing, and the configurations are the same since
	waiting int     // blocked copysets, as of that decision

	// Derived from the primaries' reports.
	backoffs    map[chunk.ChunkserverID]backoff  // backoff of chunkservers that lagged
	suspects    map[copyID]chunk.Epoch           // last epoch in which each suspect is known to lack writes
	everSuspect map[chunk.ChunkserverID]bool     // chunkservers that have lost acknowledged writes in this term
	slowDisks   map[chunk.ChunkserverID]slowDisk // see disk.go
	stalls      map[copyID]time.Time             // since when each lagging replica has been reported
	stallsSeen  time.Time                        // when stalls was last updated
	lags        map[copyID]lag                   // see laggard.go
	lagsSeen    time.Time                        // when lags was last updated
}

// New returns an empty Fleet for a new leader.
func New(cfg Config) *Fleet {
	return &Fleet{
		cfg:         cfg,
		sessions:    make(map[chunk.ChunkserverID]*Session),
		lastContact: make(map[chunk.ChunkserverID]time.Time),
		gone:        make(map[chunk.ChunkserverID]bool),
		strangers:   make(map[string]call),
		backoffs:    make(map[chunk.ChunkserverID]backoff),
		refusals:    make(map[copyID]refusal),
		space:       make(map[chunk.ChunkserverID]diskSpace),
		weights:     make(map[chunk.CopysetID]float64),
		suspects:    make(map[copyID]chunk.Epoch),
		slowDisks:   make(map[chunk.ChunkserverID]slowDisk),
		everSuspect: make(map[chunk.ChunkserverID]bool),
		last:        outlook{copies: cfg.Copies, chunkservers: make(map[chunk.ChunkserverID]serverStatus)},
	}
}

// set adds an entry to a map that may be nil. Most of the maps that a pass builds stay empty.
func set[K comparable, V any](m *map[K]V, key K, value V) {
	if *m == nil {
		*m = make(map[K]V)
	}
	(*m)[key] = value
}

// Learn reads the copysets and chunkservers from the metadata, and reports whether gateways need a
// new map.
func (f *Fleet) Learn(now time.Time, state *fsm.State) (changed bool) {
	known := state.Chunkservers()
	f.learnClock(now, state)
	changed = f.learnPools(now, state)
	if !slices.Equal(f.known, known) {
		f.known = known
		f.churn.departures = nil // a replica may have to leave the same drive again after another has come or gone
		changed = f.index() || changed
	}
	f.lastCopies.waivers = state.Waivers()
	f.revivals = revivalsOf(state)
	f.idle = f.idle && !changed
	return changed
}

// index rebuilds the maps by chunkserver ID, and reports whether any address changed.
func (f *Fleet) index() (moved bool) {
	f.chunkservers = make(map[chunk.ChunkserverID]*fsm.Chunkserver, len(f.known))
	addresses := make(map[chunk.ChunkserverID]string, len(f.known))
	for i, cs := range f.known {
		addresses[cs.ID], f.chunkservers[cs.ID] = cs.Address, &f.known[i]
	}
	if maps.Equal(f.addresses, addresses) {
		return false
	}
	f.addresses = addresses
	f.moves++
	return true
}

// unknownServer stands for a chunkserver that Learn has not seen.
var unknownServer fsm.Chunkserver

// metadata returns the record of a chunkserver. The caller must not modify it.
func (f *Fleet) metadata(id chunk.ChunkserverID) *fsm.Chunkserver {
	if cs := f.chunkservers[id]; cs != nil {
		return cs
	}
	return &unknownServer
}

// Copysets returns the configurations of all copysets, indexed by ID. Those of no pool have no
// members. The caller must not modify them.
func (f *Fleet) Copysets() []chunk.Copyset { return f.copysets }

// Addresses returns the chunkservers' addresses. The caller must not modify the map.
func (f *Fleet) Addresses() map[chunk.ChunkserverID]string { return f.addresses }

// Locate returns the commands that update the host and zone of connected chunkservers in the
// metadata.
func (f *Fleet) Locate() (moved []fsm.LocateChunkserver) {
	for id, s := range f.sessions {
		if cs := f.metadata(id); cs.Host != s.Said.Host || cs.Zone != s.Said.Zone {
			moved = append(moved, fsm.LocateChunkserver{Chunkserver: id, Host: s.Said.Host, Zone: s.Said.Zone})
		}
	}
	slices.SortFunc(moved, func(a, b fsm.LocateChunkserver) int { return cmp.Compare(a.Chunkserver, b.Chunkserver) })
	return moved
}

// Decide returns the next configurations of the copysets that have members, and the number of
// copysets that are blocked for lack of replicas.
func (f *Fleet) Decide(now time.Time) (next []chunk.Copyset, waiting int) {
	if changed := f.observe(now); changed || !f.idle {
		next = f.nextSteps()
	}
	next = f.takeOutOutvoted(next)
	if len(next) == 0 {
		return nil, f.waiting
	}
	next = f.permitted(now, next)
	f.carrySuspects(next)
	f.recordReleases(now, next)
	f.recordFailedMoves(now, next)
	f.recordNewcomers(next)
	return next, f.waiting
}

// nextSteps plans with the latest outlook.
func (f *Fleet) nextSteps() (next []chunk.Copyset) {
	configs := f.copysets
	if slices.ContainsFunc(configs, orphaned) {
		configs = slices.DeleteFunc(slices.Clone(configs), orphaned)
	}
	f.last.precedence = f.last.rankSurvivors(f.copysets)
	f.findLostWrites()
	f.last.behind = f.allBehind()
	next, f.waiting = f.last.plan(configs)
	f.idle = len(next) == 0
	return f.keepLastCopies(next)
}

// Orphans returns the copysets that have no members because their replicas have not been located
// since a metadata restore.
func (f *Fleet) Orphans() (orphans []chunk.Copyset) {
	for _, config := range f.copysets {
		if orphaned(config) && f.inUse(config.ID) {
			orphans = append(orphans, config)
		}
	}
	return orphans
}

func orphaned(c chunk.Copyset) bool { return len(c.Members) == 0 }

// Lacking returns the number of degraded copysets: those with members, but fewer in-sync replicas
// than configured.
func (f *Fleet) Lacking() (n int) {
	o := outlook{spans: f.spans}
	for _, config := range f.copysets {
		if !orphaned(config) && countInSync(config) < o.wanted(config) {
			n++
		}
	}
	return n
}

// maxConfigured bounds the configurations in one Configure request.
const maxConfigured = 1024

// Tell returns the Configure request for each connected chunkserver that needs one. It has the
// peers' addresses and the configurations that the chunkserver has not confirmed, including those
// of copysets that it has left, so that it drops obsolete replicas. A session has one request in
// flight at a time, and the caller must call Told for each.
func (f *Fleet) Tell() (requests map[*Session]wire.Configure) {
	for _, s := range f.sessions {
		if s.sending != 0 {
			continue
		}
		what := wire.Configure{Peers: f.addresses, Copysets: f.unconfirmed(s)}
		if len(what.Copysets) > 0 || s.moves != f.moves {
			s.sending = f.moves
			set(&requests, s, what)
		}
	}
	return requests
}

// unconfirmed returns the next configurations to send to a chunkserver.
func (f *Fleet) unconfirmed(s *Session) (configs []chunk.Copyset) {
	if s.told == f.changes {
		return nil
	}
	deferred := false
	for i := range f.copysets {
		config := &f.copysets[i]
		if !s.stores[config.ID] && config.Member(s.Chunkserver.ID) != nil {
			s.stores[config.ID] = true
		}
		if !s.stores[config.ID] || s.confirmed[config.ID] >= config.Epoch || orphaned(*config) && f.inUse(config.ID) {
			continue
		}
		if !orphaned(*config) && config.Member(s.Chunkserver.ID) == nil && !f.inForce(config) {
			deferred = true
			continue
		}
		configs = append(configs, *config)
		if len(configs) == maxConfigured {
			break
		}
	}
	if len(configs) == 0 && !deferred {
		s.told = f.changes
	}
	return configs
}

// inForce reports whether the primary has confirmed a configuration, and so has recorded that it is
// in sync. Until then former members keep their replicas, or a metadata restore might find none that
// is known to be complete.
func (f *Fleet) inForce(config *chunk.Copyset) bool {
	s := f.sessions[config.Primary]
	return s != nil && s.confirmed[config.ID] >= config.Epoch
}

// recordedIDs returns the set of copysets that a chunkserver listed when it registered.
func recordedIDs(said wire.Register) map[chunk.CopysetID]bool {
	ids := make(map[chunk.CopysetID]bool)
	for _, c := range said.Recorded() {
		ids[c.ID] = true
	}
	return ids
}

// Told records whether a chunkserver confirmed a request returned by Tell.
func (f *Fleet) Told(s *Session, what wire.Configure, confirmed bool) {
	moves := s.sending
	s.sending = 0
	if !confirmed {
		return
	}
	s.moves = moves
	for _, config := range what.Copysets {
		s.confirmed[config.ID] = config.Epoch
	}
}
