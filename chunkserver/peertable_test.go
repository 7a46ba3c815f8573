package chunkserver

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/mesh"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/internal/hosts"
)

// newMachine returns a cell whose chunkservers share one IP address.
func newMachine(t *testing.T, n int) *cell {
	c := newCell(t, n)
	for i, h := range c.hosts {
		h.address = fmt.Sprintf("%s:%d", hosts.Of(c.address), 100+i)
	}
	c.restart()
	return c
}

// configureSparse sends a configuration to all chunkservers. It lists a further machine with so many
// drives that each chunkserver keeps only one spare connection, to the cell's newest one.
func (c *cell) configureSparse(epoch chunk.Epoch, members ...chunk.ChunkserverID) {
	c.t.Helper()
	config := c.config(0, epoch, 1)
	req := wire.Configure{Peers: make(map[chunk.ChunkserverID]string)}
	for _, m := range config.Members {
		req.Peers[m.Chunkserver] = c.session(m.Chunkserver).Address
	}
	for port := range chunk.ChunkserverID(mesh.MaxSpares) {
		req.Peers[100+port] = fmt.Sprint("127.9.9.9:", port)
	}

	config.Members = slices.DeleteFunc(config.Members, func(m chunk.Member) bool { return !slices.Contains(members, m.Chunkserver) })
	req.Copysets = []chunk.Copyset{config}
	for i := range c.hosts {
		if err := c.ask(chunk.ChunkserverID(i+1), wire.KindConfigure, req, nil); err != nil {
			c.t.Fatal(err)
		}
	}
}

// awaitPeers waits until chunkserver 1 and its copyset hold connections to exactly the given chunkservers.
func (c *cell) awaitPeers(want ...chunk.ChunkserverID) {
	c.t.Helper()
	s := c.hosts[0].server
	copyset := s.known(0)
	polltest.Await(c.t, fmt.Sprint("connections to ", want), func() bool {
		ofServer := slices.Sorted(maps.Keys(s.connected()))
		copyset.mu.Lock()
		defer copyset.mu.Unlock()
		ofCopyset := slices.Sorted(maps.Keys(copyset.links))
		return slices.Equal(ofServer, want) && slices.Equal(ofCopyset, want)
	})
}

func TestPeersFollowCopysets(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newMachine(t, 5)
		client := cell.client(1)
		start := time.Now()
		cell.configureSparse(1, 1, 2, 3)
		client.mustWrite(0, 1, 0, 1)
		if waited := time.Since(start); waited >= pingPeriod/2 {
			t.Errorf("the first write waited %v of virtual time for its connections", waited)
		}
		cell.awaitPeers(2, 3, 5)

		conn := cell.hosts[0].server.link(3)
		cell.configureSparse(2, 1, 2)
		cell.awaitPeers(2, 5)
		if conn.Err() == nil {
			t.Error("the connection to the former member is open")
		}
		client.mustWrite(0, 2, 0, 2)

		// Chunkserver 5 answers pings although it has no connection to the caller.
		time.Sleep(2 * seldom * pingPeriod)
		if silent := cell.hosts[0].server.silent(); len(silent) > 0 {
			t.Errorf("chunkservers %v are silent", silent)
		}
	})
}

func TestSilentSpareStaysUntilItReplies(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newMachine(t, 4)
		s := cell.hosts[0].server
		cell.configureSparse(1, 1, 2)
		cell.awaitPeers(2, 4)

		old := cell.session(4).Incarnation
		cell.hosts[3].stop()
		time.Sleep(2 * seldom * pingPeriod)
		cell.awaitPeers(2, 3, 4)
		for range seldom {
			time.Sleep(pingPeriod)
			if silent := s.silent(); !slices.Equal(silent, []chunk.ChunkserverID{4}) {
				t.Fatalf("chunkservers %v are silent, want 4", silent)
			}
		}

		cell.hosts[3].start()
		cell.process(4, old)
		cell.configureSparse(2, 1, 2)
		cell.awaitPeers(2, 4)
	})
}

// The goroutine of a former peer may still run when the same chunkserver has become a peer again.
func TestFormerPeerLeavesNewConnection(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newMachine(t, 3)
		s := cell.hosts[0].server
		cell.configureSparse(1, 1, 2)
		cell.awaitPeers(2, 3)
		closed := cell.client(2).conn
		closed.Close()

		former := newPeer(s, 2, s.addressOf(2))
		former.leave()
		s.linked(former, closed)
		s.unlinked(former)

		cell.client(1).mustWrite(0, 1, 0, 1)
	})
}
