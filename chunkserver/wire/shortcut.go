package wire

import "github.com/localsnap/localsnap/chunkserver/buffer"

// Shortcut has the reads of c pass the socket by, as the server at its other end is in this process.
// Their callers then call the server's Handler themselves, which must not wait for a read, and get
// the memory that it has read into. That spares a third of the time of a small read from the cache.
//
// All else stays with the socket: who is who, the end of the connection, and operations, whose
// Handler may have to wait for the disk. session is that of c's greeting. Nobody may use c yet.
func (c *Conn) Shortcut(s *Server, session string) {
	s.mu.Lock()
	sess := s.sessions[session]
	s.mu.Unlock()
	if sess != nil { // else the connection has ended
		sess.mu.Lock()
		defer sess.mu.Unlock()
		c.twin = sess.latest
	}
}

// handOver has the twin handle a read, unless that would have to wait. It reports whether it has.
func (c *Conn) handOver(id uint64, head []byte) bool {
	t := c.twin
	if !t.handling.TryLock() {
		return false
	}
	defer t.handling.Unlock()
	if !t.admitAtOnce(len(head)) {
		return false
	}
	shared := buffer.Share(len(head))
	copy(shared.Bytes, head)
	r := t.newRequest(header{kind: KindRead, id: id}, shared.Bytes, shared)
	r.caller = c
	t.handler.Handle(r)
	r.leave()
	return true
}

// handBack answers a read that was handed over, with memory of package buffer.
func (c *Conn) handBack(h header, head []byte, data part) {
	payload := data.data
	if !data.recycle {
		payload = buffer.Take(len(head) + len(data.data))
		copy(payload[copy(payload, head):], data.data)
	}
	c.replied(h, payload)
}
