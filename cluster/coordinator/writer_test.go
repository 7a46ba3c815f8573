package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/lease"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// fakeGateway has volumes open for writing, and goes on with their next numbers when it
// is told to.
type fakeGateway struct {
	wire.RejectAll
	name string
	conn *wire.Conn

	mu      sync.Mutex
	numbers map[uint64]chunk.Seq // at which it writes, by attachment
	cuts    int                  // that made it go on
	stands  chan struct{}        // nothing is answered before it is closed
}

// gateway connects a gateway to the leader, to which it sends heartbeats.
func (r *rig) gateway(name string) *fakeGateway {
	r.t.Helper()
	g := &fakeGateway{name: name, numbers: make(map[uint64]chunk.Seq), stands: make(chan struct{})}
	close(g.stands)
	hello := wire.Hello{Role: wire.RoleGateway, Session: name + "/" + uuid.NewString()}
	var err error
	if g.conn, err = wire.Dial(r.t.Context(), memnet.Dial, r.control, hello, g); err != nil {
		r.t.Fatal(err)
	}
	var alive sync.WaitGroup
	alive.Go(func() {
		for wire.Ask(context.Background(), g.conn, wire.KindRenew, wire.Renew{}, nil) == nil {
			time.Sleep(lease.Writer / 10)
		}
	})
	r.t.Cleanup(func() { g.conn.Close(); alive.Wait() })
	return g
}

// write attaches a volume as its writer.
func (g *fakeGateway) write(t *testing.T, path string) (attachment uint64) {
	t.Helper()
	var opened wire.Opened
	if err := wire.Ask(t.Context(), g.conn, wire.KindOpen, wire.Open{Path: path}, &opened); err != nil {
		t.Fatal(err)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.numbers[opened.Attachment] = opened.Stamp.Token.Seq
	return opened.Attachment
}

func (g *fakeGateway) Handle(r *wire.Request) {
	switch r.Kind {
	case wire.KindCut:
		wire.Answer(r, g.cut)
	case wire.KindRevoke:
		wire.Answer(r, func(ctx context.Context, _ wire.Revoke) (struct{}, error) { return struct{}{}, g.wait(ctx) })
	default:
		g.RejectAll.Handle(r)
	}
}

// wait returns when the gateway answers again.
func (g *fakeGateway) wait(ctx context.Context) error {
	g.mu.Lock()
	stands := g.stands
	g.mu.Unlock()
	select {
	case <-stands:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (g *fakeGateway) cut(ctx context.Context, req wire.Cut) (before chunk.Seq, err error) {
	if err := g.wait(ctx); err != nil {
		return 0, err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	before = g.numbers[req.Attachment]
	if next := req.Stamp.Token.Seq; next > before {
		g.numbers[req.Attachment] = next
		g.cuts++
	}
	return before, nil
}

// hasCut tells how often the gateway went on since it was asked last.
func (g *fakeGateway) hasCut() (cuts int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	cuts, g.cuts = g.cuts, 0
	return cuts
}

// stand has the gateway answer nothing until the function is called that it returns.
func (g *fakeGateway) stand() (goOn func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	stands := make(chan struct{})
	g.stands = stands
	return sync.OnceFunc(func() { close(stands) })
}

// A writer goes on with another number, and so begins new layers, only for a snapshot
// that comes about.
func TestOnlyASnapshotCutsTheWriter(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		r.makeVolume(c, "/v", 0)
		r.makeVolume(c, "/taken", 0)
		g := r.gateway("g")
		g.write(t, "/v")
		snapshot := func(user, name string) error {
			_, err := c.Do(t.Context(), fsm.CreateSnapshot{User: user, Path: "/v", Name: name, UUID: uuid.New()})
			return err
		}
		clone := func(user, destination string) error {
			_, err := c.Do(t.Context(), fsm.Clone{User: user, Path: "/v", Destination: destination, Lazy: true, UUID: uuid.New(), Hidden: uuid.New()})
			return err
		}
		for _, step := range []struct {
			what    string
			do      func() error
			refused fsm.Kind // 0: it is done
			cuts    int
		}{
			{"a snapshot", func() error { return snapshot(fsm.Root, "s") }, 0, 1},
			{"the same again", func() error { return snapshot(fsm.Root, "s") }, 0, 0},
			{"by another user", func() error { return snapshot("eve", "t") }, fsm.NotOwner, 0},
			{"a clone", func() error { return clone(fsm.Root, "/clone") }, 0, 1},
			{"the same clone again", func() error { return clone(fsm.Root, "/clone") }, 0, 0},
			{"to where something is", func() error { return clone(fsm.Root, "/taken") }, fsm.Exists, 0},
			{"a clone by another user", func() error { return clone("eve", "/eve") }, fsm.NotOwner, 0},
			{"one snapshot for many", func() error {
				failures := make(chan error)
				for range 20 {
					go func() { failures <- snapshot(fsm.Root, "many") }()
				}
				var all error
				for range 20 {
					all = errors.Join(all, <-failures)
				}
				return all
			}, 0, 1},
		} {
			err := step.do()
			if step.refused == 0 && err != nil || step.refused != 0 && !refused(err, step.refused) {
				t.Errorf("%s: %v", step.what, err)
			}
			if cuts := g.hasCut(); cuts != step.cuts {
				t.Errorf("%s: the writer went on %d times, want %d", step.what, cuts, step.cuts)
			}
		}
	})
}

// Of the requests that wait for a gateway that is slow only so many go on waiting.
// What doesn't concern it is answered as ever.
func TestSlowGatewayHoldsUpItsOwn(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		slow, other := r.gateway("slow"), r.gateway("other")
		const volumes = 4
		for i := range volumes {
			r.makeVolume(c, fmt.Sprint("/v", i), 0)
			slow.write(t, fmt.Sprint("/v", i))
		}
		r.makeVolume(c, "/other", 0)
		other.write(t, "/other")
		r.do(c, fsm.CreateSnapshot{User: fsm.Root, Path: "/v0", Name: "before", UUID: uuid.New()})
		goOn := slow.stand()
		defer goOn()

		const asked = maxQueued + 50
		answers := make(chan error, asked)
		for i := range asked {
			go func() {
				_, err := c.Do(t.Context(), fsm.CreateSnapshot{User: fsm.Root, Path: fmt.Sprint("/v", i%volumes), Name: fmt.Sprint("s", i), UUID: uuid.New()})
				answers <- err
			}()
		}
		for range asked - timebudget.MaxLongWaits {
			if err := <-answers; !errors.Is(err, cluster.ErrBusy) {
				t.Fatalf("a request that waits for the gateway returned: %v", err)
			}
		}
		r.do(c,
			fsm.CreateSnapshot{User: fsm.Root, Path: "/other", Name: "s", UUID: uuid.New()},
			fsm.CreateSnapshot{User: fsm.Root, Path: "/v0", Name: "before", UUID: uuid.New()})
		if _, err := c.Do(t.Context(), fsm.CreateSnapshot{User: fsm.Root, Path: "/v0", Name: "one more", UUID: uuid.New()}); !errors.Is(err, cluster.ErrBusy) {
			t.Errorf("one more is told: %v", err)
		}
		goOn()
		for range timebudget.MaxLongWaits {
			if err := <-answers; err != nil {
				t.Errorf("who has waited gets: %v", err)
			}
		}
	})
}
