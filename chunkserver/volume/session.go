package volume

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

// errSessionClosed ends volumes and fails calls after Close.
var errSessionClosed = errors.New("the session is closed")

// releaseTimeout bounds the release of an attachment after Attach has failed.
const releaseTimeout = 5 * time.Second

// Config identifies a session and locates the cluster.
type Config struct {
	Servers []string    // control addresses of any of the metadata servers
	Gateway string      // the gateway's permanent ID
	Run     string      // UUID of this run of the process
	Build   string      // program version, reported to the leader
	Dial    wire.Dialer // nil: wire.DialTCP
	Log     *slog.Logger

	// Cluster returns the ID of the cluster to which this machine belongs, or "" if that is unknown. The session then
	// takes the ID from its first leader. Cluster may wait briefly, and may be nil.
	Cluster func(context.Context) string

	Near map[string]*wire.Server // chunkservers in this process, by address
	// Local replaces Near for chunkservers that can restart. It returns nil for any other address.
	Local func(address string) *wire.Server
	// Secondary returns the address of the chunkserver in this process that is an in-sync secondary
	// of a copyset in an epoch, or "". It must not block. If it is nil, all reads go to primaries.
	Secondary func(chunk.CopysetID, chunk.Epoch) (address string)
	// Deposit gives the data of a write to that chunkserver, so that the primary need not send it back.
	// It must not block or retain data, and may decline. It may be nil.
	Deposit func(id chunk.CopysetID, epoch chunk.Epoch, data []byte) (wire.PayloadID, bool)
}

// Session holds a gateway process's connections to the metadata leader and to chunkservers,
// and its map of copysets.
type Session struct {
	servers *wire.Servers
	dial    wire.Dialer
	hello   wire.Hello
	build   string // see Config
	log     *slog.Logger

	cluster        atomic.Pointer[string]       // see bind; nil until the ID is known
	machineCluster func(context.Context) string // Config.Cluster

	mapCache mapCache
	links    links
	timeout  sleep.Backoff // timeout for a chunkserver's reply before a retry, possibly elsewhere
	lease    time.Duration // how long readers continue without a reply from the leader

	deposit func(chunk.CopysetID, chunk.Epoch, []byte) (wire.PayloadID, bool) // see Config

	// For local reads.
	secondary                func(chunk.CopysetID, chunk.Epoch) string // see Config
	localLease, localTimeout time.Duration
	divertTimeout            time.Duration
	balancer                 balancer
	localReads               atomic.Uint64
	localStall               time.Time // when one last timed out; guarded by mu

	ctx    context.Context // ends with Close
	cancel context.CancelFunc
	run    sync.WaitGroup // goroutines that outlive the call that started them
	calls  tally          // in-flight method calls

	mu      sync.Mutex
	leader  *wire.Conn    // has all attachments resumed; nil while disconnected
	renewed time.Time     // send time of the latest acknowledged heartbeat
	changed chan struct{} // closed and replaced when either of these changes
	volumes map[*Volume]struct{}
	past    meter.Amounts  // traffic of closed volumes
	claims  map[string]int // Open requests in flight, by reservation
	kept    map[string]int // see Keep

	refusals map[chunk.CopysetRange]*atomic.Pointer[time.Time] // see lastRefusalIn

	answered []*Diff // those with a cached answer, oldest first

	// unreleased is set when an attachment has ended locally but the leader may still hold it.
	// The next connection corrects that.
	unreleased atomic.Bool

	limited limited
	spent   spentPaces
	clients watchedClients

	opening atomic.Int32 // Open requests in flight

	reads, writes meter.Durations // sampled once per meter.Sampled requests
	retries       atomic.Uint64
}

// readersLease expires before the leader's lease does, even if the leader's clock runs faster.
const readersLease = wire.ReaderLease * 4 / 5

// Connect starts a session. It returns immediately and finds the leader in the background;
// calls that need the leader wait for it. Connect fails only if cfg is invalid.
func Connect(cfg Config) (*Session, error) {
	if len(cfg.Servers) == 0 || cfg.Gateway == "" || cfg.Run == "" || cfg.Log == nil {
		return nil, errors.New("session config requires Servers, Gateway, Run and Log")
	}
	s := &Session{
		servers: wire.NewServers(cfg.Servers),
		dial:    cfg.Dial,
		hello:   wire.Hello{Role: wire.RoleGateway, Session: cfg.Gateway + "/" + cfg.Run},
		build:   cfg.Build,
		log:     cfg.Log,
		deposit: cfg.Deposit,
		changed: make(chan struct{}),
		volumes: make(map[*Volume]struct{}),
		claims:  make(map[string]int),
		kept:    make(map[string]int),
	}
	if s.dial == nil {
		s.dial = wire.DialTCP
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.timeout = sleep.Backoff{Min: 3 * time.Second, Max: 30 * time.Second}
	s.lease, s.machineCluster = readersLease, cfg.Cluster
	s.secondary, s.localLease, s.localTimeout = cfg.Secondary, localLease, localTimeout
	s.divertTimeout = divertTimeout
	s.mapCache.readings.pause = mapPause
	s.mapCache.ask = func(ctx context.Context, known wire.KnownMap) (m wire.Map, err error) {
		err = s.ask(ctx, wire.KindMap, known, &m)
		return m, err
	}
	if cfg.Local == nil {
		cfg.Local = func(address string) *wire.Server { return cfg.Near[address] }
	}
	s.links = links{dial: s.dial, local: cfg.Local, hello: s.hello, log: s.log, ctx: s.ctx, run: &s.run, byAddress: make(map[string]*link)}
	s.run.Go(s.keepConnected)
	return s, nil
}

// List returns the paths of a user's volumes, and their snapshots as PATH@NAME. If user is
// empty, it lists those of all users.
func (s *Session) List(ctx context.Context, user string) (paths []string, err error) {
	if !s.calls.begin() {
		return nil, errSessionClosed
	}
	defer s.calls.end()
	if user == "" {
		err = s.ask(ctx, wire.KindList, struct{}{}, &paths)
	} else {
		err = s.ask(ctx, wire.KindOwn, wire.Own{User: user}, &paths)
	}
	if err != nil {
		return nil, fmt.Errorf("list volumes: %w", err)
	}
	return paths, nil
}

// Stat describes a volume, or a snapshot of it if one is named, without
// attaching it.
func (s *Session) Stat(ctx context.Context, path, snapshot string) (wire.Volume, error) {
	return s.stat(ctx, name(path, snapshot), wire.Open{Path: path, Snapshot: snapshot, ReadOnly: true})
}

// StatReserved describes the volume or snapshot that is reserved for a disk.
func (s *Session) StatReserved(ctx context.Context, reservation string) (wire.Volume, error) {
	return s.stat(ctx, "disk "+reservation, wire.Open{Reservation: reservation})
}

// StatKey is StatReserved for the reservation that a key stands for on a machine.
func (s *Session) StatKey(ctx context.Context, key, machine string) (wire.Volume, error) {
	return s.stat(ctx, "a virtual machine's disk", wire.Open{Key: key, Machine: machine})
}

func (s *Session) stat(ctx context.Context, name string, req wire.Open) (vol wire.Volume, err error) {
	if !s.calls.begin() {
		return vol, errSessionClosed
	}
	defer s.calls.end()
	if err := s.ask(ctx, wire.KindStat, req, &vol); err != nil {
		return vol, fmt.Errorf("stat %s: %w", name, err)
	}
	return vol, nil
}

// Attach opens a volume, or a snapshot of it if one is named. Unless req.ReadOnly is set, the
// Volume becomes the only writer. If the leader refuses, the error is wire.ErrNotExist,
// wire.ErrOccupied, wire.ErrReadOnly or wire.ErrChanged. If no leader can be reached, Attach
// waits until ctx ends.
func (s *Session) Attach(ctx context.Context, req wire.Open) (*Volume, error) {
	if !s.calls.begin() {
		return nil, errSessionClosed
	}
	defer s.calls.end()
	req.ReadOnly = req.ReadOnly || req.Snapshot != ""
	name := name(req.Path, req.Snapshot)
	if req.Reservation != "" {
		name = "disk " + req.Reservation
	}
	v, err := s.open(ctx, req)
	if err != nil {
		return nil, fmt.Errorf("attach %s: %w", name, err)
	}
	switch { // an older leader checks neither
	case !req.Names(v.volume):
		err = fmt.Errorf("%w: the name now refers to volume %d, not %d", wire.ErrNotExist, v.volume.ID, req.Volume)
	case req.Line != v.attachment.line:
		err = fmt.Errorf("%w, or may have: the metadata leader is too old to verify it", wire.ErrChanged)
	default:
		// A map from before the attachment may name a primary that lacks the previous
		// writer's changes.
		_, err = s.mapCache.read(ctx)
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
		defer cancel()
		return nil, errors.Join(fmt.Errorf("attach %s: %w", name, err), v.Close(ctx))
	}
	s.log.InfoContext(ctx, "attached", "volume", name, "attachment", v.attachment.id)
	return v, nil
}

func name(path, snapshot string) string {
	if snapshot == "" {
		return path
	}
	return path + "@" + snapshot
}

// open requests an attachment until the leader grants or rejects it.
func (s *Session) open(ctx context.Context, req wire.Open) (v *Volume, err error) {
	body, err := wire.Encode(ctx, req)
	if err != nil {
		return nil, err
	}
	err = s.withLeader(ctx, func(conn *wire.Conn) (err error) {
		v, err = s.openOn(ctx, conn, body, req)
		return err
	})
	return v, err
}

// openOn requests an attachment once. It creates the volume while the reply is being read,
// because the leader's next message may refer to it.
func (s *Session) openOn(ctx context.Context, conn *wire.Conn, body []byte, req wire.Open) (*Volume, error) {
	var (
		mu        sync.Mutex
		v         *Volume
		failure   error
		abandoned bool
		replied   = make(chan struct{})
	)
	s.opening.Add(1)
	s.countClaims(req.Reservation, 1)
	conn.Start(wire.KindOpen, body, nil, func(reply []byte, err error) {
		defer s.opening.Add(-1)
		defer s.countClaims(req.Reservation, -1)
		mu.Lock()
		defer mu.Unlock()
		var opened wire.Opened
		if err == nil {
			err = json.Unmarshal(reply, &opened)
		}
		switch {
		case err != nil:
			failure = err
		case abandoned:
			giveBack(conn, opened)
		default:
			v = s.adopt(opened, req.ReadOnly)
		}
		close(replied)
	})
	select {
	case <-replied:
	case <-ctx.Done():
	}
	mu.Lock()
	defer mu.Unlock()
	if v == nil && failure == nil {
		abandoned = true
		return nil, ctx.Err()
	}
	return v, failure
}

// giveBack releases an attachment whose caller has stopped waiting.
func giveBack(conn *wire.Conn, o wire.Opened) {
	if body, err := json.Marshal(wire.Release{Attachment: o.Attachment, Seq: o.Stamp.Token.Seq}); err == nil && o.Attachment != 0 {
		conn.Start(wire.KindRelease, body, nil, func([]byte, error) {})
	}
}

// adopt creates and registers the Volume for an attachment.
func (s *Session) adopt(opened wire.Opened, readOnly bool) *Volume {
	v := newVolume(s, opened, readOnly)
	s.mu.Lock()
	defer s.mu.Unlock()

	v.pace.Store(s.spent.take(v.volume))
	if opened.Limit != nil {
		v.setLimit(*opened.Limit)
	}
	s.volumes[v] = struct{}{}
	return v
}

// forget drops a volume that has been closed.
func (s *Session) forget(v *Volume) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, open := s.volumes[v]; open {
		s.past = s.past.Plus(v.traffic.Seen())
		s.spent.keep(v.volume, v.pace.Load())
	}
	delete(s.volumes, v)
	s.answered = slices.DeleteFunc(s.answered, func(d *Diff) bool { return d.of == v || d.base == v })
}

// tracked returns the open volumes whose attachments the leader tracks.
func (s *Session) tracked() []*Volume {
	s.mu.Lock()
	defer s.mu.Unlock()
	var tracked []*Volume
	for v := range s.volumes {
		if v.attachment.id != 0 && v.attachment.err() == nil {
			tracked = append(tracked, v)
		}
	}
	return tracked
}

// Close ends the session and waits for its goroutines. Volumes that are still open are
// detached without being released.
func (s *Session) Close() {
	s.calls.close()
	s.cancel()
	s.calls.wait(context.Background()) // no Attach can succeed after this
	s.mu.Lock()
	volumes := slices.Collect(maps.Keys(s.volumes))
	s.mu.Unlock()
	for _, v := range volumes {
		v.attachment.end(errSessionClosed)
		v.requests.close()
		v.requests.wait(context.Background())
	}
	s.run.Wait()
}
