package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/sleep"
)

// The chunkservers. The first two hold the data, and the first is the primary of all copysets.
const (
	primary chunk.ChunkserverID = 1 + iota
	secondary
	newcomer
)

// stepTimeout bounds each wait for the chunkservers.
const stepTimeout = time.Hour

// A cluster is a leader and a client for some child processes.
type cluster struct {
	*settings
	*workload
	ctx     context.Context
	log     io.Writer
	dir     string
	size    uint64
	discard bool
	id      string
	address string

	nodes  map[chunk.ChunkserverID]*node
	epoch  chunk.Epoch
	client *wire.Conn // to the primary

	mu       sync.Mutex
	sessions map[chunk.ChunkserverID]*session
}

// A session is a chunkserver's connection to the leader.
type session struct {
	of      *cluster
	conn    *wire.Conn
	said    wire.Register
	reports []wire.Report // guarded by cluster.mu
}

// withCluster calls use with a cluster for size bytes, and then removes its processes and files.
func withCluster(ctx context.Context, s *settings, size uint64, discard bool, log io.Writer, use func(*cluster) error) error {
	dir, err := os.MkdirTemp(s.dir, "scale-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	var serving sync.WaitGroup
	defer serving.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c := &cluster{
		settings: s, ctx: ctx, log: log, dir: dir, size: size, id: uuid.NewString(), address: listener.Addr().String(), epoch: 1,
		discard: discard,
		nodes:   make(map[chunk.ChunkserverID]*node), sessions: make(map[chunk.ChunkserverID]*session),
	}
	c.workload = newWorkload(c.discard, 2)
	leader := wire.Server{Log: slog.New(slog.DiscardHandler), Accept: func(conn *wire.Conn, _ wire.Hello) (wire.Handler, error) {
		return &session{of: c, conn: conn}, nil
	}}
	serving.Go(func() { leader.Serve(ctx, listener) })
	err = use(c)
	_, stopErr := c.stopAll()
	return errors.Join(err, stopErr)
}

// title names the cluster's size.
func (c *cluster) title() string {
	title := bytesize.Text(c.size)
	if c.size > uint64(c.aged) && !c.small {
		title += fmt.Sprintf(", %v aged", c.aged)
	}
	if c.discard {
		title += ", data discarded"
	}
	return title
}

func (c *cluster) progress(step string) { fmt.Fprintf(c.log, "%s: %s\n", c.title(), step) }

func (s *session) Closed(*wire.Conn, error) {}

func (s *session) Handle(r *wire.Request) {
	c := s.of
	switch r.Kind {
	case wire.KindRegister:
		wire.Answer(r, func(_ context.Context, req wire.Register) (wire.Registered, error) {
			id, err := strconv.Atoi(req.Host)
			c.mu.Lock()
			defer c.mu.Unlock()
			s.said, c.sessions[chunk.ChunkserverID(id)] = req, s
			return wire.Registered{Cluster: c.id, Chunkserver: chunk.ChunkserverID(id)}, err
		})
	case wire.KindHeartbeat:
		wire.Answer(r, func(_ context.Context, sign wire.Heartbeat) (wire.Heard, error) {
			c.mu.Lock()
			defer c.mu.Unlock()
			s.reports = sign.Reports
			return wire.Heard{}, nil
		})
	default:
		wire.RejectAll{}.Handle(r)
	}
}

// await polls until ok, which is called with mu held, returns true.
func (c *cluster) await(what string, ok func() bool) error {
	ctx, cancel := context.WithTimeout(c.ctx, stepTimeout)
	defer cancel()
	err := sleep.Until(ctx, 5*time.Millisecond, func() (bool, error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		return ok(), nil
	})
	if err != nil {
		return fmt.Errorf("wait for %s: %w", what, err)
	}
	return nil
}

func (c *cluster) dirOf(id chunk.ChunkserverID) string { return filepath.Join(c.dir, fmt.Sprint(id)) }

func (c *cluster) jobFor(id chunk.ChunkserverID, j job) job {
	j.Dir, j.Discard, j.Cache, j.Name = c.dirOf(id), c.discard, int64(c.cache), fmt.Sprint(id)
	return j
}

// prepare runs a job on the stores of stopped chunkservers, and returns the counts of the first.
func (c *cluster) prepare(j job, ids ...chunk.ChunkserverID) (counts, error) {
	all := make([]counts, len(ids))
	var g errgroup.Group
	for i, id := range ids {
		g.Go(func() error {
			n, err := startNode(c.ctx, c.jobFor(id, j))
			if err == nil {
				all[i], err = n.stop()
			}
			return err
		})
	}
	err := g.Wait()
	return all[0], err
}

// start starts a chunkserver and waits for its registration.
func (c *cluster) start(id chunk.ChunkserverID) error {
	n, err := startNode(c.ctx, c.jobFor(id, job{Leader: c.address}))
	if err != nil {
		return err
	}
	c.nodes[id] = n
	if _, err := n.counts(); err != nil {
		return fmt.Errorf("start chunkserver %d: %w", id, err)
	}
	return c.await("a registration", func() bool { return c.sessions[id] != nil })
}

func (c *cluster) stop(id chunk.ChunkserverID) (counts, error) {
	final, err := c.nodes[id].stop()
	delete(c.nodes, id)
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.sessions, id)
	return final, err
}

// startAll starts the two chunkservers that hold the data, and waits until they serve.
func (c *cluster) startAll() (err error) {
	if err := errors.Join(c.start(primary), c.start(secondary)); err != nil {
		return err
	}
	hello := wire.Hello{Role: wire.RoleGateway, Cluster: c.id, Session: "client"}
	err = c.retry(func() (err error) {
		c.client, err = wire.Dial(c.ctx, wire.DialTCP, c.session(primary).said.Address, hello, wire.RejectAll{})
		return err
	})
	if err != nil {
		return err
	}
	return c.configure(2, 0, chunk.InSync, chunk.InSync)
}

// stopAll stops all chunkservers, and returns the final counts of the primary.
func (c *cluster) stopAll() (final counts, err error) {
	if c.client != nil {
		c.client.Close()
	}
	for _, id := range slices.Sorted(maps.Keys(c.nodes)) {
		n, stopErr := c.stop(id)
		err = errors.Join(err, stopErr)
		if id == primary {
			final = n
		}
	}
	return final, err
}

func (c *cluster) session(id chunk.ChunkserverID) *session {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sessions[id]
}

// configure starts an epoch in which the chunkservers have the given states, and waits until the
// primary serves. The newcomer is a member of only the first joined copysets.
func (c *cluster) configure(replicas, joined int, states ...chunk.MemberState) error {
	c.epoch++
	req := wire.Configure{Peers: make(map[chunk.ChunkserverID]string)}
	var members []chunk.Member
	for i, state := range states {
		m := chunk.Member{Chunkserver: chunk.ChunkserverID(i + 1), State: state}
		if s := c.session(m.Chunkserver); s != nil {
			m.Incarnation, req.Peers[m.Chunkserver] = s.said.Incarnation, s.said.Address
		}
		members = append(members, m)
	}
	for id := range copysets {
		config := chunk.Copyset{ID: chunk.CopysetID(id), Epoch: c.epoch, Primary: primary, Members: members}
		if id >= joined {
			config.Members = members[:secondary]
		}
		config.SetReplicaCount(replicas)
		req.Copysets = append(req.Copysets, config)
	}
	for id := range req.Peers {
		if err := wire.Ask(c.ctx, c.session(id).conn, wire.KindConfigure, req, nil); err != nil {
			return fmt.Errorf("configure chunkserver %d: %w", id, err)
		}
	}
	for id := range chunk.CopysetID(copysets) {
		read := wire.Read{Copyset: id, Epoch: c.epoch, Len: chunk.BlockSize, View: []byte(chunk.NewView(volume+99, chunk.NewLineage(), nil).Key())}
		if err := c.call(wire.KindRead, read.Append(nil), nil); err != nil {
			return err
		}
	}
	return nil
}

// awaitResync waits until the primary reports a member as synced in n copysets.
func (c *cluster) awaitResync(n int) error {
	return c.await("the resync", func() bool { return c.synced() == n })
}

// synced returns the number of members that the primary reports as synced. mu must be held.
func (c *cluster) synced() (n int) {
	for _, r := range c.sessions[primary].reports {
		if r.Epoch == c.epoch {
			n += len(r.Synced)
		}
	}
	return n
}
