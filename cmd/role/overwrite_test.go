package role

import (
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// overwriteOwned writes the first ownedBytes of a volume with a new stamp, and calls step before each part.
func (v *views) overwriteOwned(path string, step func(part int)) {
	v.t.Helper()
	m := v.attach(path)
	v.stamp++
	for part := range ownedBytes / chunk.PartSize {
		step(part)
		off := uint64(part) * chunk.PartSize
		v.must(m.writer.WriteAt(v.ctx, stamped(v.stamp, chunk.PartBlocks), off), "overwrite %s at %d", path, off)
		m.head[off] = v.stamp
	}
}

// newLayer gives a volume a new layer, with a snapshot that it deletes again.
func (v *views) newLayer(path string) {
	v.snapshot(path, "s")
	v.deleteSnapshot(path, "s")
	v.gone(path, "s")
}

// Overwrites in a new layer survive the failure of the leader and of a primary, while they wait for purges. The resync
// that follows ends although the purges continue.
func TestOverwritesAmongFailuresInFullPool(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v, _ := startSmall(t, 144, 144, 144)
		v.places = []uint64{0, mib, ownedBytes - chunk.PartSize}
		v.create("/db", 1)
		v.overwriteOwned("/db", func(int) {})
		v.grow("/db", chunk.Size)

		v.newLayer("/db")
		leader := v.leader()
		v.overwriteOwned("/db", func(part int) {
			if part == 4 {
				v.stop(&v.servers[leader])
			}
		})
		v.startServer(leader)

		for i := range v.chunkservers { // one of them is the primary
			v.newLayer("/db")
			v.overwriteOwned("/db", func(part int) {
				if part == 4 {
					v.stop(&v.chunkservers[i])
				}
			})
			v.startChunkserver(i)
			v.awaitPool("default", "to have all replicas", func(p client.Pool) bool {
				v.newLayer("/db")
				v.overwriteOwned("/db", func(int) { time.Sleep(100 * time.Millisecond) })
				return p.Degraded == 0 && p.Unavailable == 0
			})
		}
		v.compare()
	})
}

// The leader reports no views for a volume without a writer. A primary that has asked during that time must ask again
// for the next attachment, although that continues with the same sequence number.
func TestOverwritesAfterReattachInFullPool(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v, _ := startSmall(t, 48, 48, 48)
		v.places = []uint64{0, mib, ownedBytes - chunk.PartSize}
		v.create("/db", 1)
		v.overwriteOwned("/db", func(int) {})
		end := v.grow("/db", ownedBytes)
		v.detach("/db")
		v.grow("/db", end) // uses up the extra portion of a new attachment

		v.newLayer("/db")
		v.write("/db", 0)
		v.detach("/db")
		time.Sleep(3 * time.Second) // the primary asks the leader to purge the block that the write has replaced

		// The first refusal now fails a write, as it does once other writes of the volume have waited for the timeout.
		v.attach("/db").writer.SetSpaceTimeout(0)
		v.overwriteOwned("/db", func(int) {})
		v.compare()
	})
}

// An overwrite that needs a purge waits through an outage that blocks the purge, if its volume has no portion left.
func TestOverwritesWaitForABlockedPurge(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		const outage = 25 * time.Second
		v, _ := startSmall(t, 48, 48, 48)
		v.places = []uint64{0, ownedBytes - chunk.PartSize}
		v.create("/db", 1)
		v.overwriteOwned("/db", func(int) {})
		v.grow("/db", ownedBytes)
		v.newLayer("/db")
		v.write("/db", 0) // the primary learns the volume's views

		for i := range v.servers {
			v.stop(&v.servers[i])
		}
		m := v.attach("/db")
		v.stamp++
		written := make(chan error, 1)
		go func() { written <- m.writer.WriteAt(v.ctx, stamped(v.stamp, ownedBytes/chunk.BlockSize), 0) }()
		select {
		case err := <-written:
			t.Fatalf("the overwrite has not waited for the purge: %v", err)
		case <-time.After(outage):
		}

		for i := range v.servers {
			v.startServer(i)
		}
		v.must(<-written, "the overwrite after the outage")
		for _, off := range v.places {
			m.head[off] = v.stamp
		}
		v.compare()
	})
}

// The leader purges nothing in the target of a move, whose head does not show the twins of earlier snapshots. After the
// move, the volume overwrites its blocks in a full pool.
func TestOverwritesAndMoves(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v, _ := startSmall(t, 48, 48, 48)
		v.places = []uint64{0}
		m := &moving{views: v}
		m.moverGateway.name = "mover"
		m.moverGateway.restart(v.fleet)
		m.createPool("fast", "", 1)
		m.create("/v", 1)
		m.write("/v", 0)
		m.snapshot("/v", "old")
		m.overwriteOwned("/v", func(int) {})
		m.detach("/v")
		m.at = func(point string) {
			if point == "after AdvanceMove" {
				m.reportTarget()
			}
		}
		m.move("fast")
		m.compare()

		m.deleteSnapshot("/v", "old")
		m.await("the purges", m.idle)
		m.grow("/v", ownedBytes)
		m.overwriteOwned("/v", func(int) {})
		m.compare()
	})
}

// reportTarget tells the leader, as a primary does, that the first chunk of the move's target was overwritten.
func (m *moving) reportTarget() {
	leader := m.leader()
	var target chunk.VolumeID
	err := m.servers[leader].server.node.ReadLocal(func(s *fsm.State) error {
		target = s.Moving()[0].Move.Target
		return nil
	})
	m.must(err, "find the target")
	hello := wire.Hello{Role: wire.RoleChunkserver, Session: "primary"}
	conn, err := wire.Dial(m.ctx, dialerOf(m.t), address.Controls(m.addresses)[leader], hello, wire.RejectAll{})
	m.must(err, "connect to the leader")
	defer conn.Close()
	var reply wire.VolumeViews
	m.must(wire.Ask(m.ctx, conn, wire.KindOverwritten, wire.Overwritten{Volume: target, Chunks: []uint32{0}}, &reply), "report")
	if len(reply.Views) > 0 {
		m.t.Errorf("the leader permits loans in the target, with %d views", len(reply.Views))
	}
}
