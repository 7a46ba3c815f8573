package coordinator

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"go.uber.org/goleak"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/internal/sleep"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// virtual runs a test in virtual time, in parallel with others.
func virtual(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(turn.Isolate())
		test(t)
	})
}

// rig is a metadata cluster of one server, and a pool of chunkservers that
// hold no data but tell which operations reach them. Coordinators come and go.
type rig struct {
	t       *testing.T
	node    *cluster.Node
	pool    *fakePool
	control string // address of the latest coordinator

	stateLimit uint64 // of the next coordinator
}

func newRig(t *testing.T) *rig { return newRigWithLog(t, slog.DiscardHandler) }

func newRigWithLog(t *testing.T, log slog.Handler) *rig {
	t.Helper()
	listener := memnet.Listen()
	node, err := cluster.Open(cluster.Config{
		ID: "s1", Dir: t.TempDir(), Listener: listener, Log: slog.New(log), Timeout: 100 * time.Millisecond,
		Servers: []cluster.Server{{ID: "s1", Raft: listener.Addr().String()}},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := node.Close(); err != nil {
			t.Error(err)
		}
	})
	return &rig{t: t, node: node, pool: newFakePool()}
}

func newFakePool() *fakePool {
	return &fakePool{
		chunks: make(map[chunk.VolumeID]map[uint32]bool), fences: make(map[fencing]int), waits: make(map[chunk.CopysetID]bool),
		record: func(wire.StoreLiveness) error { return nil },
	}
}

// lead has a new coordinator lead, with chunkservers of its own, until the
// function that it returns is called, or the test ends.
func (r *rig) lead() (c *Coordinator, depose func()) {
	r.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	control := memnet.Listen()
	r.control = control.Addr().String()
	c = New(Config{Node: r.node, Log: slog.New(slog.DiscardHandler), Patience: time.Hour, StateLimit: r.stateLimit})
	var running sync.WaitGroup
	running.Go(func() {
		if err := c.Run(ctx, control); err != nil {
			r.t.Error(err)
		}
	})
	for i := range copies {
		running.Go(func() { r.pool.serve(ctx, r.control, i) })
	}
	depose = func() { cancel(); running.Wait() }
	r.t.Cleanup(depose)
	r.await("a leader, a pool, and the format", func() (ready bool) {
		_, err := c.current()
		r.node.ReadLocal(func(s *fsm.State) error {
			ready = err == nil && len(s.Pools()) > 0 && s.Format() == fsm.Format
			return nil
		})
		return ready
	})
	return c, depose
}

// do carries out commands that must succeed, and returns the last one's value.
func (r *rig) do(c *Coordinator, commands ...fsm.Command) (value any) {
	r.t.Helper()
	for _, command := range commands {
		var err error
		if value, err = c.Do(r.t.Context(), command); err != nil {
			r.t.Fatalf("%#v: %v", command, err)
		}
	}
	return value
}

func (r *rig) await(what string, done func() bool) {
	r.t.Helper()
	polltest.Await(r.t, what, done)
}

// idle reports whether the state asks for no work.
func (r *rig) idle() (idle bool) {
	r.node.ReadLocal(func(s *fsm.State) error {
		flatten, purge := s.Jobs()
		idle = flatten+purge == 0
		return nil
	})
	return idle
}

// makeVolume makes a volume that has some chunks.
func (r *rig) makeVolume(c *Coordinator, path string, chunks uint32) chunk.VolumeID {
	r.t.Helper()
	id := r.do(c, fsm.CreateVolume{User: fsm.Root, Path: path, Size: 1 << 30}).(fsm.Volume).ID
	r.pool.fill(id, chunks)
	return id
}

// cloneAndFlatten begins to flatten a new clone of a volume.
func (r *rig) cloneAndFlatten(c *Coordinator, path, destination string) chunk.VolumeID {
	r.t.Helper()
	task := r.do(c, fsm.Clone{User: fsm.Root, Path: path, Destination: destination, UUID: uuid.New(), Hidden: uuid.New()})
	return task.(fsm.Task).Volume
}

// fakePool is three chunkservers that agree without talking.
type fakePool struct {
	mu     sync.Mutex
	chunks map[chunk.VolumeID]map[uint32]bool // that have layers
	ops    []chunk.Op                         // carried out, in order
	fences map[fencing]int                    // how often they were carried out
	waits  map[chunk.CopysetID]bool           // copysets that carry out nothing

	rangeFences   []wire.FenceRanges // received, in order
	rangeFenceErr error              // the reply to them

	// flattenRefusals has the kinds of requests for a flatten that the chunkservers refuse.
	flattenRefusals map[wire.Kind]error

	// takes, if it is set, answers what volumes take. Without it the chunkservers refuse the request.
	takes func(wire.Space) wire.Spaced

	// clean, if it is set, returns the clean copysets. Without it the chunkservers refuse the request.
	clean func(context.Context, wire.FindClean) ([]chunk.CopysetID, error)

	// submitted, if it is set, is called for each operation before that is
	// carried out. With an error the operation is refused instead.
	submitted func(context.Context, chunk.Op) error

	// diff, if it is set, returns the error for a request to compare two views.
	diff func(context.Context) error

	// record answers a request to store a liveness record.
	record func(wire.StoreLiveness) error
}

// fencing is a fence against the writers of a volume, in one copyset.
type fencing struct {
	volume  chunk.VolumeID
	copyset chunk.CopysetID
}

// let says whether a copyset carries out anything.
func (p *fakePool) let(copyset chunk.CopysetID, work bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waits[copyset] = !work
}

// admit refuses an operation in a copyset that waits.
func (p *fakePool) admit(copyset chunk.CopysetID, op chunk.Op) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.waits[copyset] {
		return chunk.ErrNotReady
	}
	if op.Kind == chunk.OpFence {
		p.fences[fencing{op.Ref.Volume, copyset}]++
	}
	return nil
}

func (p *fakePool) fill(id chunk.VolumeID, chunks uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.chunks[id] = make(map[uint32]bool)
	for i := range chunks {
		p.chunks[id][i] = true
	}
}

// onSubmit replaces submitted.
func (p *fakePool) onSubmit(fn func(context.Context, chunk.Op) error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.submitted = fn
}

// list returns the chunks of volumes.
func (p *fakePool) list(_ context.Context, req wire.Chunks) ([]uint32, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	indices := []uint32{}
	for _, id := range req.Volumes {
		indices = slices.AppendSeq(indices, maps.Keys(p.chunks[id]))
	}
	return indices, nil
}

// count is the number of operations on a volume that were carried out.
func (p *fakePool) count(id chunk.VolumeID) (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, op := range p.ops {
		if op.Ref.Volume == id {
			n++
		}
	}
	return n
}

func (p *fakePool) submit(ctx context.Context, op chunk.Op) error {
	p.mu.Lock()
	submitted := p.submitted
	p.mu.Unlock()
	if submitted != nil {
		if err := submitted(ctx, op); err != nil {
			return err
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ops = append(p.ops, op)
	switch {
	case op.Kind == chunk.OpPurge && len(op.Views) == 0:
		delete(p.chunks[op.Ref.Volume], op.Ref.Index)
	case op.Kind == chunk.OpFlatten:
		if p.chunks[op.Ref.Volume] == nil {
			p.chunks[op.Ref.Volume] = make(map[uint32]bool)
		}
		p.chunks[op.Ref.Volume][op.Ref.Index] = true
	}
	return nil
}

// flatten executes the operations of a request, as a primary does.
func (p *fakePool) flatten(ctx context.Context, req wire.Flatten) (wire.Flattened, error) {
	for _, index := range req.Chunks {
		op := chunk.Op{Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: req.Volume, Index: index}, Len: chunk.MaxOp}
		for ; op.Off < chunk.Size; op.Off += chunk.MaxOp {
			if err := p.execute(ctx, req.Copyset, op); err != nil {
				return wire.Flattened{}, err
			}
		}
	}
	return wire.Flattened{Chunks: len(req.Chunks)}, nil
}

// purge purges all chunks of a volume in one copyset. It takes each volume for its own root.
func (p *fakePool) purge(ctx context.Context, req wire.Purge) (done wire.Purged, err error) {
	op := chunk.Op{Kind: chunk.OpPurge, UpTo: req.UpTo}
	for _, key := range req.Views {
		view, _, err := chunk.ParseView(key)
		if err != nil {
			return done, err
		}
		op.Views = append(op.Views, view)
	}

	indices, _ := p.list(ctx, wire.Chunks{Volumes: []chunk.VolumeID{req.Volume}})
	for _, index := range indices {
		if chunk.Locate(req.Volume, index, poolSize) != req.Copyset {
			continue
		}
		op.Ref = chunk.Ref{Volume: req.Volume, Index: index}
		if err := p.execute(ctx, req.Copyset, op); err != nil {
			return done, err
		}
		done.Chunks++
	}
	return done, nil
}

// execute carries out an operation, unless its copyset waits.
func (p *fakePool) execute(ctx context.Context, copyset chunk.CopysetID, op chunk.Op) error {
	if err := p.admit(copyset, op); err != nil {
		return err
	}
	return p.submit(ctx, op)
}

// serve is a chunkserver's session with a leader.
func (p *fakePool) serve(ctx context.Context, address string, i int) {
	store := uuid.NewSHA1(uuid.Nil, []byte{byte(i)}).String()
	for ctx.Err() == nil {
		conn, err := wire.Dial(ctx, memnet.Dial, address, wire.Hello{Role: wire.RoleChunkserver, Session: store}, fakeChunkserver{p})
		if err == nil {
			req := wire.Register{Store: store, Incarnation: 1, Address: "fake", RangeFences: true}
			if wire.Ask(ctx, conn, wire.KindRegister, req, nil) == nil {
				select {
				case <-ctx.Done():
				case <-conn.Done():
				}
			}
			conn.Close()
			<-conn.Done()
		}
		sleep.For(ctx, 50*time.Millisecond)
	}
}

type fakeChunkserver struct{ *fakePool }

func (fakeChunkserver) Closed(*wire.Conn, error) {}

func (f fakeChunkserver) Handle(r *wire.Request) {
	switch r.Kind {
	case wire.KindConfigure:
		wire.Answer(r, func(context.Context, wire.Configure) (struct{}, error) { return struct{}{}, nil })
	case wire.KindChunks:
		wire.Answer(r, f.list)
	case wire.KindSubmit:
		r.Go(func(ctx context.Context) {
			request, err := r.Submit()
			if err == nil {
				err = f.execute(ctx, request.Copyset, request.Op)
			}
			if err != nil {
				r.Refuse(err)
				return
			}
			r.Reply(nil, nil)
		})
	case wire.KindFlatten, wire.KindCheckedFlatten:
		if err := f.flattenRefusals[r.Kind]; err != nil {
			r.Refuse(err)
			return
		}
		wire.Answer(r, f.flatten)
	case wire.KindPurge:
		wire.Answer(r, f.purge)
	case wire.KindStoreLiveness:
		f.mu.Lock()
		record := f.record
		f.mu.Unlock()
		wire.Answer(r, func(_ context.Context, q wire.StoreLiveness) (struct{}, error) { return struct{}{}, record(q) })
	case wire.KindFenceRanges:
		wire.Answer(r, f.fenceRanges)
	case wire.KindFindClean:
		if f.clean == nil {
			wire.RejectAll{}.Handle(r)
			return
		}
		wire.Answer(r, f.clean)
	case wire.KindDiff:
		if f.diff == nil {
			wire.RejectAll{}.Handle(r)
			return
		}
		r.Go(func(ctx context.Context) { r.Refuse(f.diff(ctx)) })
	case wire.KindSpace:
		f.mu.Lock()
		takes := f.takes
		f.mu.Unlock()
		if takes == nil {
			wire.RejectAll{}.Handle(r)
			return
		}
		wire.Answer(r, func(_ context.Context, q wire.Space) (wire.Spaced, error) { return takes(q), nil })
	default:
		wire.RejectAll{}.Handle(r)
	}
}
