package role

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/events"
	"github.com/localsnap/localsnap/api/events/peerclock"
	"github.com/localsnap/localsnap/api/inprocess"
	"github.com/localsnap/localsnap/api/page"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cluster/coordinator"
	"github.com/localsnap/localsnap/cmd/internal/node/enroll"
	"github.com/localsnap/localsnap/cmd/role/scrape"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/hosts"
	"github.com/localsnap/localsnap/internal/sleep"
)

// historyFile is the name of the file in a server's directory that has the data of the graphs.
const historyFile = "history"

// Server is a metadata server.
type Server struct {
	ID      string
	Members []address.Member // this server and the other initial members; later only address hints
	Join    []address.Server // servers of a cluster to join if the directory is empty; nil creates a new cluster
	Dir     string           // data directory

	AllAddresses bool // listen on all of the machine's addresses, not only on that in Members

	Patience      time.Duration  // chunkserver heartbeat timeout; see coordinator.Config
	ReplaceAfter  time.Duration  // see coordinator.Config
	KeepSlowDisks bool           // see coordinator.Config
	Undo          *time.Duration // see coordinator.Config
	Gather        time.Duration  // see coordinator.Config
	StateLimit    uint64         // see coordinator.Config
	Linger        time.Duration  // how long to keep serving after the context has ended and leadership is handed over

	Identity *identity.Identity // nil disables TLS
	Version  string             // program version
	Memory   uint64             // bytes that the process may use, for doctor; 0 if unknown
	Log      *slog.Logger       // nil disables logging
	Ready    func()             // optional; called when the server accepts requests (see finishStartup)

	locate   func(id, raft string) cluster.Server // default address.Locate
	network  network                              // default sockets
	machine  *Node                                // nil unless the server is part of one
	joinOnly bool                                 // never create a cluster, even without Join
	joined   func()                               // optional; called when the server is a member
	damage   *damageRecord                        // default: one of its own
	failures <-chan error                         // treated like those of the member, for fault injection in tests

	gatewaySocket string // where the process's gateway serves NBD; empty if it has none
	snapshotAfter uint64 // see cluster.Config; tests lower it

	// Only Dev sets these fields.
	anonymousData bool                    // see api.Server
	near          map[string]*wire.Server // see volume.Config

	log          *slog.Logger
	dir          *Directory
	admin        *admin
	node         *cluster.Node
	coordinator  *coordinator.Coordinator
	metadata     *metadata
	others       *client.Client // client of the cluster to join, or nil
	api, control net.Listener
}

// Validate returns an error for the first invalid field.
func (s *Server) Validate() error {
	if _, err := s.Self(); err != nil {
		return err
	}
	if s.Dir == "" {
		return errNoDirectory
	}
	return nil
}

// Self returns this server's entry in Members.
func (s *Server) Self() (address.Member, error) {
	i := slices.IndexFunc(s.Members, func(m address.Member) bool { return m.ID == s.ID })
	if i < 0 {
		return address.Member{}, fmt.Errorf("server %s is not in the list of members", s.ID)
	}
	return s.Members[i], nil
}

// Run serves until ctx ends or the server fails. It returns cluster.ErrExpelled if the server was
// removed from its cluster.
func (s *Server) Run(ctx context.Context) error {
	s.damage = new(damageRecord)
	config := s.member()
	config.Dial = orSockets(s.network).dialer(s.Identity, identity.Server)
	announcer := func() cluster.Config { return config }

	// If the disk hangs, run does not return, so announce in the meantime too.
	var announcing sync.WaitGroup
	defer announcing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	announcing.Go(func() { s.damage.announcePeriodically(ctx, announcer) })

	err := s.run(ctx)
	s.damage.announce(ctx, announcer)
	s.damage.save()
	return err
}

// run is Run for a caller that reports the server's damage itself.
func (s *Server) run(ctx context.Context) error {
	if err := s.open(ctx); err != nil {
		return err
	}
	return s.serve(ctx)
}

// open starts the cluster member and opens all listeners. The caller must then call serve or close.
func (s *Server) open(ctx context.Context) (err error) {
	if err := s.Validate(); err != nil {
		return err
	}
	s.log = logger(s.Log, "server", s.ID)
	s.network = orSockets(s.network)
	// If Run has set the field, its announcer may be reading it.
	if s.damage == nil {
		s.damage = new(damageRecord)
	}
	defer func() {
		if err != nil {
			s.damage.note(s, err)
			err = errors.Join(fmt.Errorf("server %s: %w", s.ID, err), s.close())
		}
	}()
	if err := s.damage.watch(s, s.claim); err != nil {
		return err
	}
	self, _ := s.Self()
	if s.api, err = s.network.listen(bindAddress(self.At.HostPort, s.AllAddresses)); err != nil {
		return err
	}
	warnOfLoopback(s.log, self.At.HostPort, s.api)
	if s.control, err = s.network.listenOnPaths(bindAddress(self.At.Control(), s.AllAddresses)); err != nil {
		return err
	}
	raft, err := s.network.listenOnPaths(bindAddress(self.At.Raft(), s.AllAddresses))
	if err != nil {
		return err
	}
	config := s.membership(ctx)
	config.Listener, config.Dial = s.Identity.Listen(raft, identity.Server), s.network.dialer(s.Identity, identity.Server)
	if s.node, err = cluster.Open(config); err != nil {
		s.askVotersIfBug(ctx, config, err)
		return err
	}
	s.damage.found.Store(nil)
	s.machine.noteServerCluster(s.node.Cluster())
	s.coordinator = coordinator.New(coordinator.Config{
		Node: s.node, Log: s.log, Patience: s.Patience, ReplaceAfter: s.ReplaceAfter, Gather: s.Gather, Undo: s.Undo,
		KeepSlowDisks: s.KeepSlowDisks, StateLimit: s.StateLimit,
	})
	s.metadata = &metadata{
		Coordinator: s.coordinator, Credentials: s.node, ready: make(chan struct{}),
		runsMoves: s.gatewaySocket != "", moveQueued: make(chan struct{}, 1),
	}
	s.metadata.serverGateway = &serverGateway{server: s}
	s.metadata.recorder = api.NewRecorder(filepath.Join(s.Dir, historyFile), s.log)
	s.metadata.watcher = &events.Watcher{Server: s.ID, OnNode: s.machine != nil, Page: "http://" + self.At.String(), Metadata: s.metadata, Log: s.log}
	if s.metadata.watcher.Dir, err = filepath.Abs(s.Dir); err != nil {
		return err
	}
	if s.Identity != nil {
		s.metadata.watcher.Page = "https://" + self.At.String()
		s.metadata.watcher.Expiries = scrape.CertificateEnds
		s.metadata.watcher.ReadClock = peerclock.Read
	}
	return nil
}

// claim locks the server's directory, and opens the admin socket in it.
func (s *Server) claim() (err error) {
	if s.dir, err = Claim(s.Dir); err != nil {
		return err
	}
	_ = os.Remove(filepath.Join(s.Dir, damageFile)) // doctor ignores the file of a server that runs
	s.admin, err = s.network.openAdmin(s.Dir, s.log)
	return err
}

// clusterName returns the cluster's name from this server's own state, which needs no leader.
func (s *Server) clusterName() (name string) {
	_ = s.metadata.ReadLocal(func(state *fsm.State) error { // if it fails, a page merely lacks the name
		name = state.Settings().Name
		return nil
	})
	return name
}

// member returns the cluster member's name, directory and addresses.
func (s *Server) member() cluster.Config {
	config := cluster.Config{ID: s.ID, Dir: s.Dir, Locate: s.locate, Version: s.Version, Near: raftAddresses(s.Join)}
	if config.Locate == nil {
		config.Locate = address.Locate
	}
	for _, m := range s.Members {
		config.Servers = append(config.Servers, m.Server())
	}
	return config
}

// membership returns the configuration of the cluster member.
func (s *Server) membership(ctx context.Context) cluster.Config {
	config := s.member()
	config.Log, config.SnapshotAfter = s.log, s.snapshotAfter
	config.Memory = s.Memory
	if len(s.Join) == 0 {
		if s.joinOnly {
			config.Join = func() (uuid.UUID, error) { return uuid.Nil, errNoCluster }
		}
		return config
	}
	s.others = client.New(address.Texts(s.Join)...)
	s.others.HTTP.Transport = s.network.transport(s.ID, s.Identity)
	config.Join = func() (uuid.UUID, error) {
		s.log.Info("looking for the cluster to join", "at", address.Texts(s.Join))
		return findCluster(ctx, s.others, s.log)
	}
	return config
}

// A server gives up after maxRestarts consecutive restarts, none of which has kept it running for stableTime.
const (
	maxRestarts = 3
	stableTime  = time.Minute
)

// serve serves until ctx ends or the member fails, and closes everything. If a restart ends the member's
// failure, serve opens the server again by itself, so that it needs no supervisor and the process's other
// roles continue.
func (s *Server) serve(ctx context.Context) error {
	for restarts := 0; ; restarts++ {
		began := time.Now()
		err := s.serveOnce(ctx)
		if !errors.Is(err, cluster.ErrRestart) || ctx.Err() != nil {
			return err
		}
		if time.Since(began) >= stableTime {
			restarts = 0
		}
		if restarts == maxRestarts {
			return s.giveUp(err)
		}

		s.log.Warn("restarting the server", "err", err)
		if err := s.open(ctx); err != nil {
			return err
		}
	}
}

// giveUp returns the error of a server whose restarts do not end its failure.
func (s *Server) giveUp(failure error) error {
	err := fmt.Errorf("%d restarts have not helped: %v", maxRestarts, failure) // it must not wrap cluster.ErrRestart
	if errors.Is(failure, chunk.ErrDamaged) {
		err = &cluster.DamageError{Path: filepath.Join(s.Dir, "fsm.db"), Err: err}
	}
	s.damage.note(s, err)
	return err
}

// serveOnce is serve without the restarts.
func (s *Server) serveOnce(ctx context.Context) error {
	metrics := newRegistry(roleRegistry("server", s.Version, serverFigures(s.node, s.coordinator)), s.Identity)
	metrics.MustRegister(findingFigures(s.metadata.watcher))
	s.admin.serveMetrics(metrics)
	leaving := ctx.Done()
	moving, stopMoves := context.WithCancel(ctx)
	defer stopMoves()
	movesEnded := make(chan struct{})
	handOver := func() {
		<-movesEnded // the worker needs the API to give up its lease
		s.node.Yield()
	}
	ctx, cancel := sleep.WithGracePeriod(ctx, handOver, s.Linger) // Server.close waits for the Yield of handOver
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	enrollment := &enroll.Server{Metadata: s.metadata, Servers: s.apiAddresses, Members: s.node, Jobs: s.coordinator.StartJob, Identity: s.Identity, Log: s.log}
	dial := s.network.dialer(s.Identity, identity.Server)
	administrators := api.Server{Metadata: s.metadata, Identity: s.Identity, Dial: dial, Log: s.log, Enrollment: enrollment}
	administration, ui := administrators.Administration(ctx), new(page.UI)
	ui.ClusterName = s.clusterName
	if s.Identity != nil {
		ui.Authorities = s.Identity.Authorities
		ui.Invite = func(ctx context.Context, c *client.Client, r client.CreateJoinTokenRequest) (string, error) {
			return enroll.Invite(ctx, c, r)
		}
	}
	s.admin.mux.Handle("/", administration)
	s.admin.mux.Handle(pathOwner, serveJSON(s.node.Owner))
	g.Go(func() error { s.metadata.recorder.Run(ctx, s.metadata, clientOfHandler(administration)); return nil })
	g.Go(func() error { s.metadata.watcher.Run(ctx, clientOfHandler(administration)); return nil })
	g.Go(func() error {
		defer close(movesEnded)
		defer context.AfterFunc(ctx, stopMoves)()
		s.runMoves(moving, clientOfHandler(administration))
		return nil
	})
	g.Go(func() error { return s.admin.Run(ctx) })
	g.Go(func() error { return s.Identity.Watch(ctx) })
	g.Go(func() error {
		return s.coordinator.Run(ctx, s.Identity.Listen(s.control, identity.Chunkserver, identity.Gateway, identity.Server))
	})
	g.Go(func() error {
		users := api.Server{Metadata: s.metadata, Identity: s.Identity, Dial: dial, Log: s.log, Metrics: metrics, Page: ui.Handler, Leaving: leaving, Enrollment: enrollment}
		if paths := s.machine.network().paths; paths != nil {
			users.Peers = paths.Redirected(s.machine.Address.Port)
		}
		users.Targets = serveTargets(clientOfHandler(administration))
		defer s.machine.publish(roleMetrics{visible: users.MetricsFor, process: true})()

		gateway := s.metadata.serverGateway
		defer gateway.close()
		users.Exports, users.AnonymousData = gateway.exports, s.anonymousData
		return users.Run(ctx, s.api)
	})
	g.Go(func() error {
		err := s.requestJoin(ctx)
		if err == nil {
			notifyReady(s.joined)
		}
		return err
	})
	g.Go(func() error { s.watchJoin(ctx); return nil })
	g.Go(func() error { s.expectMembers(ctx); return nil })
	g.Go(func() error { watchFiles(ctx, s.node); return nil })
	g.Go(func() error { s.finishStartup(ctx); return nil })
	g.Go(func() (err error) {
		select {
		case err = <-s.node.Failed():
		case err = <-s.failures:
		case <-ctx.Done():
		}
		s.damage.note(s, err) // now, because the other tasks may hang on the same disk
		return err
	})
	return errors.Join(g.Wait(), s.close())
}

// clientOfHandler returns a client that calls the API without a connection.
func clientOfHandler(api http.Handler) *client.Client {
	c := client.New("localhost")
	c.HTTP.Transport = inprocess.Transport{Handler: api}
	return c
}

// apiAddresses returns the API addresses of the cluster's members.
func (s *Server) apiAddresses() (all []string) {
	for _, member := range s.node.Servers() {
		all = append(all, member.API)
	}
	return all
}

const (
	// joinTimeout is how long the cluster to join may be silent before a warning is logged.
	joinTimeout = 10 * time.Second
	// joinPoll is the polling interval for the ID of a cluster that is still initializing.
	joinPoll = 20 * time.Millisecond
)

// findCluster returns the ID of the cluster to join. It waits indefinitely for a leader, and for a
// new cluster to get its ID.
func findCluster(ctx context.Context, c *client.Client, log *slog.Logger) (uuid.UUID, error) {
	for {
		try, cancel := context.WithTimeout(ctx, joinTimeout)
		reply, err := c.ListServers(try, client.ListServersRequest{})
		late := try.Err() != nil
		cancel()
		switch {
		case ctx.Err() != nil:
			return uuid.Nil, context.Cause(ctx)
		case err != nil && late:
			log.Warn("waiting for the cluster to join: none of the given servers can reach a leader", "err", err)
			continue
		case err != nil:
			return uuid.Nil, err
		}
		id, err := uuid.Parse(reply.Cluster)
		if err != nil || id != uuid.Nil {
			return id, err
		}
		sleep.For(ctx, joinPoll)
	}
}

// requestJoin asks the cluster to admit this server, unless it is already a member at this address. A
// member that has moved also asks, so that the leader learns its address at once.
func (s *Server) requestJoin(ctx context.Context) error {
	member, here := s.node.Seated()
	if s.others == nil || here {
		return nil
	}
	id, err := findCluster(ctx, s.others, s.log)
	if err == nil && id != s.node.Cluster() {
		err = fmt.Errorf("the directory belongs to cluster %s, but the cluster to join is %s", s.node.Cluster(), id)
	}
	if err == nil {
		self := s.node.Self()
		err = s.others.JoinServer(ctx, client.JoinServerRequest{ID: self.ID, RaftAddress: self.Raft})
	}
	switch {
	case err == nil || ctx.Err() != nil:
		return nil
	case member: // an existing member does not depend on Join
		s.log.Warn("cannot contact the cluster to join; continuing as an existing member", "err", err)
		return nil
	}
	return fmt.Errorf("join a cluster: %w", err)
}

// close closes what has been opened.
func (s *Server) close() error {
	hangUp(s.api, s.control) // first, so that clients turn to another server even if the disk hangs
	s.admin.close()
	var err error
	if s.node != nil {
		err = s.node.Close()
	}
	return errors.Join(err, s.dir.Release())
}

// expectMembers resolves the names of the members until ctx ends. A follower may not dial them before an election.
func (s *Server) expectMembers(ctx context.Context) {
	for sleep.For(ctx, sleep.UntilNext(time.Second)) == nil {
		for _, member := range s.node.Servers() {
			hosts.Expect(member.Raft, member.API)
		}
	}
}

// AdvanceClock moves the cluster clock forward, so that a test need not wait for an expiry. The server must be the ready leader.
func (s *Server) AdvanceClock(ctx context.Context, by time.Duration) error {
	var now uint64
	err := s.node.Read(ctx, func(state *fsm.State) error {
		now = state.Clock()
		return nil
	})
	if err == nil {
		_, err = s.node.Apply(ctx, fsm.Tick{Clock: now + uint64(by.Microseconds())})
	}
	return err
}
