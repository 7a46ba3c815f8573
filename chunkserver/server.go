// Package chunkserver implements the role that stores chunks. A chunkserver has one store, the
// copysets of which it is a member, a data-plane listener, and a session with the metadata leader.
//
// # Structure
//
// Package replica has the replication protocol, package store the on-disk format, and package wire
// the framing. This package connects them and makes as few decisions as possible, because decision
// logic can be simulated and this I/O code cannot.
//
//   - A copyset is the shell around one replica.Core, and serializes its events (copyset.go). It
//     has a timer only while it is not idle (tick.go).
//   - A peer is another chunkserver to which this one connects (peertable.go). Each side sends on a
//     connection that it opened (peer.go). The data of large writes takes the shortcuts of package
//     relay (stream.go). Probes of the network use separate connections (links.go).
//   - Clients send requests on their own connections (data.go, read.go).
//   - A syncing member compares its parts with the primary's and pulls the differences, as package
//     resync directs (resync.go, pull.go). The primary supplies them (supply.go). Under client
//     load, a resync yields according to its urgency (pace.go).
//   - The primary selects the chunks that a purge must visit (purge.go).
//   - A replica whose resync does not fit frees its stale blocks and waits for space (room.go).
//   - The primary rejects a write for which a required member has no space (admit.go).
//   - Corrupt blocks are repaired from a peer (repair.go). Lost index records are restored from a
//     member, when a request needs them (restore.go) or in the background (incomplete.go).
//   - A stale replica supplies the blocks that are provably current before it frees anything (older.go,
//     rescue.go). It retains its version of the other lost blocks, which an operator can accept.
//     Heartbeats report both (unreadable.go).
//   - With each scrub, the members compare the digests of their chunks (compare.go, differences.go). If one
//     differs from all others, the primary asks the leader to resync it (outvote.go).
//   - The chunkserver finds the metadata leader, sends it heartbeats and executes its requests
//     (control.go). Heartbeats include the speed of the disk (latency.go), and how far each replica
//     is durable (position.go). A directory that was rejected as a copy stays unused (duplicate.go).
//   - The leader tells a chunkserver that its journal was rolled back, and which copysets a lost journal may have
//     had (lostjournal.go).
//
// # Lifecycle
//
// Each process has a random incarnation number, which configurations refer to. It registers with
// the leader, which returns the chunkserver ID of its store. The process then starts its copysets
// and keeps them across leader changes. They do nothing until the leader configures them for this
// incarnation.
//
// # Locking
//
// Server.mu guards the tables of copysets and peers, and is never held while blocking. A copyset's
// lock is held while the store accepts entries or makes a promise durable. Store callbacks
// therefore never wait for that lock: if it is held, a goroutine of the copyset or of its resync
// picks up the result.
//
// Work is done inline where possible, to avoid goroutine wakeups. The goroutine that reads a
// message steps the protocol, and sends the resulting messages before it next blocks (see package
// turn).
package chunkserver

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/diskload"
	"github.com/localsnap/localsnap/chunkserver/internal/fairshare"
	"github.com/localsnap/localsnap/chunkserver/internal/margin"
	"github.com/localsnap/localsnap/chunkserver/internal/netprobe"
	"github.com/localsnap/localsnap/chunkserver/internal/relay"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/resync"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// Config configures a chunkserver.
type Config struct {
	Dir       string         // of the store
	Servers   []string       // control addresses of the metadata servers
	Listeners []net.Listener // of the data plane; the Server closes them
	Address   string         // advertised address; defaults to the first listener's
	Host      string         // machine name; defaults to the host of Address
	Zone      string         // failure domain that the machine shares with others
	Class     string         // kind of disk, which selects the pools that use it; empty for the default
	Medium    string         // see wire.Register
	System    bool           // Dir is on the system's own file system
	Dial      wire.Dialer    // default wire.DialTCP
	Paths     Paths          // nil if the machine has only one network
	Store     store.Options  // its Log defaults to this one
	Log       *slog.Logger   // nil discards logs
	Build     string         // program version, reported to the leader

	// JournalDevice returns the name of the physical device that holds the journal, or "" while the journal is on
	// the drive. It must not block. It may be nil if the journal never moves.
	JournalDevice func() string
}

// Paths describes a machine that has a storage network beside its main one. Config.Dial chooses between them.
type Paths interface {
	// Isolated reports whether the machine is unreachable at its main address.
	Isolated() bool
	// ResyncPause records the bytes of a resync with the chunkserver at an address, and returns how long
	// the resync must pause to spare the main network.
	ResyncPause(address string, sent, received int) time.Duration
}

// Server is one incarnation of a chunkserver.
type Server struct {
	cfg          Config
	servers      *wire.Servers
	wire         *wire.Server // of the data plane
	store        *store.Store
	opened       atomic.Bool // store is set; its scrub starts earlier, in store.Open
	incarnation  chunk.Incarnation
	boot         string // see wire.Register
	log          *slog.Logger
	views        views
	router       *relay.Router
	prober       netprobe.Prober
	payloads     relay.Payloads
	reading      *semaphore.Weighted               // bytes held by reads in flight
	pulling      [critical + 1]*semaphore.Weighted // concurrent resyncs, by urgency
	pace         pace
	progress     progress
	supplied     atomic.Uint64 // bytes copied to others
	copied       atomic.Uint64 // bytes copied from others
	repairs      atomic.Uint64 // corrupt blocks repaired
	failures     atomic.Uint64 // failed repairs
	restored     atomic.Uint64 // chunks whose index records were restored
	compared     atomic.Pointer[comparisons]
	unreadable   *damageReports
	recordsLost  chan struct{} // signals that the store has lost index records
	configureSeq atomic.Uint64 // numbers the Configure requests received
	active       atomic.Bool   // a copyset was not idle since the last round of pings
	clients      meter.Traffic
	stored       meter.Traffic // client writes that it has journaled, as the primary or not
	writes       meter.Durations
	disk         diskload.Tracker
	board        fairshare.Board
	room         *resync.Room
	flattenings  flattenings
	heartbeatDue chan struct{} // signals that a heartbeat is due immediately

	openedOnDevice bool         // the store had a journal device when it was opened
	scrubAfterLoss func() error // acts only once, although the leader repeats its finding with each heartbeat

	missingFile atomic.Pointer[string] // see wire.Heartbeat

	// For the admission of writes; see admit.go.
	margins  atomic.Bool                                   // the leader has replied to a heartbeat, so the margin applies
	measured atomic.Pointer[wire.Alive]                    // the last measurement of the store
	watched  atomic.Pointer[map[chunk.ChunkserverID]*peer] // the peers without ample space; nil if there is none
	ownSpace margin.Member
	ledger   margin.Ledger
	lender   *margin.Lender

	leader atomic.Pointer[wire.Conn] // of the latest session in which the leader has registered this chunkserver

	ctx     context.Context // of Run
	stop    context.CancelCauseFunc
	running sync.WaitGroup

	joined chan struct{} // closed once id and cluster are known

	mu       sync.Mutex
	id       chunk.ChunkserverID  // 0 until joined is closed
	cluster  string               // for a new store, empty until joined is closed
	found    []chunk.CopysetState // state read from the store; nil once joined
	copysets map[chunk.CopysetID]*copyset
	peers    map[chunk.ChunkserverID]*peer // the chunkservers to which this one connects

	addresses    map[chunk.ChunkserverID]string // of all chunkservers of the cluster
	addressesSeq uint64                         // the Configure request that last updated addresses
}

// maxReading bounds the memory, in bytes, held by reads that are in progress or waiting for a
// commit.
const maxReading = 256 << 20

// New opens the store in cfg.Dir. The caller must call Close.
func New(cfg Config) (*Server, error) {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.Dial == nil {
		cfg.Dial = wire.DialTCP
	}
	cfg.Store.Log = cmp.Or(cfg.Store.Log, cfg.Log)
	cfg.Address = cmp.Or(cfg.Address, cfg.Listeners[0].Addr().String())
	boot := ""
	if host, _, err := net.SplitHostPort(cfg.Address); err == nil && cfg.Host == "" {
		cfg.Host, boot = host, bootID()
	}
	s := &Server{
		servers:      wire.NewServers(cfg.Servers),
		incarnation:  newIncarnation(),
		boot:         boot,
		lender:       margin.NewLender(),
		log:          cfg.Log,
		reading:      semaphore.NewWeighted(maxReading),
		pulling:      [...]*semaphore.Weighted{semaphore.NewWeighted(maxPulling), semaphore.NewWeighted(maxPulling), semaphore.NewWeighted(maxPulling)},
		room:         resync.NewRoom(margin.MinFree),
		flattenings:  flattenings{of: make(map[chunk.VolumeID]int)},
		unreadable:   newDamageReports(),
		recordsLost:  make(chan struct{}, 1),
		heartbeatDue: make(chan struct{}, 1),
		joined:       make(chan struct{}),
		copysets:     make(map[chunk.CopysetID]*copyset),
		peers:        make(map[chunk.ChunkserverID]*peer),
	}
	s.ctx, s.stop = context.WithCancelCause(context.Background())
	s.router = relay.NewRouter(s.incarnation)
	s.ownSpace.Drive = ownDrive{s}
	s.compared.Store(new(comparisons))
	s.wire = &wire.Server{Accept: s.accept, Log: s.log}
	cfg.Store.Damaged, cfg.Store.Hurry = s.repairFinding, s.pace.wait
	cfg.Store.Medium = cfg.Medium
	if err := checkNotDuplicate(cfg.Dir); err != nil {
		return nil, err
	}
	st, err := store.Open(cfg.Dir, cfg.Store)
	if err != nil {
		return nil, err
	}
	s.cfg, s.store, s.found, s.cluster = cfg, st, st.Copysets(), st.Cluster()
	s.openedOnDevice = s.hasJournalDevice()
	s.scrubAfterLoss = sync.OnceValue(st.ScrubAfterLoss)
	s.opened.Store(true)
	if _, err := s.usage(); err != nil {
		return nil, errors.Join(err, st.Close())
	}
	return s, nil
}

// bootID returns the kernel's boot ID, or "" if it is unavailable. It is unique to a machine and
// shared by the containers on it.
func bootID() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(id))
}

func newIncarnation() chunk.Incarnation {
	var b [8]byte
	rand.Read(b[:])
	return chunk.Incarnation(binary.LittleEndian.Uint64(b[:]) | 1) // never 0
}

// Run serves until ctx is canceled, and then returns nil, or until a fatal error such as a store
// failure. All its goroutines have exited when it returns. It may be called only once.
func (s *Server) Run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { s.stop(nil) })
	defer stop()
	s.running.Go(func() {
		if err := s.wire.Serve(s.ctx, s.cfg.Listeners...); err != nil {
			s.stop(err)
		}
	})
	s.running.Go(s.keepRegistered)
	s.running.Go(s.watchPeers)
	s.running.Go(s.probeLinks)
	s.running.Go(s.measure)
	s.running.Go(s.restoreRecords)
	s.running.Go(s.reclaimSpace)
	s.running.Go(s.watchDamage)
	s.running.Go(s.watchFiles)
	s.running.Go(s.verifyReplicas)
	s.running.Go(s.compareReplicas)
	s.running.Go(s.freeSpace)
	s.running.Go(s.repayLoans)
	s.running.Go(func() {
		select {
		case <-s.store.Failed():
			s.stop(s.store.Err())
		case <-s.ctx.Done():
		}
	})
	s.running.Wait()
	if err := context.Cause(s.ctx); err != context.Canceled {
		return fmt.Errorf("chunkserver %s: %w", s.store.ID(), err)
	}
	return nil
}

// Close closes the store and the listeners. Run must have returned, or never
// been called.
func (s *Server) Close() error {
	s.stop(nil)
	for _, l := range s.cfg.Listeners {
		l.Close() // already closed if Run was called
	}
	return s.store.Close()
}

// Wire returns the data-plane server, for a gateway in the same process. See [wire.Conn.Shortcut].
func (s *Server) Wire() *wire.Server { return s.wire }

// Cluster returns the ID of the cluster to which the store belongs, or "" for a new store.
func (s *Server) Cluster() string { return s.store.Cluster() }

// Joined returns a channel that is closed once the cluster has admitted the chunkserver.
func (s *Server) Joined() <-chan struct{} { return s.joined }

// join binds the chunkserver to a cluster and starts its stored copysets. Later calls only check
// that the ID is unchanged. It can change if the metadata is restored from a backup older than this
// process. The process then stops, because its agreements with other members are void.
func (s *Server) join(id chunk.ChunkserverID, cluster string) error {
	if err := s.store.Bind(cluster); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.id != 0 {
		if s.id != id {
			err := fmt.Errorf("%w: the leader assigned chunkserver ID %d, but this process had ID %d: restart it", chunk.ErrInvalid, id, s.id)
			s.stop(err)
			return err
		}
		return nil
	}
	if id == 0 {
		return fmt.Errorf("%w: the leader assigned chunkserver ID 0", chunk.ErrInvalid)
	}
	s.id, s.cluster = id, cluster
	for _, state := range s.found {
		s.add(state)
	}
	s.found = nil
	close(s.joined)
	return nil
}

// add starts a copyset. mu must be held.
func (s *Server) add(state chunk.CopysetState) *copyset {
	c := newCopyset(s, state)
	if s.store.Whole(state.Copyset) == 0 {
		c.core.Doubt()
	}
	for id, p := range s.peers {
		c.links[id] = p.conn
	}
	s.copysets[state.Copyset] = c
	s.running.Go(c.run)
	return c
}

// known returns a running copyset, or nil.
func (s *Server) known(id chunk.CopysetID) *copyset {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.copysets[id]
}

// copyset returns a copyset, and starts it with an empty history if it is new. The chunkserver must
// have joined.
func (s *Server) copyset(id chunk.CopysetID) *copyset {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.copysets[id]; c != nil {
		return c
	}
	return s.add(chunk.CopysetState{Copyset: id})
}

// all returns all running copysets.
func (s *Server) all() []*copyset {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := make([]*copyset, 0, len(s.copysets))
	return slices.AppendSeq(all, maps.Values(s.copysets))
}

// accept admits or rejects a data-plane connection.
func (s *Server) accept(c *wire.Conn, hello wire.Hello) (wire.Handler, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, listed := s.addresses[hello.Chunkserver]
	knownCaller := listed && hello.Chunkserver != s.id
	if err := hello.Check(s.cluster, s.id, knownCaller); err != nil {
		return nil, err
	}
	if hello.Role != wire.RoleChunkserver {
		return clientCalls{s, s.store.NewReader()}, nil
	}
	return newPeerCalls(s, c, hello), nil
}
