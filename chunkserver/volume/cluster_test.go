package volume

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

func TestMain(m *testing.M) {
	buffer.Spoil(true)
	goleak.VerifyTestMain(m)
}

const (
	testVolume = chunk.VolumeID(7)
	copysets   = 8
)

// tester is what *testing.T, *testing.B and *rapid.T have in common.
type tester interface {
	Helper()
	Fatal(...any)
	Fatalf(string, ...any)
	Cleanup(func())
	Context() context.Context
}

// cluster is an in-memory cluster behind real connections: metadata servers m1 and m2,
// chunkservers c1 to c3, and one volume. The data of a copyset's replicas is stored once. Epochs,
// primaries, tokens, layers and views behave as in production.
type cluster struct {
	network network
	tb      tester
	hosts   map[string]*host

	mu       sync.Mutex
	leader   string
	set      []chunk.Copyset
	volume   wire.Volume
	parent   *chunk.View
	lineage  chunk.Lineage
	seq      chunk.Seq
	last     uint64 // attachment
	attached map[uint64]bool
	orphans  []uint64   // attachments that the gateway said last that it does not have
	gateway  *wire.Conn // of the latest gateway that came to the leader
	blocks   map[blockID]map[chunk.Seq][]byte
	tokens   map[chunk.CopysetID]chunk.Token
	applied  []chunk.Token // of every operation, in order
	maps     int           // readings of the map
	resumes  int
	resume   func() error                     // decides on resumes, if set
	fault    func(*chunk.Op) (fault, error)   // decides on operations, if set
	onRead   func(*wire.Read) (refusal error) // decides on reads, if set
	onOpen   func()                           // is called, without mu, before an attachment is given, if set
	led      int                              // connections that gateways have made to leaders
	renewed  func()                           // called on each heartbeat, if set
	onMap    func() error                     // refuses readings of the map, if set
	diffs    int                              // how often they told
	reads    int                              // how often chunkservers were asked about single chunks
	onDiff   func()                           // is called, without mu, between the making of an answer and the answering, if set

	onTrimQuery func() (refusal error) // decides on trim queries, if set

	snapshots []frozen
	pending   []pendingOp
}

// A pendingOp is an operation that has met the fault delay or postpone.
type pendingOp struct {
	wire.Submit
	fault fault
}

// frozen is a snapshot, and what it had when it was taken.
type frozen struct {
	view    *chunk.View
	content map[blockID]string // without zeros
}

type blockID struct {
	ref chunk.Ref
	at  uint32
}

// A fault is what happens to an operation that arrives.
type fault int

const (
	carryOut    fault = iota
	loseRequest       // the connection is lost before it is carried out
	loseReply         // the connection is lost after it has been carried out
	hang              // it is never carried out nor answered
	delay             // it is ordered and its connection is lost, but only commit carries it out
	postpone          // like delay, but a resync defers it, so reads do not wait for it
)

// host is where a server listens. Its name is its address.
type host struct {
	name    string
	c       *cluster
	greeted func() // called before the handshake reply; must be set before the first connection

	stale atomic.Pointer[host] // the next dial reaches that host instead

	mu     sync.Mutex
	addr   string // "" while it is down
	cancel context.CancelFunc
	done   chan struct{}
	conns  []net.Conn // that were dialed
}

// A network connects the hosts and gateways of a cluster.
type network struct {
	listen func() (net.Listener, error)
	dial   wire.Dialer
}

var (
	loopback = network{func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") }, wire.DialTCP}
	inMemory = network{func() (net.Listener, error) { return memnet.Listen(), nil }, memnet.Dial} // for virtual time
)

func newCluster(tb tester, size uint64, layout chunk.Layout) *cluster {
	return newClusterOn(loopback, tb, size, layout)
}

func newClusterOn(n network, tb tester, size uint64, layout chunk.Layout) *cluster {
	c := &cluster{
		network:  n,
		tb:       tb,
		hosts:    make(map[string]*host),
		leader:   "m1",
		volume:   wire.Volume{ID: testVolume, Root: testVolume, Size: size, Layout: layout},
		lineage:  chunk.NewLineage(),
		seq:      1,
		attached: make(map[uint64]bool),
		blocks:   make(map[blockID]map[chunk.Seq][]byte),
		tokens:   make(map[chunk.CopysetID]chunk.Token),
	}
	for i := range copysets {
		c.set = append(c.set, chunk.Copyset{ID: chunk.CopysetID(i), Epoch: 1, Primary: chunk.ChunkserverID(i%3 + 1)})
	}
	for _, name := range []string{"m1", "m2", "c1", "c2", "c3"} {
		h := &host{name: name, c: c}
		c.hosts[name] = h
		h.up()
	}
	tb.Cleanup(func() {
		for _, h := range c.hosts {
			h.down()
		}
	})
	return c
}

// up starts a server at the host.
func (h *host) up() {
	ln, err := h.c.network.listen()
	if err != nil {
		h.c.tb.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	server := &wire.Server{Accept: h.accept, Log: slog.New(slog.DiscardHandler)}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.addr, h.cancel, h.done = ln.Addr().String(), cancel, make(chan struct{})
	done := h.done
	go func() {
		defer close(done)
		server.Serve(ctx, ln)
	}()
}

// down stops the server and returns when nothing of it runs.
func (h *host) down() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.addr == "" {
		return
	}
	h.cancel()
	<-h.done
	h.addr = ""
}

// cut closes every connection that was made to the host.
func (h *host) cut() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, nc := range h.conns {
		nc.Close()
	}
	h.conns = nil
}

func (c *cluster) dial(ctx context.Context, address string) (net.Conn, error) {
	h := c.hosts[address]
	if stale := h.stale.Swap(nil); stale != nil {
		h = stale
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.addr == "" {
		return nil, errors.New("connection refused")
	}
	nc, err := h.c.network.dial(ctx, h.addr)
	if err == nil {
		h.conns = append(h.conns, nc)
	}
	return nc, err
}

// session begins a session that ends with the test.
func (c *cluster) session() *Session {
	s, err := Connect(Config{
		Servers: []string{"m2", "m1"},
		Gateway: "gw",
		Run:     fmt.Sprint(time.Now().UnixNano()),
		Dial:    c.dial,
		Log:     slog.New(slog.DiscardHandler),
	})
	if err != nil {
		c.tb.Fatal(err)
	}
	c.tb.Cleanup(s.Close)
	return s
}

// attach begins a session and attaches the volume for writing.
func (c *cluster) attach() *Volume {
	v, err := c.session().Attach(c.tb.Context(), wire.Open{Path: "/v"})
	if err != nil {
		c.tb.Fatal(err)
	}
	return v
}

func (h *host) accept(conn *wire.Conn, hello wire.Hello) (wire.Handler, error) {
	c := h.c
	if h.greeted != nil {
		h.greeted()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if hello.Role != wire.RoleGateway {
		return nil, fmt.Errorf("%w: role %q", chunk.ErrInvalid, hello.Role)
	}
	if h.name[0] == 'c' {
		id := chunk.ChunkserverID(h.name[1] - '0')
		return chunkserver{c, id, h}, hello.Check(hello.Cluster, id, false)
	}
	if c.leader != h.name {
		return nil, wire.NotLeader(c.leader)
	}
	c.gateway = conn
	c.led++
	return metadata{c}, nil
}

// stamp is what a writer of the attachment stamps with. mu must be held.
func (c *cluster) stamp(attachment uint64) wire.Stamp {
	view := chunk.NewView(testVolume, c.lineage, c.parent)
	return wire.Stamp{Token: chunk.Token{Attachment: attachment, Seq: c.seq}, View: []byte(view.Key())}
}

// cut advances the writer's sequence number, and returns the previous one.
func (c *cluster) cut(ctx context.Context, seq chunk.Seq) (before chunk.Seq, err error) {
	c.mu.Lock()
	conn, next := c.gateway, c.stamp(c.last)
	c.mu.Unlock()
	next.Token.Seq = seq
	err = wire.Ask(ctx, conn, wire.KindCut, wire.Cut{Attachment: next.Token.Attachment, Stamp: next}, &before)
	return before, err
}

// snapshot takes a snapshot as the leader does.
func (c *cluster) snapshot(ctx context.Context) error {
	for {
		c.mu.Lock()
		next := c.seq + 1
		c.mu.Unlock()
		before, err := c.cut(ctx, next)
		if err != nil {
			return err
		}
		if c.freeze(before, next) {
			return nil
		}
	}
}

// freeze commits the snapshot of a cut, unless the writer or the volume already had that number.
func (c *cluster) freeze(before, next chunk.Seq) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if before >= next || c.seq >= next {
		c.seq = max(c.seq, before)
		return false
	}
	view := chunk.NewView(testVolume, c.lineage.Freeze(c.seq), c.parent)
	c.snapshots = append(c.snapshots, frozen{view, c.content(view)})
	c.seq = next
	return true
}

// content is what a view sees. mu must be held.
func (c *cluster) content(view *chunk.View) map[blockID]string {
	content := make(map[blockID]string)
	for id := range c.blocks {
		if block := c.block(view, id.ref.Index, id.at); block != nil {
			content[id] = string(block)
		}
	}
	return content
}

// changed lists the snapshots whose content has changed.
func (c *cluster) changed() (changed []int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, s := range c.snapshots {
		if !maps.Equal(s.content, c.content(s.view)) {
			changed = append(changed, i)
		}
	}
	return changed
}

// lead makes another server the leader and drops the sessions of the old one.
func (c *cluster) lead(name string) {
	c.mu.Lock()
	old := c.leader
	c.leader = name
	c.mu.Unlock()
	c.hosts[old].cut()
}

// move gives a copyset a new epoch and primary.
func (c *cluster) move(id int, primary chunk.ChunkserverID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.set[id].Epoch++
	c.set[id].Primary = primary
}

// depose moves all primaries off a chunkserver, and notifies the gateway.
func (c *cluster) depose(chunkserver chunk.ChunkserverID) {
	c.tb.Helper()
	for id, set := range c.set {
		if set.Primary == chunkserver {
			c.move(id, chunkserver%3+1)
		}
	}
	m, _ := c.readMap()
	body, err := json.Marshal(m)
	if err != nil {
		c.tb.Fatal(err)
	}
	c.gateway.Tell(wire.KindMapped, body, nil)
}

// call sends a request from the leader to the gateway.
func (c *cluster) call(ctx context.Context, kind wire.Kind, req any) error {
	c.mu.Lock()
	conn := c.gateway
	c.mu.Unlock()
	return wire.Ask(ctx, conn, kind, req, nil)
}

// metadata is the leader's end of a session. It does not check which volume a path refers to.
type metadata struct{ c *cluster }

func (metadata) Closed(*wire.Conn, error) {}

func (m metadata) Handle(r *wire.Request) {
	c := m.c
	switch r.Kind {
	case wire.KindHeld:
		wire.Answer(r, func(_ context.Context, req wire.Held) (struct{}, error) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.orphans = nil
			for id := range c.attached {
				if !slices.Contains(req.Attachments, id) {
					c.orphans = append(c.orphans, id)
				}
			}
			return struct{}{}, nil
		})
	case wire.KindRenew:
		wire.Answer(r, func(_ context.Context, sign wire.Renew) (answer wire.Renewed, err error) {
			c.mu.Lock()
			defer c.mu.Unlock()
			if c.renewed != nil {
				c.renewed()
			}
			answer.Ended = slices.DeleteFunc(sign.Readers, func(id uint64) bool { return c.attached[id] })
			return answer, nil
		})
	case wire.KindList:
		wire.Answer(r, func(context.Context, struct{}) ([]string, error) { return []string{"/v", "/v@s"}, nil })
	case wire.KindOwn:
		wire.Answer(r, func(_ context.Context, req wire.Own) ([]string, error) {
			if req.User != c.volume.User {
				return nil, nil
			}
			return []string{"/v", "/v@s"}, nil
		})
	case wire.KindStat:
		wire.Answer(r, func(_ context.Context, req wire.Open) (wire.Volume, error) {
			if req.Path != "/v" {
				return wire.Volume{}, wire.ErrNotExist
			}
			return c.volume, nil
		})
	case wire.KindMap:
		wire.Answer(r, func(context.Context, struct{}) (wire.Map, error) { return c.readMap() })
	case wire.KindOpen:
		wire.Answer(r, func(_ context.Context, req wire.Open) (wire.Opened, error) { return c.open(req) })
	case wire.KindRelease:
		wire.Answer(r, func(_ context.Context, req wire.Release) (struct{}, error) {
			c.mu.Lock()
			defer c.mu.Unlock()
			delete(c.attached, req.Attachment)
			return struct{}{}, nil
		})
	case wire.KindResume:
		wire.Answer(r, func(_ context.Context, req wire.Resume) (wire.Stamp, error) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.resumes++
			if c.resume != nil {
				if err := c.resume(); err != nil {
					return wire.Stamp{}, err
				}
			}
			if !c.attached[req.Attachment] {
				return wire.Stamp{}, wire.ErrNotExist
			}
			if req.Seq > c.seq+1 {
				return wire.Stamp{}, fmt.Errorf("%w: the writer is at %d, the volume at %d", chunk.ErrInvalid, req.Seq, c.seq)
			}
			c.seq = max(c.seq, req.Seq)
			return c.stamp(req.Attachment), nil
		})
	default:
		r.Refuse(fmt.Errorf("%w: kind %d", chunk.ErrInvalid, r.Kind))
	}
}

func (c *cluster) readMap() (wire.Map, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.maps++
	m := wire.Map{
		Copysets: slices.Clone(c.set),
		Peers:    map[chunk.ChunkserverID]string{1: "c1", 2: "c2", 3: "c3"},
	}
	if c.onMap != nil {
		return m, c.onMap()
	}
	return m, nil
}

func (c *cluster) open(req wire.Open) (wire.Opened, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if req.Path != "/v" {
		return wire.Opened{}, wire.ErrNotExist
	}
	vol := c.volume
	vol.ReadOnly = req.ReadOnly
	if onOpen := c.onOpen; onOpen != nil {
		c.mu.Unlock()
		onOpen()
		c.mu.Lock()
	}
	c.last++
	c.attached[c.last] = true
	for i := range c.set {
		c.tokens[chunk.CopysetID(i)] = chunk.Token{Attachment: c.last, Seq: 0}
	}
	return wire.Opened{Attachment: c.last, Volume: vol, Stamp: c.stamp(c.last)}, nil
}

// chunkserver is a chunkserver's end of a connection.
type chunkserver struct {
	c    *cluster
	id   chunk.ChunkserverID
	host *host
}

func (chunkserver) Closed(*wire.Conn, error) {}

func (n chunkserver) Handle(r *wire.Request) {
	n.c.mu.Lock()
	defer n.c.mu.Unlock()
	switch r.Kind {
	case wire.KindSubmit:
		n.submit(r)
	case wire.KindRead, wire.KindExtents:
		n.c.reads++
		n.read(r)
	case wire.KindBarrier:
		n.barrier(r)
	case wire.KindTrimQuery:
		n.queryTrim(r)
	case wire.KindDiff:
		n.diff(r)
	default:
		r.Refuse(fmt.Errorf("%w: kind %d", chunk.ErrInvalid, r.Kind))
	}
}

// diff answers what differs in the chunks of some copysets. c.mu must be held.
func (n chunkserver) diff(r *wire.Request) {
	c := n.c
	req, err := wire.ParseDiff(r.Payload)
	for id, epoch := range req.Epochs {
		if err == nil {
			err = n.serves(id, epoch)
		}
		if err == nil && req.Token != (chunk.Token{}) && req.Token.Compare(c.tokens[id]) < 0 {
			err = chunk.ErrFenced
		}
	}
	if err != nil {
		r.Refuse(err)
		return
	}
	differ := make(map[uint32]*chunk.BlockSet)
	for id := range c.blocks {
		_, asked := req.Epochs[chunk.Locate(req.Root, id.ref.Index, req.Pool)]
		if !asked || id.ref.Index < req.From || id.ref.Index >= req.Until || bytes.Equal(c.block(req.View, id.ref.Index, id.at), c.block(req.Base, id.ref.Index, id.at)) {
			continue
		}
		if differ[id.ref.Index] == nil {
			differ[id.ref.Index] = new(chunk.BlockSet)
		}
		differ[id.ref.Index][id.at/chunk.PartSize] |= 1 << (id.at / chunk.BlockSize % chunk.PartBlocks)
	}
	d := chunk.Diff{From: req.From}
	for _, index := range slices.Sorted(maps.Keys(differ)) {
		d.Add(index, differ[index])
	}
	d.Next = req.Until
	c.diffs++
	onDiff := c.onDiff
	go func() {
		if onDiff != nil {
			onDiff()
		}
		r.Reply(d.Append(nil), nil)
	}()
}

// serves returns an error unless the chunkserver serves the copyset. c.mu must be held.
func (n chunkserver) serves(id chunk.CopysetID, epoch chunk.Epoch) error {
	switch set := n.c.set[id]; {
	case set.Epoch != epoch:
		return wire.StaleEpoch(set)
	case set.Primary != n.id:
		return chunk.ErrNotReady
	}
	return nil
}

func (n chunkserver) submit(r *wire.Request) {
	c := n.c
	s, err := r.Submit()
	if err != nil {
		r.Refuse(err)
		return
	}
	if err := n.serves(s.Copyset, s.Epoch); err != nil {
		r.Refuse(err)
		return
	}
	if want := chunk.Locate(c.volume.Root, s.Op.Ref.Index, copysets); s.Copyset != want {
		r.Refuse(fmt.Errorf("%w: chunk %v is in copyset %d", chunk.ErrInvalid, s.Op.Ref, want))
		return
	}
	if s.Op.Token.Compare(c.tokens[s.Copyset]) < 0 {
		r.Refuse(chunk.ErrFenced)
		return
	}
	what := carryOut
	if c.fault != nil {
		if what, err = c.fault(&s.Op); err != nil {
			r.Refuse(err)
			return
		}
	}
	switch what {
	case carryOut:
		c.apply(&s)
		r.ReplyCommitted(chunk.LSN(len(c.applied)))
	case loseReply:
		c.apply(&s)
		go n.host.cut()
	case loseRequest:
		go n.host.cut()
	case delay, postpone:
		s.Op.Data = bytes.Clone(s.Op.Data)
		c.pending = append(c.pending, pendingOp{s, what})
		go n.host.cut()
	}
}

// commit carries out the pending operations.
func (c *cluster) commit() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range c.pending {
		c.apply(&p.Submit)
	}
	c.pending = nil
}

// barrier handles wire.KindBarrier. c.mu must be held.
func (n chunkserver) barrier(r *wire.Request) {
	req, err := wire.ParseRead(r.Payload, chunk.Size)
	err = cmp.Or(err, n.serves(req.Copyset, req.Epoch))
	switch {
	case err != nil:
		r.Refuse(err)
	case len(n.c.pending) > 0:
		r.Refuse(chunk.ErrNotReady)
	default:
		r.Reply(nil, nil)
	}
}

// apply executes an operation. c.mu must be held.
func (c *cluster) apply(s *wire.Submit) {
	c.tokens[s.Copyset] = s.Op.Token
	c.applied = append(c.applied, s.Op.Token)
	for i := uint32(0); i < s.Op.Len; i += chunk.BlockSize {
		id := blockID{s.Op.Ref, s.Op.Off + i}
		if c.blocks[id] == nil {
			c.blocks[id] = make(map[chunk.Seq][]byte)
		}
		var block []byte // zeros
		if s.Op.Kind == chunk.OpWrite {
			block = bytes.Clone(s.Op.Data[i : i+chunk.BlockSize])
		}
		c.blocks[id][s.Op.Token.Seq] = block
	}
}

func (n chunkserver) read(r *wire.Request) {
	c := n.c
	req, err := wire.ParseRead(r.Payload, chunk.Size)
	if err == nil && r.Kind == wire.KindRead && req.Len > chunk.MaxOp {
		err = chunk.ErrInvalid
	}
	if err == nil {
		server := n
		if req.Local && n.id != c.set[req.Copyset].Primary { // every other chunkserver is a secondary
			server.id = c.set[req.Copyset].Primary
		}
		err = server.serves(req.Copyset, req.Epoch)
	}
	if err == nil && req.Token != (chunk.Token{}) && req.Token.Compare(c.tokens[req.Copyset]) < 0 {
		err = chunk.ErrFenced
	}
	if err == nil && slices.ContainsFunc(c.pending, func(p pendingOp) bool { return p.fault == delay }) {
		err = chunk.ErrNotReady
	}
	if err == nil && c.onRead != nil {
		if err = c.onRead(&req); err == errSilent {
			return
		}
	}
	if err != nil {
		r.Refuse(err)
		return
	}
	view, _, err := chunk.ParseView(req.View)
	if err != nil {
		r.Refuse(err)
		return
	}
	var data []byte
	var extents []wire.Extent
	for i := uint32(0); i < req.Len; i += chunk.BlockSize {
		block := c.block(view, req.Index, req.Off+i)
		extents = append(extents, wire.Extent{Len: chunk.BlockSize, Data: block != nil})
		if block == nil {
			block = make([]byte, chunk.BlockSize)
		}
		if r.Kind == wire.KindRead {
			data = append(data, block...)
		}
	}
	if r.Kind == wire.KindExtents {
		data = wire.AppendExtents(nil, extents)
	}
	r.Reply(nil, data)
}

// block is what a view sees; nil for zeros. c.mu must be held.
func (c *cluster) block(view *chunk.View, index, at uint32) []byte {
	for ; view != nil; view = view.Parent() {
		layers := c.blocks[blockID{chunk.Ref{Volume: view.Volume(), Index: index}, at}]
		newest, found := chunk.Seq(0), false
		for seq := range layers {
			if view.Lineage().Sees(seq) && (!found || seq > newest) {
				newest, found = seq, true
			}
		}
		if found {
			return layers[newest]
		}
	}
	return nil
}

// history returns the stamps of the applied operations.
func (c *cluster) history() []chunk.Token {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.applied)
}

// eventually waits for a condition of what the cluster's mu guards.
func (c *cluster) eventually(what string, holds func() bool) {
	c.tb.Helper()
	polltest.Await(c.tb, what, func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return holds()
	})
}

// pattern returns n bytes that identify their origin.
func pattern(seed byte, n int) []byte {
	p := make([]byte, n)
	for i := range p {
		p[i] = seed + byte(i*7) + byte(i>>8)
	}
	return p
}

func read(tb testing.TB, v *Volume, off, n uint64) []byte {
	tb.Helper()
	p, err := readAt(tb.Context(), v, off, n)
	if err != nil {
		tb.Fatal(err)
	}
	return p
}

func write(tb testing.TB, v *Volume, p []byte, off uint64) {
	tb.Helper()
	if err := writeAt(tb.Context(), v, p, off); err != nil {
		tb.Fatal(err)
	}
}
