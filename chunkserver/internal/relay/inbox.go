package relay

import (
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const (
	// checkPeriod is the interval between checks while entries wait for their payloads.
	checkPeriod = 100 * time.Millisecond
	// An inbox gives up after maxSlow checks in a row that each found less than minArrival new bytes.
	// The time that one entry waits would say little, because it grows with the writer's queue. The rate
	// is a third of 1 GbE. A primary that sends all data itself can do better.
	maxSlow    = 5
	minArrival = 4 << 20
	// maxWait bounds the wait of one entry while other payloads arrive. It is half of the time after
	// which a primary reports a member as lagging.
	maxWait = 1500 * time.Millisecond

	// maxQueued bounds the bytes of the waiting messages. Each counts for at least its buffer.
	maxQueued   = 256 << 20
	minItemSize = 8 << 10
)

// An Inbox delivers the replication messages of one connection, in order for each copyset. Its methods
// may deliver messages, so their callers must call turn.End.
type Inbox struct {
	payloads *Payloads
	deliver  func(replica.Message)
	resend   func(id chunk.CopysetID, begins func())

	mu      sync.Mutex
	queues  map[chunk.CopysetID][]*item // each begins with an entry that has no data yet
	bytes   int                         // of queues
	skipped map[chunk.CopysetID]bool    // a message was dropped, so no later one may be delivered
	closed  bool

	timer   *time.Timer // calls check; nil unless that is due
	arrived int         // bytes of payloads since the last check
	slow    int         // checks in a row with too few
}

// An item is a waiting message.
type item struct {
	inbox   *Inbox
	message replica.Message
	memory  chunk.Memory // backs the message; pinned
	size    int

	id      wire.PayloadID // of a detached entry
	waiting bool           // for that payload
	since   time.Time
}

// NewInbox returns an inbox that passes messages to deliver, one at a time. When it has dropped messages
// of a copyset, it calls resend, which must not block. resend must make the sender handle a
// replica.PeerUp, and call begins at that point of the connection's stream.
func NewInbox(payloads *Payloads, deliver func(replica.Message), resend func(id chunk.CopysetID, begins func())) *Inbox {
	return &Inbox{
		payloads: payloads, deliver: deliver, resend: resend,
		queues:  make(map[chunk.CopysetID][]*item),
		skipped: make(map[chunk.CopysetID]bool),
	}
}

// Add takes a complete message, which occupies size bytes of memory.
func (in *Inbox) Add(m replica.Message, memory chunk.Memory, size int) {
	in.mu.Lock()
	if in.closed || in.skipped[m.Copyset] {
		in.mu.Unlock()
		return
	}
	if in.queues[m.Copyset] == nil {
		in.deliver(m)
		in.mu.Unlock()
		return
	}
	memory.Pin()
	in.push(&item{message: m, memory: memory, size: size})
	in.unlock(in.bytes <= maxQueued)
}

// AddDetached takes an entry whose data is the payload id.
func (in *Inbox) AddDetached(m replica.Message, id wire.PayloadID) {
	in.mu.Lock()
	if in.closed || in.skipped[m.Copyset] {
		in.mu.Unlock()
		return
	}
	it := &item{inbox: in, message: m, size: int(m.Entry.Op.Len), id: id, waiting: true, since: time.Now()}
	in.push(it)
	got, ok := in.payloads.take(it)
	if ok {
		defer got.memory.Unpin()
		in.unlock(in.complete(it, got))
		return
	}
	if in.timer == nil {
		in.arrived, in.slow = 0, 0
		in.timer = time.AfterFunc(checkPeriod, in.check)
	}
	in.unlock(in.bytes <= maxQueued)
}

// push queues a message. mu must be held.
func (in *Inbox) push(it *item) {
	it.size = max(it.size, minItemSize)
	in.bytes += it.size
	in.queues[it.message.Copyset] = append(in.queues[it.message.Copyset], it)
}

// supply gives an entry the payload that it has waited for.
func (in *Inbox) supply(it *item, got payload) {
	in.mu.Lock()
	if !it.waiting { // it was dropped meanwhile
		in.mu.Unlock()
		return
	}
	in.unlock(in.complete(it, got))
}

// complete adds the data to an entry, and delivers the messages that no longer wait. It returns false
// if the payload does not match the entry. mu must be held.
func (in *Inbox) complete(it *item, got payload) bool {
	op := &it.message.Entry.Op
	op.Data, op.Memory = got.data, got.memory
	if len(op.Data) != int(op.Len) || op.Verify() != nil {
		return false
	}
	got.memory.Pin()
	it.memory, it.waiting = got.memory, false
	in.arrived += len(got.data)
	in.flush(it.message.Copyset)
	return true
}

// flush delivers a copyset's messages up to the first that waits. mu must be held.
func (in *Inbox) flush(id chunk.CopysetID) {
	queue := in.queues[id]
	for len(queue) > 0 && !queue[0].waiting {
		in.deliver(queue[0].message)
		in.release(queue[0])
		queue[0] = nil
		queue = queue[1:]
	}
	if len(queue) == 0 {
		delete(in.queues, id)
		return
	}
	in.queues[id] = queue
}

// release frees what an item holds. mu must be held.
func (in *Inbox) release(it *item) {
	in.bytes -= it.size
	if it.waiting {
		it.waiting = false
		in.payloads.forget(it)
		return
	}
	it.memory.Unpin()
}

// check gives up if the payloads are too slow.
func (in *Inbox) check() {
	in.mu.Lock()
	if len(in.queues) == 0 {
		in.timer = nil
		in.mu.Unlock()
		return
	}
	in.slow++
	if in.arrived >= minArrival {
		in.slow = 0
	}
	in.arrived = 0
	in.timer.Reset(checkPeriod)
	in.unlock(in.slow < maxSlow && in.longestWait() < maxWait)
}

// longestWait returns how long the oldest entry has waited. mu must be held.
func (in *Inbox) longestWait() (longest time.Duration) {
	for _, queue := range in.queues {
		longest = max(longest, time.Since(queue[0].since))
	}
	return longest
}

// unlock releases mu. Unless healthy is set, it first drops all waiting messages, and then requests them
// again.
func (in *Inbox) unlock(healthy bool) {
	var lost []chunk.CopysetID
	if !healthy {
		lost = in.dropAll()
	}
	in.mu.Unlock()
	for _, id := range lost {
		in.resend(id, func() { in.resume(id) })
	}
}

// dropAll drops the waiting messages, and returns their copysets. mu must be held.
func (in *Inbox) dropAll() (lost []chunk.CopysetID) {
	for id, queue := range in.queues {
		for _, it := range queue {
			in.release(it)
		}
		in.skipped[id] = true
		lost = append(lost, id)
	}
	clear(in.queues)
	in.slow = 0
	return lost
}

// resume accepts a copyset's messages again.
func (in *Inbox) resume(id chunk.CopysetID) {
	in.mu.Lock()
	defer in.mu.Unlock()
	delete(in.skipped, id)
}

// Close drops the waiting messages. Nothing is delivered after it has returned.
func (in *Inbox) Close() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.closed = true
	in.dropAll()
}
