package chunkserver

import (
	"fmt"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/netprobe"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// probeLinks probes the network to other machines until the server stops.
func (s *Server) probeLinks() {
	if s.awaitJoin(s.ctx) != nil {
		return
	}
	session := fmt.Sprintf("probe of chunkserver %d/%x", s.id, s.incarnation)
	s.prober.Run(s.ctx, netprobe.Config{
		Self:  netprobe.Peer{ID: s.id, Address: s.cfg.Address},
		Hello: wire.Hello{Role: wire.RoleChunkserver, Cluster: s.cluster, Session: session, Chunkserver: s.id},
		Dial:  s.cfg.Dial.To(wire.RoleChunkserver),
		Peers: s.listPeers,
	})
}

func (s *Server) listPeers() []netprobe.Peer {
	s.mu.Lock()
	defer s.mu.Unlock()
	peers := make([]netprobe.Peer, 0, len(s.peers))
	for id, p := range s.peers {
		peers = append(peers, netprobe.Peer{ID: id, Address: p.address, Silent: p.silent()})
	}
	return peers
}

// linkReports returns the results of the probes, for a heartbeat.
func (s *Server) linkReports() []meter.Link {
	links := s.prober.Links()
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, l := range links {
		p := s.peers[chunk.ChunkserverID(l.To)]
		if p == nil || p.silent() {
			continue
		}
		if at := p.answered.Load(); at != nil {
			links[i].Silent = uint64(max(1, time.Since(*at).Microseconds()))
		}
	}
	return links
}
