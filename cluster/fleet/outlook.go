package fleet

import (
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// outlook is the input for decisions, apart from the configurations.
type outlook struct {
	spans  []span // the ranges of all pools
	copies int    // replicas per copyset, if there are no spans

	chunkservers map[chunk.ChunkserverID]serverStatus

	// reports has the latest report of each copyset's primary.
	reports map[chunk.CopysetID]wire.Report

	// suspects are replicas that have contradicted their own acknowledgments, and have not been resynced since.
	suspects map[copyID]chunk.Epoch

	// behind are the in-sync and current replicas that may lack acknowledged writes. They change only with
	// the configurations, the incarnations and the suspects.
	behind map[copyID]bool

	// refused are replicas that recently did not fit outside the margin. refusedOutright are those that did not fit
	// even with the margin.
	refused, refusedOutright map[copyID]bool

	// hung are replicas that have made no progress for hungAfter.
	hung map[copyID]bool

	// laggards are out members that lag has kept out for so long that they are due to be replaced (laggard.go).
	laggards map[copyID]bool

	// paused are copysets that start no optional move, because their last move has just failed (pause.go).
	paused map[chunk.CopysetID]bool

	// precedence ranks the chunkservers, best first, for surviving a partition (see rankSurvivors).
	// It follows from the other fields and the configurations.
	precedence map[chunk.ChunkserverID]int

	// outvoted has the members that the last decision takes out for their content. It only explains that decision.
	outvoted map[chunk.CopysetID]chunk.ChunkserverID

	scratch placement // reused by each plan
}

// serverStatus is the last known status of a chunkserver. The zero value is one that is disconnected or
// silent, but has not failed yet.
//
// The types of the first six fields are ordered from good to bad, and a fault implies the lesser ones. So
// "standing >= failed" also holds for a chunkserver that is away.
type serverStatus struct {
	standing standing
	links    map[chunk.ChunkserverID]partition // to the peers that it cannot reach
	disk     stall
	speed    speed
	trust    trust
	space    space

	incarnation         chunk.Incarnation // of the connected process
	hasGaps             bool              // some replica had a gap when the process registered
	noResyncSpace       []chunk.CopysetID // copysets whose resync does not fit
	fitsWithoutHeadroom []chunk.CopysetID // those of noResyncSpace that fit without headroom
	needMargin          []chunk.CopysetID // copysets whose resync fits only if it uses the margin

	draining    bool        // an operator is removing its replicas
	removal     fsm.Removal // with draining, how far that may lower redundancy
	maintenance bool        // its machine may stop at any moment, and is expected back
	isolated    bool        // machines that have only the main network cannot reach it

	lagsForLong bool // it has lagged repeatedly, and first did so more than Config.ReplaceAfter ago

	crossing   bool    // it has just entered or left its margin; see enteringTime
	releasing  bool    // it has just been told to drop a replica that does not fit
	withheld   int     // of its maxJoining resyncs, those that must not be used for balance
	capacity   float64 // bytes; 0 if no disk of its class has reported any
	class      string
	host, zone string // failure domains (see fsm.Chunkserver); empty if unknown
	journal    string // the device on host that holds its journal; empty if that is on the drive
}

// reluctance is above 0 if a chunkserver should not be a primary, although its replicas are as good as any.
func (s *serverStatus) reluctance() int { return 2*count(s.maintenance) + count(s.isolated) }

func (s *serverStatus) equal(o *serverStatus) bool {
	return s.standing == o.standing && maps.Equal(s.links, o.links) && s.disk == o.disk && s.speed == o.speed && s.trust == o.trust && s.space == o.space &&
		s.incarnation == o.incarnation && s.hasGaps == o.hasGaps && s.journal == o.journal &&
		slices.Equal(s.noResyncSpace, o.noResyncSpace) && slices.Equal(s.fitsWithoutHeadroom, o.fitsWithoutHeadroom) &&
		slices.Equal(s.needMargin, o.needMargin) &&
		s.draining == o.draining && s.removal == o.removal && s.maintenance == o.maintenance && s.isolated == o.isolated && s.lagsForLong == o.lagsForLong &&
		s.crossing == o.crossing && s.releasing == o.releasing && s.withheld == o.withheld && s.capacity == o.capacity && s.class == o.class && s.host == o.host && s.zone == o.zone
}

// standing says for how long a chunkserver has been silent.
type standing int8

const (
	present standing = iota - 1 // connected and sending heartbeats
	absent                      // disconnected or briefly silent
	failed                      // silent for too long, or its process is dead
	overdue                     // down for blockedPatience
	away                        // down long enough to be replaced
)

// partition says for how long two present chunkservers have been unable to reach each other.
type partition uint8

const (
	linked  partition = iota
	parted            // briefly
	cutOff            // for blockedPatience
	severed           // for as long as a chunkserver must be down to be replaced
)

// stall says for how long a disk keeps writes waiting (disk.go).
type stall uint8

const (
	prompt  stall = iota
	busy          // a round of writes has recently lasted for busyAfter
	stalled       // it makes no progress
	hung          // it has made none for hungAfter, and counts as failed
)

// speed says how a disk compares with the others of its class (disk.go).
type speed uint8

const (
	normal  speed = iota
	demoted       // it is no primary
	evicted       // it also leaves the in-sync sets that can spare it
)

// trust says how recently a chunkserver has lagged (reports.go).
type trust uint8

const (
	keepsUp     trust = iota
	laggedOften       // it receives no primaries for balance
	inBackoff         // it is resynced only if writes wait for that
	justLagged        // it has lagged within blockedBackoff, and is not resynced
)

// space says how full a disk is.
type space int8

const (
	ample space = iota - 1 // it has space for optional moves
	tight
	marginal // it is in its margin, where volumes grow only by small portions
	full     // it accepts no more growth
)

// partition returns the state of the link between two chunkservers. Either of them may have reported it.
func (o *outlook) partition(a, b chunk.ChunkserverID) partition {
	x, y := o.chunkservers[a], o.chunkservers[b]
	if x.standing != present || y.standing != present {
		return linked
	}
	return max(x.links[b], y.links[a])
}

// partitioned reports whether two chunkservers are both present but cannot reach each other.
func (o *outlook) partitioned(a, b chunk.ChunkserverID) bool { return o.partition(a, b) != linked }

// partitions returns, for each chunkserver, those from which it is partitioned.
func (o *outlook) partitions() (all map[chunk.ChunkserverID][]chunk.ChunkserverID) {
	for a, seen := range o.chunkservers {
		for b := range seen.links {
			if o.partitioned(a, b) {
				set(&all, a, append(all[a], b))
				set(&all, b, append(all[b], a))
			}
		}
	}
	for id, others := range all {
		slices.Sort(others)
		all[id] = slices.Compact(others) // both sides may report the partition
	}
	return all
}
