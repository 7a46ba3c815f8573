package chunkserver

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A chunkserver that has left the cluster is not called any more, until it is back.
func TestPeersLeave(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 2)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		client.mustWrite(0, 1, 0, 1)
		conn := cell.hosts[0].server.link(2)
		if err := cell.ask(1, wire.KindConfigure, wire.Configure{Peers: map[chunk.ChunkserverID]string{1: "here"}}, nil); err != nil {
			t.Fatal(err)
		}
		<-conn.Done()
		if cell.hosts[0].server.link(2) != nil {
			t.Error("the peer is still there")
		}
		cell.configure(cell.config(0, 2, 1))
		client.mustWrite(0, 2, 0, 2)
	})
}

// What a leader has said of peers is not undone by an earlier request that is worked on later.
func TestLateWordOfPeers(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 2)
		s := cell.hosts[0].server
		earlier := s.configureSeq.Add(1)
		cell.configure(cell.config(0, 1, 1))
		cell.client(1).mustWrite(0, 1, 0, 1)
		if _, err := s.configure(t.Context(), wire.Configure{}, earlier); err != nil || s.link(2) == nil {
			t.Errorf("the peer is forgotten: %v", err)
		}
	})
}

// A chunkserver pings the members of its copysets in every period, except while all are idle.
func TestIdleChunkserverPingsRarely(t *testing.T) {
	t.Parallel()
	s := &Server{id: 1, peers: map[chunk.ChunkserverID]*peer{2: {id: 2}}}
	c := newCopyset(s, chunk.CopysetState{})
	c.members.Store(&[]chunk.Member{{Chunkserver: 1}, {Chunkserver: 2}})
	s.copysets = map[chunk.CopysetID]*copyset{0: c}
	pings := func(before func()) (n int) {
		for period := range seldom {
			before()
			n += len(s.due(period))
		}
		return n
	}
	if busy, idle := pings(c.tick), pings(func() {}); busy != seldom || idle != seldom/idlePeriods {
		t.Errorf("%d pings while busy and %d while idle, want %d and %d", busy, idle, seldom, seldom/idlePeriods)
	}
	s.peers[2].missed.Store(1)
	if n := pings(func() {}); n != seldom {
		t.Errorf("%d pings to a peer that has missed one, want %d", n, seldom)
	}
}
