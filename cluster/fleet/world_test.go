package fleet_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/fsm"
)

// A world is a cluster in virtual time: all that happens in it is done by one goroutine,
// in an order that follows from its seed.
type world struct {
	schedule
	*buffers
	rng   *rand.Rand       // of the present trouble, or for all between
	story *strings.Builder // nil unless the run is logged
	count uint64

	now     time.Duration
	slept   time.Duration // the sum of all lulls
	skipped time.Duration // how much of them was since all chores were done
	chored  time.Duration // until when, by their time, they are to be done before the next lull
	thawed  time.Duration // when the last pause ends
	stirred time.Duration // when something last happened that may lead on to something else

	cluster         string // as it is called
	machines, zones int

	replaceAfter time.Duration
	copysets     int
	reached      int           // no chunkserver has used a copyset with this ID or a higher one
	replicas     int           // of the default pool
	sparse       bool          // the pool may have fewer than three replicas
	shape        [2]int        // machines, and disks on each; zero for a random cluster
	keepSlow     bool          // see fleet.Config.KeepSlowDisks
	busy         int           // copysets that clients use
	lazy         time.Duration // the most that clients rest while nothing happens
	plagues      []int         // kinds of trouble that come again and again, so that they meet each other
	pooled       bool          // there are two classes and several pools
	tight        bool          // disks can't hold all that clients may write
	forgetful    bool          // disks may lose what they have acknowledged
	unequal      bool          // only those of the first machine are that small
	margin       int           // blocks at the end of each disk that are its margin
	partTime     time.Duration // the rebuild limit: a drive pulls one part in this time
	frugal       bool          // clients write nothing that takes room
	still        bool          // only operators have something to do
	plain        bool          // volumes only have what clients write, until all is to be deleted

	journalDevices int  // on each machine
	scrubsHang     bool // no scrub after a lost journal ends

	unrecording []*chunkserver // they report no ancestry.Resumption, like those of 0.14.0

	state   *fsm.Trial
	log     []fsm.Command
	news    int             // commands that leaders have to know of
	present []chunk.Copyset // nil if they have to be read again

	pools   []fsm.Pool      // nil if they have to be read again
	unknown []storedReplica // of copysets that restored metadata does not know

	// What clients know.
	known     []chunk.Copyset
	addresses map[chunk.ChunkserverID]string

	leader       *leader        // nil while there is none
	chunkservers []*chunkserver // machines' processes; those whose disk was replaced go on with a new number
	runs         chunk.Incarnation
	cuts         map[way]int // ways that carry nothing; by how many troubles
	isolated     string      // the machine that has lost its main network, or ""

	site    *site   // nil unless the chunkservers belong to nodes
	estate  *estate // nil if there are no gateways
	callers []*caller
	clients []*client // that write
	resting []rest    // of those that nothing has happened for
	volumes []*volume
	homes   map[chunk.VolumeID]home // of the chunk that a volume has, and all its clones, by their root

	purging    [2]job
	flattening job
	orphaned   int // blocks that take room for ever, as the metadata has forgotten their volumes

	copied []block       // what copies say, by their Data less one
	bulk   time.Duration // the most that it takes to read a part

	decided   map[chunk.CopysetID][]time.Duration // when they got configurations
	disturbed time.Duration                       // when trouble last began or ended
	doubtful  *chunkserver                        // whose disk may lack what it has acknowledged; nil if none

	recovering int          // operator tasks in progress: locating replicas after a restore, and readmitting chunkservers
	counted    []uuid.UUID  // stores that an operator has counted beside those of the last backup; nil: he has miscounted
	uncounted  *chunkserver // is in neither the last backup nor that count; nil if none
	bereft     bool         // a restore has lacked copies that may have been in sync
	ranShort   bool         // a chunkserver has reported a lack of space
	strange    bool         // there may be chunkservers that are refused

	changes map[chunk.CopysetID][]change // the new configurations within the last period of steady

	lagged    map[chunk.ChunkserverID]bool // ever
	suspected []chunk.ChunkserverID        // as told last
	replaced  map[uint64]replacement       // by chunkservers that are away
	tally     tally
}

// buffers has the memory that worlds pass on to each other.
type buffers struct {
	plans  plans
	chores plans               // by a time that does not pass in lulls
	queues [][]replica.Message // empty ones, for links
}

var spareBuffers = sync.Pool{New: func() any { return new(buffers) }}

func (b *buffers) queue() (queue []replica.Message) {
	if n := len(b.queues); n > 0 {
		queue, b.queues = b.queues[n-1], b.queues[:n-1]
	}
	return queue
}

func (b *buffers) release() {
	for _, p := range []*plans{&b.plans, &b.chores} {
		clear(p.made)
		p.order, p.made, p.free = p.order[:0], p.made[:0], p.free[:0]
	}
	spareBuffers.Put(b)
}

// A tally tells whether enough happens.
type tally struct {
	Advised, Written, Epochs, Leaders, Joined, Replaced, Suspected, Full, Forgotten, Emptied, Restored, Ruined, Outdone, Foreign, Intruded, Removed, Added, Moved, Fenced, Late int

	Snapshots, Cloned, RolledBack, Deleted, Purged, Flattened, Handed, Exchanged int

	Duplicates, Reregistered int

	Undetectable int // schedules that ended early; see endIfUndetectable

	Grown, Repooled, Unknown int

	Alone, Slowed, Recounted int // evictions that left one of two replicas, those of slow disks, and changes of the replica count

	Damaged, Repaired, Remained, Lost int // blocks

	JournalFaults, JournalsLost int // of devices, and by stores

	Marginal, Yielded int // members that were taken out for their margin, and primaries that changed for their isolation

	Busiest int // the most configurations that a copyset got in a while (see steady)

	// The longest that it took after all trouble, until writes went on and all copies were
	// there.
	Resumed, Complete time.Duration
}

func (t *tally) add(o *tally) {
	t.Advised += o.Advised
	t.Undetectable += o.Undetectable
	t.Written += o.Written
	t.Epochs += o.Epochs
	t.Leaders += o.Leaders
	t.Joined += o.Joined
	t.Replaced += o.Replaced
	t.Suspected += o.Suspected
	t.Full += o.Full
	t.Forgotten += o.Forgotten
	t.Emptied += o.Emptied
	t.Restored += o.Restored
	t.Ruined += o.Ruined
	t.Outdone += o.Outdone
	t.Foreign += o.Foreign
	t.Intruded += o.Intruded
	t.Removed += o.Removed
	t.Added += o.Added
	t.Moved += o.Moved
	t.Fenced += o.Fenced
	t.Purged += o.Purged
	t.Flattened += o.Flattened
	t.Late += o.Late
	t.Snapshots += o.Snapshots
	t.Cloned += o.Cloned
	t.RolledBack += o.RolledBack
	t.Deleted += o.Deleted
	t.Damaged += o.Damaged
	t.Repaired += o.Repaired
	t.Remained += o.Remained
	t.Lost += o.Lost
	t.JournalFaults += o.JournalFaults
	t.JournalsLost += o.JournalsLost
	t.Handed += o.Handed
	t.Exchanged += o.Exchanged
	t.Duplicates += o.Duplicates
	t.Grown += o.Grown
	t.Repooled += o.Repooled
	t.Unknown += o.Unknown
	t.Alone += o.Alone
	t.Slowed += o.Slowed
	t.Recounted += o.Recounted
	t.Reregistered += o.Reregistered
	t.Marginal += o.Marginal
	t.Yielded += o.Yielded
	t.Busiest = max(t.Busiest, o.Busiest)
	t.Resumed, t.Complete = max(t.Resumed, o.Resumed), max(t.Complete, o.Complete)
}

func (w *world) logf(format string, args ...any) {
	if w.story != nil {
		fmt.Fprintf(w.story, "%9.3f  %s\n", w.now.Seconds(), fmt.Sprintf(format, args...))
	}
}

// epoch is when each world begins. Like the result of time.Now, it has a monotonic reading.
var epoch = func() time.Time {
	now := time.Now()
	return now.Add(time.Unix(1e9, 0).Sub(now))
}()

// time is what clocks show.
func (w *world) time() time.Time { return epoch.Add(w.now) }

// between returns a time from least to most, mostly nearer to least.
func (w *world) between(least, most time.Duration) time.Duration {
	f := w.rng.Float64()
	return least + time.Duration(f*f*float64(most-least))
}

// delay is how long a message takes.
func (w *world) delay() time.Duration {
	if w.rng.IntN(50) == 0 {
		return w.between(time.Millisecond, 400*time.Millisecond)
	}
	return w.between(100*time.Microsecond, 2*time.Millisecond)
}

// after has something happen later.
func (w *world) after(d time.Duration, do func()) {
	w.count++
	w.plans.push(w.now+d, w.count, plan{do: do})
}

// chore has something happen later that is done again and again, and mostly in vain. It
// is put off while nothing else happens.
func (w *world) chore(d time.Duration, do func()) {
	w.count++
	w.chores.push(w.now-w.slept+d, w.count, plan{do: do})
}

// stir notes that something has happened that may lead on to something else.
func (w *world) stir() {
	w.stirred = w.now
	if len(w.resting) > 0 {
		w.after(0, w.rouse)
	}
}

// disturb notes that trouble begins or ends.
func (w *world) disturb() {
	w.disturbed = w.now
	w.stir()
}

const (
	// drowsiness is how long nothing must have happened for a lull: who is silent has
	// failed by then.
	drowsiness = 3 * time.Second
	// lull is how much time passes without chores.
	lull = 20 * time.Second
	// round is in how much time all chores are done at least once.
	round = 600 * time.Millisecond
)

// run lets time pass until an end, or until stop says so.
func (w *world) run(end time.Duration, stop func() bool) bool {
	for {
		next := &w.plans
		at, ok := next.next()
		if !ok {
			at = end + 1
		}
		if chore, ok := w.chores.next(); ok && chore+w.slept < at {
			if w.doze(min(at, end)) {
				continue
			}
			next, at = &w.chores, chore+w.slept
		}
		if at > end {
			w.now = end
			return false
		}
		w.now = at
		w.carryOut(next.pop())
		if stop != nil && stop() {
			return true
		}
	}
}

// doze has time pass at once, at most until something is to happen, if there is a lull.
func (w *world) doze(until time.Duration) bool {
	if w.now-w.stirred < drowsiness || w.now < w.thawed || w.now-w.slept < w.chored ||
		slices.ContainsFunc(w.callers, func(c *caller) bool { return c.asked >= 0 && w.now-c.asked < resumed || c.misdirected() }) {
		return false
	}
	if w.now-w.disturbed < resumed && slices.ContainsFunc(w.chunkservers, func(cs *chunkserver) bool { return cs.slow == hanging }) {
		return false // a leader must watch a disk for some time before it counts as hung
	}
	d := min(until-w.now, lull-w.skipped)
	if d <= 0 {
		return false
	}
	if w.leader != nil {
		w.leader.doze(d)
	}
	w.now, w.slept, w.skipped = w.now+d, w.slept+d, w.skipped+d
	if w.skipped >= lull {
		w.skipped, w.chored = 0, w.now-w.slept+round
	}
	return true
}

// A plan is something that is to happen.
type plan struct {
	do func()

	of  *chunkserver // whose process is to do it; nil: it is of no process
	run chunk.Incarnation
}

// carryOut does what was planned, unless the process has died that is to do it. One that is paused
// does it when it goes on.
func (w *world) carryOut(seq uint64, p plan) {
	switch cs := p.of; {
	case cs != nil && (!cs.up || cs.run != p.run):
	case cs != nil && cs.frozen > w.now:
		w.plans.push(w.now+min(cs.frozen-w.now, thaw), seq, p)
	default:
		p.do()
	}
}

// plans are what is to happen, the next one first.
type plans struct {
	order []due // a heap, which has no pointers, as they would make it slow to sort
	made  []plan
	free  []int32 // places in made
}

// due tells when a plan is to be carried out.
type due struct {
	at    time.Duration
	seq   uint64 // what was planned first happens first
	which int32
}

func (d due) before(o due) bool { return d.at < o.at || d.at == o.at && d.seq < o.seq }

func (p *plans) push(at time.Duration, seq uint64, x plan) {
	d := due{at, seq, int32(len(p.made))}
	if n := len(p.free); n > 0 {
		d.which, p.free = p.free[n-1], p.free[:n-1]
		p.made[d.which] = x
	} else {
		p.made = append(p.made, x)
	}
	h := append(p.order, d)
	i := len(h) - 1
	for i > 0 && d.before(h[(i-1)/2]) {
		h[i] = h[(i-1)/2]
		i = (i - 1) / 2
	}
	h[i] = d
	p.order = h
}

func (p *plans) pop() (seq uint64, x plan) {
	h := p.order
	first, last := h[0], h[len(h)-1]
	h = h[:len(h)-1]
	for i := 0; len(h) > 0; {
		least := 2*i + 1
		if least+1 < len(h) && h[least+1].before(h[least]) {
			least++
		}
		if least >= len(h) || last.before(h[least]) {
			h[i] = last
			break
		}
		h[i], i = h[least], least
	}
	p.order, p.free = h, append(p.free, first.which)
	x, p.made[first.which] = p.made[first.which], plan{}
	return first.seq, x
}

// next tells when the next plan is to be carried out, if there is one.
func (p *plans) next() (at time.Duration, ok bool) {
	if len(p.order) == 0 {
		return 0, false
	}
	return p.order[0].at, true
}

// A way leads from one process to another: chunkservers by their index, the leader is -1.
type way struct{ from, to int }

const theLeader = -1

// carries reports whether a message gets from one process to another now.
func (w *world) carries(from, to int) bool { return len(w.cuts) == 0 || w.cuts[way{from, to}] == 0 }

// talks reports whether two processes can ask each other.
func (w *world) talks(a, b int) bool { return w.carries(a, b) && w.carries(b, a) }

// byID returns the chunkserver that is a chunkserver, or nil if that is lost permanently.
func (w *world) byID(id chunk.ChunkserverID) *chunkserver {
	i := slices.IndexFunc(w.chunkservers, func(cs *chunkserver) bool { return cs.id == id })
	if i < 0 {
		return nil
	}
	return w.chunkservers[i]
}

// apply has the metadata servers commit a command.
func (w *world) apply(command fsm.Command) (any, error) {
	w.log = append(w.log, command)
	value, err := w.state.Apply(command)
	switch command.(type) {
	case fsm.RegisterChunkserver, fsm.LocateChunkserver, fsm.DrainChunkserver, fsm.RemoveChunkserver, fsm.CreatePool, fsm.Reconfigure, fsm.Tick, fsm.Upgrade, fsm.Revive, fsm.AcceptLoss,
		fsm.AddPool, fsm.SetPool, fsm.DeletePool, fsm.AddRange, fsm.DiscardCopysets, fsm.RemoveDrive, fsm.RetireNode, fsm.MaintainNode, fsm.DiscardLastCopies:
		w.news++
	}
	switch c := command.(type) {
	case fsm.AddPool, fsm.SetPool, fsm.DeletePool, fsm.AddRange, fsm.DiscardCopysets:
		w.present, w.pools = nil, nil
	case fsm.RegisterChunkserver:
		if int(c.End) > len(w.present) {
			w.present = nil
		}
	case fsm.CreatePool, fsm.Revive, fsm.AcceptLoss:
		w.present, w.pools = nil, nil
	case fsm.Reconfigure:
		if err == nil && w.present != nil { // it takes long to read them
			w.present = slices.Clone(w.present)
			for _, config := range c.Copysets {
				if before := w.present[config.ID]; before.HasCurrent() || len(before.Fences) > 0 { // the state sets the fences
					w.present = nil
					break
				}
				w.present[config.ID] = config
			}
		}
	}
	return value, err
}

// must is apply for what can't be refused.
func (w *world) must(command fsm.Command) any {
	value, err := w.apply(command)
	if err != nil {
		w.fail(accepted, "the state refuses %+v: %v", command, err)
	}
	return value
}

// configs returns the present configurations.
func (w *world) configs() []chunk.Copyset {
	if w.present == nil {
		w.present = w.state.State().AllCopysets()
	}
	return w.present
}
