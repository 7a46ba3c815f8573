package volume

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// errSessionClosed is why volumes end and calls fail after Close.
var errSessionClosed = errors.New("the session is closed")

// releaseTimeout bounds the attempt to give back what nobody waits for.
const releaseTimeout = 5 * time.Second

// Config says who a session is and where the cluster is found.
type Config struct {
	Servers []string    // control addresses of metadata servers, any of them
	Gateway string      // names the gateway for good
	Run     string      // names this run of its process; a UUID
	Build   string      // version of the program, which the leader is told
	Dial    wire.Dialer // nil: wire.DialTCP
	Log     *slog.Logger

	Near map[string]*wire.Server // chunkservers in this process, by address
}

// Session is one gateway process' standing with a cluster: its connection to
// the metadata leader, its connections to chunkservers, and the map of what
// lies where.
type Session struct {
	servers *wire.Servers
	dial    wire.Dialer
	hello   wire.Hello
	build   string // see Config
	log     *slog.Logger

	atlas    atlas
	links    links
	patience backoff       // how long to wait for a chunkserver's answer before the request is repeated, perhaps elsewhere
	full     time.Duration // for how long a full chunkserver is asked again: others may go on without it
	lease    time.Duration // for how long readers go on without a word of the leader

	ctx    context.Context // ends with Close
	cancel context.CancelFunc
	run    sync.WaitGroup // goroutines that outlast the call that began them
	calls  tally          // of the methods below

	mu      sync.Mutex
	leader  *wire.Conn    // on which everything attached has been resumed; nil while there is none
	said    time.Time     // when the last sign of life was given that the leader has answered
	changed chan struct{} // closed, and made again, when one of these changes
	volumes map[*Volume]struct{}
	past    meter.Amounts // traffic of volumes that are closed

	answered []*Diff // that remember what they were told, the latest last

	// unreleased is set when an attachment has ended here that the leader may take for held.
	// The leader learns better when the next connection begins.
	unreleased atomic.Bool

	limited limited

	opening atomic.Int32 // requests for an attachment that have no answer yet

	reads, writes meter.Durations // of one in meter.Sampled
	retries       atomic.Uint64
}

// fullPatience is long enough for the metadata leader to have a copyset go on
// without a member that is full.
const fullPatience = 5 * time.Second

// readersLease ends before that of the leader, also if its clock runs faster.
const readersLease = wire.ReaderLease * 4 / 5

// Connect begins a session. It returns at once and looks for the leader in the background;
// what needs a leader waits for it. Connect fails only if cfg does not make sense.
func Connect(cfg Config) (*Session, error) {
	if len(cfg.Servers) == 0 || cfg.Gateway == "" || cfg.Run == "" || cfg.Log == nil {
		return nil, errors.New("a session needs servers, the names of the gateway and of its run, and a log")
	}
	s := &Session{
		servers: wire.NewServers(cfg.Servers),
		dial:    cfg.Dial,
		hello:   wire.Hello{Role: wire.RoleGateway, Session: cfg.Gateway + "/" + cfg.Run},
		build:   cfg.Build,
		log:     cfg.Log,
		changed: make(chan struct{}),
		volumes: make(map[*Volume]struct{}),
	}
	if s.dial == nil {
		s.dial = wire.DialTCP
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.patience, s.full = backoff{least: 3 * time.Second, most: 30 * time.Second}, fullPatience
	s.lease = readersLease
	s.atlas.readings.pause = mapPause
	s.atlas.ask = func(ctx context.Context) (m wire.Map, err error) {
		err = s.ask(ctx, wire.KindMap, struct{}{}, &m)
		return m, err
	}
	s.links = links{dial: s.dial, near: cfg.Near, hello: s.hello, log: s.log, ctx: s.ctx, run: &s.run, byAddress: make(map[string]*link)}
	s.run.Go(s.keepConnected)
	return s, nil
}

// List returns the paths of a user's volumes, and their snapshots as PATH@NAME. If no user is
// named, it returns those of all.
func (s *Session) List(ctx context.Context, user string) (paths []string, err error) {
	if !s.calls.begin() {
		return nil, errSessionClosed
	}
	defer s.calls.end()
	if user == "" {
		err = s.ask(ctx, wire.KindList, struct{}{}, &paths)
	} else {
		paths, err = s.listOwn(ctx, user)
	}
	if err != nil {
		return nil, fmt.Errorf("list volumes: %w", err)
	}
	return paths, nil
}

// listOwn lists a user's volumes and snapshots. An older leader can't, but it can tell whose
// each one is.
func (s *Session) listOwn(ctx context.Context, user string) (own []string, err error) {
	err = s.ask(ctx, wire.KindOwn, wire.Own{User: user}, &own)
	if !errors.Is(err, chunk.ErrInvalid) {
		return own, err
	}
	var all []string
	if err := s.ask(ctx, wire.KindList, struct{}{}, &all); err != nil {
		return nil, err
	}
	var volume string // the latest; its snapshots follow it
	var owned bool
	for _, path := range all {
		if volume == "" || !strings.HasPrefix(path, volume+"@") {
			var v wire.Volume
			err := s.ask(ctx, wire.KindStat, wire.Open{Path: path, ReadOnly: true}, &v)
			if err != nil && !errors.Is(err, wire.ErrNotExist) {
				return nil, err
			}
			volume, owned = path, err == nil && v.User == user
		}
		if owned {
			own = append(own, path)
		}
	}
	return own, nil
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
	switch { // an older leader has looked at neither
	case !req.Names(v.volume):
		err = fmt.Errorf("%w: it names volume %d by now, not %d", wire.ErrNotExist, v.volume.ID, req.Volume)
	case req.Line != v.attachment.line:
		err = fmt.Errorf("%w, for all that the metadata leader knows, which is of an older version", wire.ErrChanged)
	default:
		// A map from before the attachment may name a primary that has missed
		// what the previous writer did.
		_, err = s.atlas.read(ctx)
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

// open asks for an attachment until it is given or refused.
func (s *Session) open(ctx context.Context, req wire.Open) (v *Volume, err error) {
	body, err := wire.Encode(ctx, req)
	if err != nil {
		return nil, err
	}
	err = s.withLeader(ctx, func(conn *wire.Conn) (err error) {
		v, err = s.openOn(ctx, conn, body, req.ReadOnly)
		return err
	})
	return v, err
}

// openOn asks for an attachment once. The volume is made as the reply is
// read: what the leader says next on the connection may be about it.
func (s *Session) openOn(ctx context.Context, conn *wire.Conn, body []byte, readOnly bool) (*Volume, error) {
	var (
		mu        sync.Mutex
		v         *Volume
		failure   error
		abandoned bool
		replied   = make(chan struct{})
	)
	s.opening.Add(1)
	conn.Start(wire.KindOpen, body, nil, func(reply []byte, err error) {
		defer s.opening.Add(-1)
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
			v = s.adopt(opened, readOnly)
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

// giveBack releases an attachment that nobody waits for any more.
func giveBack(conn *wire.Conn, o wire.Opened) {
	if body, err := json.Marshal(wire.Release{Attachment: o.Attachment, Seq: o.Stamp.Token.Seq}); err == nil && o.Attachment != 0 {
		conn.Start(wire.KindRelease, body, nil, func([]byte, error) {})
	}
}

// adopt makes the volume of an attachment.
func (s *Session) adopt(opened wire.Opened, readOnly bool) *Volume {
	v := newVolume(s, opened, readOnly)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.volumes[v] = struct{}{}
	return v
}

// forget drops a volume that has been closed.
func (s *Session) forget(v *Volume) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, open := s.volumes[v]; open {
		s.past = s.past.Plus(v.traffic.Seen())
	}
	delete(s.volumes, v)
	s.answered = slices.DeleteFunc(s.answered, func(d *Diff) bool { return d.of == v || d.base == v })
}

// tracked are the open volumes whose attachment the leader keeps track of.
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

// Close ends the session and waits until nothing of it runs. Volumes that
// are still open are detached without being released.
func (s *Session) Close() {
	s.calls.close()
	s.cancel()
	s.calls.wait(context.Background()) // nothing is attached any more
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
