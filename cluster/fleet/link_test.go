package fleet_test

import (
	"cmp"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// Chunkservers know each other by number and address alone. Disks change machines, and other
// clusters have the same numbers: only the greeting tells who has answered.
const greeted promise = "a chunkserver talks to the peer that it means, and never to another cluster"

// A link is the connection on which a chunkserver talks to a peer.
type link struct {
	from    *chunkserver
	as      chunk.ChunkserverID // who that says it is; messages outlive its process
	id      chunk.ChunkserverID // of the peer
	address string              // where a leader has said that it is
	to      *chunkserver        // who has answered there; nil: there is no connection
	run     chunk.Incarnation   // of that
	queue   []replica.Message
	arrive  func() // delivers that
	missed  int    // periods without a ping reply
	full    bool   // the peer has no room, as of then
}

// meet takes in where the others are. Those that are not named have left the cluster.
func (cs *chunkserver) meet(peers map[chunk.ChunkserverID]string) {
	cs.links = slices.DeleteFunc(cs.links, func(l *link) bool { return peers[l.id] == "" })
	for id := range peers {
		if id != cs.self && cs.link(id) == nil {
			l := &link{from: cs, as: cs.self, id: id}
			l.arrive = l.deliver
			cs.links = append(cs.links, l)
		}
	}
	slices.SortFunc(cs.links, func(a, b *link) int { return cmp.Compare(a.id, b.id) })
	for _, l := range cs.links {
		if l.address != peers[l.id] {
			l.address = peers[l.id]
			l.lose()
			cs.later(cs.w.delay(), l.dial)
		}
	}
}

// link returns the one to a peer; nil if no leader has named that.
func (cs *chunkserver) link(id chunk.ChunkserverID) *link {
	for _, l := range cs.links {
		if l.id == id {
			return l
		}
	}
	return nil
}

// hangUpOn breaks the connections to a process.
func (cs *chunkserver) hangUpOn(other *chunkserver) {
	for _, l := range cs.links {
		if l.to == other {
			l.lose()
		}
	}
}

// ping counts the silence of peers, pings them, and connects again to
// those whose connections have broken. Peers that share no copyset are pinged rarely.
func (cs *chunkserver) ping() {
	sharing := cs.sharing()
	for _, l := range cs.links {
		if !l.live() {
			l.dial()
		}
		if l.missed == 0 && (cs.beats/2+int(l.id))%20 > 0 && sharing&(1<<l.id) == 0 {
			continue
		}
		l.missed++
		if l.missed == tooMany {
			cs.news = true
		}
		if l.answers() {
			l.missed, l.full = 0, l.to.full()
		}
	}
}

// tooMany is after how many periods without a ping reply a peer is silent.
const tooMany = 5

// silent returns the peers that have not answered lately.
func (cs *chunkserver) silent() (silent []chunk.ChunkserverID) {
	for _, l := range cs.links {
		if l.missed >= tooMany {
			silent = append(slices.Grow(silent, len(cs.links)-len(silent)), l.id)
		}
	}
	return silent
}

// sharing returns the members of the chunkserver's copysets, as bits.
func (cs *chunkserver) sharing() (ids uint64) {
	for _, s := range cs.cores[:cs.w.reached] {
		if s == nil {
			continue
		}
		var members uint64
		for _, m := range s.core.Config().Members {
			members |= 1 << m.Chunkserver
		}
		if members&(1<<cs.self) != 0 {
			ids |= members
		}
	}
	return ids
}

// listener returns the process that takes connections at an address now, or nil.
func (w *world) listener(address string) *chunkserver {
	for _, cs := range w.chunkservers {
		if cs.address == address {
			if cs = cmp.Or(cs.guest, cs); cs.up && cs.frozen <= w.now {
				return cs
			}
		}
	}
	return nil
}

// welcomes reports whether a chunkserver takes a caller in.
func (cs *chunkserver) welcomes(hello wire.Hello) bool {
	if hello.Check(cs.cluster, cs.self, cs.link(hello.Chunkserver) != nil) != nil {
		return false
	}
	if cs.cluster != hello.Cluster || hello.Callee != 0 && hello.Callee != cs.self {
		cs.w.fail(greeted, "chunkserver %d of cluster %s takes in %+v", cs.self, cs.cluster, hello)
	}
	return true
}

// live reports whether there is a connection.
func (l *link) live() bool { return l != nil && l.to != nil }

// answers reports whether the peer can be asked now.
func (l *link) answers() bool {
	return l.live() && l.to.frozen <= l.from.w.now && l.from.w.talks(l.from.index, l.to.index)
}

// lose notes that the connection has broken.
func (l *link) lose() { l.to, l.queue = nil, nil }

// dial connects, if that is needed and can be.
func (l *link) dial() {
	if l.live() {
		return
	}
	cs := l.from
	hello := wire.Hello{Role: wire.RoleChunkserver, Cluster: cs.cluster, Chunkserver: cs.self, Callee: l.id}
	to := cs.w.listener(l.address)
	if to == nil || !cs.w.talks(cs.index, to.index) || !to.welcomes(hello) {
		return
	}
	l.to, l.run, l.missed = to, to.run, 0
	for _, s := range cs.cores {
		if s != nil {
			s.step(replica.PeerUp{Chunkserver: l.id})
		}
	}
}

// send has a message arrive, behind all that were sent before.
func (l *link) send(m *replica.Message) {
	if l.queue == nil {
		l.queue = l.from.w.queue()
	}
	l.queue = append(l.queue, *m)
	if len(l.queue) == 1 {
		l.from.w.after(l.from.w.delay(), l.arrive)
	}
}

func (l *link) deliver() {
	w := l.from.w
	if !l.live() || !l.to.up || l.to.run != l.run || len(l.queue) == 0 {
		return
	}
	if l.to.frozen > w.now || !w.carries(l.from.index, l.to.index) {
		w.after(100*time.Millisecond, l.arrive)
		return
	}
	some := l.queue
	l.queue = nil
	for i := range some {
		l.to.core(some[i].Copyset).step(replica.Receive{From: l.as, Message: some[i]})
	}
	w.queues = append(w.queues, some[:0])
	if len(l.queue) > 0 { // was sent meanwhile
		w.after(w.delay(), l.arrive)
	}
}
