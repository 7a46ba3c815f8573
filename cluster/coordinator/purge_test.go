package coordinator

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/mutants"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
)

// A trioRig is a rig with three servers. Its node is the leader.
type trioRig struct {
	*rig
	nodes    []*cluster.Node
	disputed atomic.Uint64 // the volume whose purge orders reach the other servers without their views
}

// A spoiledConn implements trioRig.disputed.
type spoiledConn struct {
	net.Conn
	disputed *atomic.Uint64
}

func (c spoiledConn) Write(p []byte) (int, error) {
	if bytes.Contains(p, fmt.Appendf(nil, `"Order":{"Volume":%d,`, c.disputed.Load())) {
		p = bytes.Replace(p, []byte(`"Views"`), []byte(`"Other"`), 1)
	}
	return c.Conn.Write(p)
}

func newTrioRig(t *testing.T) *trioRig {
	r := &trioRig{rig: &rig{t: t, pool: newFakePool()}}
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := memnet.Dial(ctx, address)
		return spoiledConn{conn, &r.disputed}, err
	}
	listeners := []net.Listener{memnet.Listen(), memnet.Listen(), memnet.Listen()}
	var servers []cluster.Server
	for i, l := range listeners {
		servers = append(servers, cluster.Server{ID: fmt.Sprint("s", i), Raft: l.Addr().String()})
	}

	for i, l := range listeners {
		node, err := cluster.Open(cluster.Config{ID: servers[i].ID, Dir: t.TempDir(), Servers: servers, Listener: l, Dial: dial, Log: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { node.Close() })
		r.nodes = append(r.nodes, node)
	}
	r.elect()
	return r
}

func (r *trioRig) elect() {
	r.await("a leader", func() bool {
		i := slices.IndexFunc(r.nodes, func(n *cluster.Node) bool { return n.Status().State == "leader" })
		r.node = r.nodes[max(i, 0)]
		return i >= 0
	})
}

// makeGarbage creates a snapshot, and deletes it.
func (r *rig) makeGarbage(c *Coordinator, path string) {
	r.do(c, fsm.CreateSnapshot{User: fsm.Root, Path: path, Name: "s", UUID: uuid.New()}, fsm.DeleteSnapshot{User: fsm.Root, Path: path, Name: "s"})
}

func (r *rig) awaitDispute(c *Coordinator, path string) {
	r.await("the dispute about "+path, func() bool {
		failing, _ := c.FailingJobs()
		return len(failing) == 1 && failing[0].Volume == path && strings.Contains(failing[0].Err.Error(), "objects")
	})
}

func TestDisputeBlocksOnlyItsPurge(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newTrioRig(t)
		c, _ := r.lead()
		disputed, other := r.makeVolume(c, "/disputed", 4), r.makeVolume(c, "/other", 4)
		r.disputed.Store(uint64(disputed))
		r.makeGarbage(c, "/disputed")
		r.awaitDispute(c, "/disputed")

		r.makeGarbage(c, "/other")
		r.await("the other purge", func() bool { return r.pool.count(other) == 4 })
		if n := r.pool.count(disputed); n > 0 {
			t.Errorf("%d chunks were purged without a confirmation", n)
		}

		r.disputed.Store(0)
		r.await("the retry", r.idle)
	})
}

// If the leader ends in the middle of a purge, its successor needs a confirmation of its own.
func TestNextLeaderConfirmsPurgeAgain(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newTrioRig(t)
		c, depose := r.lead()
		id := r.makeVolume(c, "/v", 4)
		var ops atomic.Int32
		r.pool.onSubmit(func(ctx context.Context, _ chunk.Op) error {
			if ops.Add(1) > 2 {
				<-ctx.Done()
			}
			return ctx.Err()
		})
		r.makeGarbage(c, "/v")
		r.await("half of the purge", func() bool { return r.pool.count(id) == 2 })

		depose()
		r.node.Close()
		r.pool.onSubmit(nil)
		r.disputed.Store(uint64(id))
		r.elect()
		c, _ = r.lead()
		r.awaitDispute(c, "/v")
		if n := r.pool.count(id); n != 2 {
			t.Errorf("%d chunks were purged without a confirmation", n-2)
		}

		r.disputed.Store(0)
		r.await("the rest of the purge", r.idle)
	})
}

// Writes in a full pool wait for this purge, so it must not wait for a tick or a commit.
func TestPurgeForFullPoolIsConfirmed(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newTrioRig(t)
		c, _ := r.lead()
		id := r.makeVolume(c, "/v", 1)
		r.makeGarbage(c, "/v")
		if _, err := r.node.Apply(t.Context(), fsm.Attach{Path: "/v", Gateway: "g", Session: uuid.New()}); err != nil {
			t.Fatal(err)
		}
		r.await("the purge of the snapshot", r.idle)
		l, err := c.current()
		if err != nil {
			t.Fatal(err)
		}

		for _, disputed := range []chunk.VolumeID{id, 0} {
			r.disputed.Store(uint64(disputed))
			before, began := r.pool.count(id), time.Now()
			reply, err := l.chunkJobs.purgeOverwritten(t.Context(), wire.Overwritten{Volume: id, Chunks: []uint32{0}})
			purged := r.pool.count(id) > before
			if want := disputed == 0; purged != want || (len(reply.Views) > 0) != want {
				t.Errorf("confirmed: %t, purged: %t, with %d views and the error %v", want, purged, len(reply.Views), err)
			}
			if took := time.Since(began); purged && took > 0 {
				t.Errorf("the purge has waited for %v", took)
			}
		}
	})
}

// A drive in a full pool requests purges outside the leader's duties.
func TestNoPurgeBeginsBeforeTheAcceptance(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newTrioRig(t)
		c, _ := r.lead()
		id := r.makeVolume(c, "/v", 1)
		if _, err := r.node.Apply(t.Context(), fsm.Revive{Time: 1 << 50, Chunkservers: 1, Restore: true}); err != nil {
			t.Fatal(err)
		}

		m := newChunkJobs(&term{node: r.node}, nil)
		_, err := m.beginPurging(t.Context(), fsm.Purge{Volume: fsm.Volume{ID: id}}, chunk.CopysetRange{})
		if !errors.Is(err, fsm.ErrUnaccepted) || !errors.Is(err, wire.ErrUnavailable) {
			t.Errorf("the purge begins with the error %v", err)
		}
	})
}

// One primary calls all copysets clean, also those of the others. Another one fails, and the third hangs.
func TestPurgeSkipsCopysetsOnlyForTheirPrimary(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		var asked, vouched atomic.Int32
		r.pool.clean = func(ctx context.Context, req wire.FindClean) (all []chunk.CopysetID, err error) {
			switch asked.Add(1) % copies {
			case 0:
				return nil, chunk.ErrNotReady
			case 1:
				<-ctx.Done()
				return nil, ctx.Err()
			}
			vouched.Store(int32(len(req.Copysets)))
			for id := range chunk.CopysetID(poolSize) {
				all = append(all, id)
			}
			return all, nil
		}
		c, _ := r.lead()
		l, err := c.current()
		if err != nil {
			t.Fatal(err)
		}
		p := &purging{chunkJobs: l.chunkJobs, copysets: chunk.CopysetRange{Count: poolSize}}
		r.await("the copysets", func() bool { return l.chunkservers.reachable(p.copysets) == nil })

		skipped := poolSize - len(p.copysetsToVisit(t.Context()))
		if skipped == 0 || skipped != int(vouched.Load()) {
			t.Errorf("the purge skips %d copysets, but the primary that has replied has %d", skipped, vouched.Load())
		}

		p.job.Volume.Tombstone.Successor = 7
		if visited := len(p.copysetsToVisit(t.Context())); visited != poolSize {
			t.Errorf("only %d copysets get the tombstones of a moved volume", visited)
		}
	})
}

func TestPurgeMutants(t *testing.T) {
	const confirm = "m.node.ConfirmPurge(ctx, order)"
	mutants.Hunt{}.Catch(t, []mutants.Mutant{
		{Name: "job is not confirmed", By: "TestDisputeBlocksOnlyItsPurge", File: "purge.go", Old: confirm, New: "error(nil)"},
		{Name: "purge for a full pool is not confirmed", By: "TestPurgeForFullPoolIsConfirmed", File: "purge.go", Old: confirm, New: "error(nil)"},
		{Name: "purge for a full pool precedes the acceptance", By: "TestNoPurgeBeginsBeforeTheAcceptance", File: "purge.go", Old: "m.checkAccepted()", New: "error(nil)"},
	})
}
