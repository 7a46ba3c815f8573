package fleet_test

import (
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/resync"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/fleet"
)

// A chunkserver is a process and a directory: what package chunkserver does around
// replica.Core, as far as leaders and other chunkservers notice.
type chunkserver struct {
	directory
	w             *world
	index         int
	host          string
	zone          string
	class         string
	misnamed      bool   // it calls its machine by another name
	plain         bool   // its journal is on its disk, although the other machines have journal devices
	expired       bool   // its certificate has ended
	moves         int    // how often its address has changed
	address       string // where others reach it
	leaving, left bool   // removed by an operator
	alien         int    // blocks that others have put on the disk
	littered      bool   // those are small files, and inodes are as scarce as space
	retained      uint64 // see wire.DamagedCopyset; only scenarios set it
	waived        bool   // an operator has given up its last copies
	slow          time.Duration
	pleading      bool         // an operator is to see why it is refused
	guest         *chunkserver // runs in its place, with a disk of another cluster
	owner         *chunkserver // in whose place it runs

	// What follows is of the process.
	up      bool
	dark    bool                // its machine does not run either
	self    chunk.ChunkserverID // as which it has joined, even if a restore has reassigned the ID; else 0
	run     chunk.Incarnation
	frozen  time.Duration // until when it is paused
	room    *resync.Room
	cores   []*shell
	links   []*link // to its peers, in the order of their numbers
	met     uint64  // what has named them (see configure)
	session *fleet.Session
	leader  *leader         // whose session that is
	calling func()          // ends its attempt to register, if there is one
	refused *fleet.Stranger // as which a leader has not taken it in; nil: none has said so
	heard   time.Duration   // when the leader heard it last
	replied time.Duration   // when that answered last
	news    bool            // the leader is to be told at once
	beats   int
	load    wire.DiskLoad

	verified []chunk.CopysetID // the replicas that it has read in full, because the leader asked for that

	differences []wire.Difference // only scenarios set them

	pacedUntil time.Duration // when the rebuild limit allows its next pull
}

// A directory makes a chunkserver what it is.
type directory struct {
	id       chunk.ChunkserverID // 0 until it has registered
	store    uuid.UUID
	cluster  string  // that it is of; empty if of none yet
	disks    []*disk // of each copyset
	shelf    []*disk // what these were once
	space    int     // blocks that fit there
	scrub    scrub
	forgot   bool // a chunkserver has run on an older copy of it
	recovery recovery
}

// maxChunkservers is how many there are at most.
const maxChunkservers = 16

func (w *world) newChunkserver(machine int) *chunkserver {
	cs := &chunkserver{w: w, index: len(w.chunkservers), host: fmt.Sprint("m", machine)}
	cs.space = 2*blocks*w.copysets + 8 + maxSnapshots*blocks*(w.busy+maxClones)
	if w.tight && (!w.unequal || machine == 0) {
		cs.space = blocks*w.copysets*3/4 + 3 + blocks // one volume has a snapshot
	}
	if w.pooled {
		cs.space *= 3
	}
	cs.space += w.margin
	if w.zones > 0 {
		cs.zone = fmt.Sprint("z", machine%w.zones)
	}
	cs.listen()
	cs.format()
	w.chunkservers = append(w.chunkservers, cs)
	return cs
}

// format gives a chunkserver an empty directory.
func (cs *chunkserver) format() {
	cs.id, cs.shelf, cs.cluster, cs.scrub, cs.forgot = 0, nil, "", scrub{}, false
	cs.recovery = recovery{}
	for i := range cs.store {
		cs.store[i] = byte(cs.w.rng.Uint32())
	}
	cs.disks = make([]*disk, cs.w.ids())
	empty := make([]disk, len(cs.disks))
	for i := range cs.disks {
		cs.disks[i] = &empty[i]
	}
}

// thaw is how soon a process goes on at the latest that is no longer paused, also if that was to
// take longer.
const thaw = 250 * time.Millisecond

// later has the process do something, unless it has died, once it is not paused.
func (cs *chunkserver) later(d time.Duration, do func()) {
	w := cs.w
	w.count++
	w.plans.push(w.now+d, w.count, plan{do, cs, cs.run})
}

// every has the process do something again and again.
func (cs *chunkserver) every(d time.Duration, do func()) {
	run := cs.run
	var again func()
	again = func() {
		switch {
		case !cs.up || cs.run != run:
			return
		case cs.frozen > cs.w.now:
			cs.w.after(min(cs.frozen-cs.w.now, thaw), again)
			return
		}
		do()
		cs.w.chore(d, again)
	}
	cs.w.chore(d, again)
}

// listen gives the chunkserver an address of its own.
func (cs *chunkserver) listen() { cs.address = fmt.Sprintf("%d.%d", cs.index, cs.moves) }

// introduce is what the chunkserver says when it registers.
func (cs *chunkserver) introduce() wire.Register {
	said := wire.Register{Store: cs.store.String(), Incarnation: cs.run, Address: cs.address}
	said.Host, said.Zone, said.Past = cs.host, cs.zone, new(wire.Past)
	said.Boot = cs.host
	if cs.misnamed {
		said.Host += "b"
	}
	said.Class, said.Past.Copysets = cs.class, new([]wire.PastCopyset)
	said.JournalDevice, said.Past.LostJournal = cs.journalDevice(), cs.recovery.unlisted
	for id, d := range cs.disks {
		if d.exists() {
			c := wire.PastOf(chunk.CopysetState{Copyset: chunk.CopysetID(id), Promised: d.promised, LastEpoch: d.lastEpoch, Last: d.last, Tokens: d.tokens})
			c.Unscrubbed, c.Resumption = slices.Contains(cs.recovery.unscrubbed, c.ID), cs.reported(c.Resumption)
			*said.Past.Copysets = append(*said.Past.Copysets, c)
		}
		said.Past.Copies += min(1, int(d.last))
		said.Past.Promised = max(said.Past.Promised, d.promised)
	}
	return said
}

func (cs *chunkserver) start() {
	if cs.up || cs.left || cs.guest != nil {
		return
	}
	missing := func(o *chunkserver) bool {
		return o != cs && !o.left && o.refused == nil && (o.session == nil || o.leader != cs.w.leader)
	}
	if cs == cs.w.uncounted && cs.w.sparse && cs.w.seeking() && slices.ContainsFunc(cs.w.chunkservers, missing) {
		cs.w.after(rounds, cs.start) // as the manual requires: it could pass for the holder of a sole replica
		return
	}
	cs.w.disturb()
	cs.w.runs++
	cs.up, cs.dark, cs.run, cs.frozen = true, false, cs.w.runs, 0
	cs.room = resync.NewRoom(chunk.PartSize)
	cs.cores, cs.session, cs.leader = make([]*shell, cs.w.ids()), nil, nil
	cs.self, cs.links, cs.load, cs.verified = 0, nil, wire.DiskLoad{}, nil
	cs.seek(20 * time.Millisecond)
}

// die ends the process. Its disks keep what was durable, and some of the rest.
func (cs *chunkserver) die() {
	if !cs.up {
		return
	}
	for _, s := range cs.cores {
		if s != nil {
			s.flush(cs.w.rng.IntN(len(s.pending) + 1))
		}
	}
	cs.w.disturb()
	cs.up, cs.refused = false, nil
	cs.hangUp()
	if cs.calling != nil {
		cs.calling()
	}
	for _, c := range cs.w.callers {
		if c.at == cs {
			c.under.lost()
		}
	}
	for _, other := range cs.w.chunkservers {
		other.hangUpOn(cs)
	}
}

// seek looks for a leader, until one has registered it.
func (cs *chunkserver) seek(pause time.Duration) {
	w := cs.w
	l := w.leader
	if l == nil || !w.talks(cs.index, theLeader) {
		run := cs.run
		w.chore(pause, func() {
			if cs.up && cs.run == run {
				cs.later(0, func() { cs.seek(min(2*pause, time.Second)) })
			}
		})
		return
	}
	s, run, over := fleet.NewSession(), cs.run, false
	l.calls[s], l.early[s] = cs, nil
	cs.calling = func() { // gives up
		over, cs.calling = true, nil
		l.close(s)
	}
	register := func() {
		reply, stranger := l.register(cs, s)
		if stranger != nil {
			cs.later(w.delay(), func() {
				if !over {
					cs.refuse(stranger)
				}
			})
			return
		}
		w.after(w.delay(), func() {
			cs.later(0, func() {
				if over || !w.carries(theLeader, cs.index) {
					return
				}
				if s.Chunkserver.ID == 0 { // rejected as a duplicate
					cs.calling()
					cs.later(pause, func() { cs.seek(min(2*pause, time.Second)) })
					return
				}
				over, cs.calling = true, nil
				if cs.joined() && cs.self != s.Chunkserver.ID {
					w.logf("chunkserver %d ends, as it is number %d now", cs.self, s.Chunkserver.ID)
					l.close(s)
					cs.die()
					w.after(time.Second, cs.start)
					return
				}
				if reply.LostWrites && cs.handleLostWrites() {
					l.close(s)
					return
				}
				cs.completeLoss(reply.Copysets)
				cs.session, cs.leader, cs.refused, cs.heard, cs.replied = s, l, nil, w.now, w.now
				for _, s := range cs.cores {
					if s != nil {
						s.sent = wire.Position{}
					}
				}
				cs.join(s.Chunkserver.ID)
				for _, do := range l.early[s] {
					cs.later(0, do)
				}
				delete(l.early, s)
			})
		})
	}
	l.later(w.delay(), func() {
		if cs.up && cs.run == run {
			commit := w.between(0, 30*time.Millisecond)
			if w.rng.IntN(20) == 0 {
				commit = w.between(0, 6*time.Second)
			}
			l.later(commit, register)
		}
	})
	cs.later(3*time.Second, func() {
		if !over {
			cs.calling()
			cs.seek(pause)
		}
	})
}

// close ends a session at the leader, who may hear of that late.
func (l *leader) close(s *fleet.Session) {
	cs := l.calls[s]
	l.later(l.w.delay(), func() {
		if !l.w.carries(cs.index, theLeader) && l.w.rng.IntN(8) > 0 {
			l.later(time.Second, func() { l.close(s) })
			return
		}
		l.fleet.Close(s)
		l.ring()
	})
}

func (cs *chunkserver) hangUp() {
	if cs.session != nil {
		cs.leader.close(cs.session)
		cs.session, cs.leader = nil, nil
	}
}

// beat sends the leader a heartbeat. One without an answer may end the session.
func (cs *chunkserver) beat() {
	s, l, w := cs.session, cs.leader, cs.w
	if s == nil {
		return
	}
	cs.news = false
	if w.carries(cs.index, theLeader) {
		var sign wire.Heartbeat
		cs.sign(&sign)
		switch {
		case w.rng.IntN(20) == 0:
			l.hearLater(w.delay(), s, sign)
		case w.leader == l && l.frozen <= w.now:
			l.hear(cs, s, &sign)
		default:
			l.hearLater(0, s, sign)
		}
		if w.leader == l && l.frozen <= w.now && w.carries(theLeader, cs.index) {
			cs.replied = w.now
			cs.verify(l.fleet.Verify(s))
			if l.fleet.LostWrites(s) && cs.handleLostWrites() {
				return
			}
		}
	}
	if w.now-cs.replied > time.Second {
		cs.hangUp()
		cs.seek(20 * time.Millisecond)
	}
}

// blockBytes is as how much a block counts for people.
const blockBytes = 256 << 20

// sign fills in an empty heartbeat.
func (cs *chunkserver) sign(sign *wire.Heartbeat) {
	free := cs.free()
	sign.Used, sign.Free, sign.Full, sign.Silent, sign.Damage = uint64(cs.used())*blockBytes, uint64(free)*blockBytes, free == 0, cs.silent(), cs.scrub.said()
	sign.Crowded, sign.Cramped = cs.room.Crowded()
	sign.Margin, sign.NeedMargin = uint64(cs.w.margin)*blockBytes, cs.room.NeedMargin()
	sign.Size = uint64(max(0, cs.spare()+cs.used())) * blockBytes
	sign.Isolated = cs.isolated()
	sign.Positions = cs.positions()
	sign.Disk, sign.Differences = cs.load, cs.differences
	sign.JournalDevice, sign.Gaps, sign.Unscrubbed = cs.journalDevice(), cs.countGaps(), cs.recovery.unscrubbed
	sign.Unreadable = cs.unreadable()
	if cs.littered {
		sign.Files, sign.FreeFiles = uint64(cs.space), uint64(free)
	}
	for _, s := range cs.cores[:cs.w.reached] {
		if s == nil {
			continue
		}
		sign.Disk.Pending = sign.Disk.Pending || len(s.pending) > 0
		if !s.told.Empty() {
			sign.Reports = append(sign.Reports, s.told)
		}
	}
}

// free is how many blocks still fit on the disk.
func (cs *chunkserver) free() int { return max(0, cs.spare()) }

// spare is that, or less than 0 if some have to go before any fits.
func (cs *chunkserver) spare() int { return cs.space + cs.w.orphaned - cs.alien - cs.used() }

// used is how many are there.
func (cs *chunkserver) used() (n int) {
	for _, d := range cs.disks[:cs.w.reached] {
		n += d.data
	}
	return n
}

func (cs *chunkserver) full() bool { return cs.free() == 0 }

// join begins with the copysets that are on the disk.
func (cs *chunkserver) join(id chunk.ChunkserverID) {
	cs.id = id
	if cs.joined() {
		return
	}
	cs.w.disturb() // it may have taken long
	cs.self, cs.cluster = id, cs.w.cluster
	if cs.scrub.suspect || cs.rotten() {
		cs.searchSoon()
	}
	for i, d := range cs.disks {
		if d.exists() {
			cs.core(chunk.CopysetID(i))
		}
	}
	for _, id := range cs.recovery.unscrubbed {
		cs.scrubLater(id)
	}
	cs.every(250*time.Millisecond, func() {
		cs.beats++
		for _, s := range cs.cores[:cs.w.reached] {
			if s == nil {
				continue
			}
			if s.held == nil && (!s.core.Idle() || !s.told.Empty()) {
				s.step(replica.Tick{})
				s.report()
			}
			if cs.beats%8 == 0 {
				s.makeRoom()
			}
		}
		if cs.beats%2 == 0 {
			cs.ping()
		}
		if cs.news || cs.beats%2 == 0 {
			cs.beat()
		}
	})
}

func (cs *chunkserver) joined() bool { return cs.self != 0 }

func (cs *chunkserver) core(id chunk.CopysetID) *shell {
	if cs.cores[id] == nil {
		d := cs.disks[id]
		s := &shell{cs: cs, id: id, disk: d, core: replica.New(cs.self, cs.run, d.state(id))}
		s.onSync, s.onReply = s.sync, s.answer
		s.core.MarkTerms()
		if d.whole == 0 {
			s.core.Doubt()
		}
		cs.cores[id], cs.w.reached = s, max(cs.w.reached, int(id)+1)
	}
	return cs.cores[id]
}

// configure takes in the nth thing that leaders have told, which may be overtaken.
func (cs *chunkserver) configure(what wire.Configure, nth uint64) {
	if nth > cs.met {
		cs.met = nth
		cs.meet(what.Peers)
	}
	for _, config := range what.Copysets {
		if config.Member(cs.self) != nil {
			cs.core(config.ID).step(replica.Configure{Config: config})
		} else if s := cs.cores[config.ID]; s != nil {
			s.step(replica.Configure{Config: config})
		}
	}
}
