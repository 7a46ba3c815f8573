package wire

import "github.com/localsnap/localsnap/chunkserver/buffer"

// Shortcut makes reads on c bypass the socket, for a server s in the same process. The reading
// goroutine calls the server's Handler directly, which must not block on a read, and receives its
// buffer without a copy. This saves a third of the latency of a small cached read.
//
// Everything else still uses the socket: authentication, connection teardown, and operations, whose
// Handler may wait for the disk. session is the one in c's Hello. Shortcut must be called before c
// is used.
func (c *Conn) Shortcut(s *Server, session string) {
	s.mu.Lock()
	sess := s.sessions[session]
	s.mu.Unlock()
	if sess != nil { // nil if the connection has ended
		sess.mu.Lock()
		defer sess.mu.Unlock()
		c.twin = sess.latest
	}
}

// handOver passes a read to the twin's handler. It returns false if that would block.
func (c *Conn) handOver(id uint64, head []byte) bool {
	t := c.twin
	if !t.handling.TryLock() {
		return false
	}
	defer t.handling.Unlock()
	if !t.tryAdmit(len(head)) {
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

// handBack completes a read that was handed over. The payload comes from package buffer.
func (c *Conn) handBack(h header, head []byte, data part) {
	payload := data.data
	if !data.recycle {
		payload = buffer.Take(len(head) + len(data.data))
		copy(payload[copy(payload, head):], data.data)
	}
	c.replied(h, payload)
}
