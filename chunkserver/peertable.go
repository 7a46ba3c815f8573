package chunkserver

import (
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/mesh"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/hosts"
)

// link returns the connection to a peer, or nil.
func (s *Server) link(id chunk.ChunkserverID) *wire.Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.peers[id]; p != nil {
		return p.conn
	}
	return nil
}

// addressOf returns the address of a chunkserver, or "" if it is unknown.
func (s *Server) addressOf(id chunk.ChunkserverID) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.addresses[id]
}

// connected returns the connections to all peers.
func (s *Server) connected() map[chunk.ChunkserverID]*wire.Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	conns := make(map[chunk.ChunkserverID]*wire.Conn)
	for id, p := range s.peers {
		if p.conn != nil {
			conns[id] = p.conn
		}
	}
	return conns
}

// updateAddresses replaces the list of the cluster's chunkservers. nth numbers the request.
// Queued requests are handled in any order, and the leader does not resend a confirmed one, so an
// older request must not override a newer one.
func (s *Server) updateAddresses(addresses map[chunk.ChunkserverID]string, nth uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if nth < s.addressesSeq {
		return
	}

	s.addressesSeq = nth
	s.addresses = maps.Clone(addresses)
	delete(s.addresses, 0) // 0 is not a valid chunkserver ID
	for _, address := range addresses {
		hosts.Expect(address)
	}
}

// choosePeers connects to the chunkservers that this one needs now, and disconnects from the others.
func (s *Server) choosePeers() {
	s.mu.Lock()
	defer s.mu.Unlock()
	needed := s.neededPeers()

	for id, p := range s.peers {
		if !needed[id] {
			p.leave()
			delete(s.peers, id)
		}
	}
	s.listWatched()

	for id := range needed {
		if p := s.peers[id]; p != nil {
			p.move(s.addresses[id])
			continue
		}
		p := newPeer(s, id, s.addresses[id])
		s.peers[id] = p
		s.running.Go(p.run)
	}
}

// neededPeers returns the other members of the local copysets, the spares of package mesh, and the silent peers.
// A silent peer stays until it replies, because the leader would otherwise conclude that it is reachable. mu must be held.
func (s *Server) neededPeers() map[chunk.ChunkserverID]bool {
	silent := make(map[chunk.ChunkserverID]bool)
	for id, p := range s.peers {
		if p.silent() {
			silent[id] = true
		}
	}

	needed := s.copysetMembers()
	maps.Copy(needed, silent)
	for _, id := range mesh.Spares(s.id, s.addresses, silent) {
		needed[id] = true
	}

	delete(needed, s.id)
	for id := range needed {
		if _, listed := s.addresses[id]; !listed {
			delete(needed, id)
		}
	}
	return needed
}

// copysetMembers returns the members of all copysets to which this chunkserver belongs. mu must be held.
func (s *Server) copysetMembers() map[chunk.ChunkserverID]bool {
	all := make(map[chunk.ChunkserverID]bool)
	for _, c := range s.copysets {
		if members := c.members.Load(); members != nil {
			for _, m := range *members {
				all[m.Chunkserver] = true
			}
		}
	}
	return all
}

// linked hands a new peer connection to all copysets. Each switches to it at a single point in its
// own event order.
func (s *Server) linked(p *peer, conn *wire.Conn) {
	s.mu.Lock()
	p.conn = conn
	all := slices.Collect(maps.Values(s.copysets))
	s.mu.Unlock()
	for _, c := range all {
		c.linked(p, conn)
	}
}

// unlinked makes all copysets release the closed connection to a former peer, so that its memory is freed.
func (s *Server) unlinked(p *peer) {
	if stopping := s.ctx.Err() != nil; stopping {
		return
	}
	for _, c := range s.all() {
		c.unlinked(p.id)
	}
}
