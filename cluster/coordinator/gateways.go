package coordinator

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/lease"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// gateways applies the decisions of package lease.
type gateways struct {
	*term
	chunkservers *chunkservers
	throttle     throttle
	inFlight     sync.WaitGroup // tasks in flight
	mapSeries    uuid.UUID      // begins this term's map versions, because restored metadata repeats placement versions
	released     releaseLog

	mu         sync.Mutex
	lessor     *lease.Lessor
	runs       map[uuid.UUID]*gateway // all gateway processes seen in this term
	encodedMap []byte                 // encoded wire.Map; nil if there are no copysets yet
	ended      bool                   // the term has ended, so no task may start
	changed    chan struct{}          // see nextChange; nil while no claim waits

	lastTicket uint64 // see issueTicket; guarded by mu

	paused map[chunk.VolumeID]time.Time // when each pause ends, by first ID; guarded by mu; see move.go
	slowed map[uint64]moveThrottle      // by attachment; guarded by mu

	scanMu   sync.Mutex      // held while a scan runs
	nextScan *attachmentScan // the next scan; nil if no caller is waiting for one
}

// attachmentScan is one scan of all attachments, grouped by gateway process. Every gateway requests its
// attachments after a leader change, so callers that arrive during a scan share the next one.
type attachmentScan struct {
	once sync.Once
	held map[uuid.UUID][]uint64
	err  error
}

func newGateways(t *term, cs *chunkservers) *gateways {
	lessor := lease.New()
	lessor.SkipPlaceholders = true // fenceRestored ends them

	return &gateways{
		term: t, chunkservers: cs, lessor: lessor, runs: make(map[uuid.UUID]*gateway),
		paused: make(map[chunk.VolumeID]time.Time), slowed: make(map[uint64]moveThrottle), mapSeries: uuid.New(),
	}
}

// admit admits a gateway's connection. session has the form NAME/RUN.
func (gs *gateways) admit(conn *wire.Conn, session string) (*gateway, error) {
	slash := strings.LastIndexByte(session, '/')
	if slash <= 0 {
		return nil, fmt.Errorf("%w: session %q of a gateway is not NAME/RUN", chunk.ErrInvalid, session)
	}
	run, err := uuid.Parse(session[slash+1:])
	if err != nil {
		return nil, fmt.Errorf("%w: session %q of a gateway: %w", chunk.ErrInvalid, session, err)
	}
	defer gs.wake()
	gs.mu.Lock()
	defer gs.mu.Unlock()
	g := gs.runs[run]
	if g == nil {
		g = &gateway{of: gs, Gateway: lease.Gateway{Name: session[:slash], Run: run}}
	}
	if g.tooOld != nil {
		return nil, g.tooOld
	}
	if !gs.lessor.Greet(time.Now(), g.Gateway) {
		return nil, errLost
	}
	gs.runs[run], g.conn = g, conn
	gs.sendMap(g)
	return g, nil
}

var errLost = fmt.Errorf("%w: the attachments of this gateway are being ended", wire.ErrUnavailable)

// setMap stores a new copyset map and sends it to all gateways.
func (gs *gateways) setMap(where []byte) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	gs.encodedMap = where
	for _, g := range gs.runs {
		gs.sendMap(g)
	}
}

// sendMap sends the copyset map to a gateway, if it is connected. mu must be held.
func (gs *gateways) sendMap(g *gateway) {
	if g.conn != nil && gs.encodedMap != nil {
		g.conn.Tell(wire.KindMapped, gs.encodedMap, nil)
	}
}

// markRunning records that this process is running.
func (gs *gateways) markRunning() {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	gs.lessor.Stir(time.Now())
}

// known returns the status of the gateways seen in this term, by name.
func (gs *gateways) known() map[string]cluster.Gateway {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	known := make(map[string]cluster.Gateway)
	for run, g := range gs.runs {
		seen := cluster.Gateway{
			Connected: g.conn != nil, Silent: time.Since(gs.lessor.Heard(run)), Build: g.build,
			Traffic: g.traffic, Timings: g.timings, Worst: g.worst, Renewed: g.renewed, Previous: g.previous,
		}
		for _, c := range g.clients {
			seen.Clients = append(seen.Clients, cluster.GatewayClient(c))
		}
		if g.conn != nil {
			seen.Host = g.conn.Host()
		}
		if other, ok := known[g.Name]; !ok || seen.Silent < other.Silent {
			known[g.Name] = seen
		}
	}
	return known
}

// connected returns the number of connected gateway processes.
func (gs *gateways) connected() (n int) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	for _, g := range gs.runs {
		if g.conn != nil {
			n++
		}
	}
	return n
}

// attachments lists a gateway process's attachments, as of some point during the call.
func (gs *gateways) attachments(run uuid.UUID) ([]uint64, error) {
	gs.mu.Lock()
	if gs.nextScan == nil {
		gs.nextScan = &attachmentScan{held: make(map[uuid.UUID][]uint64)}
	}
	r := gs.nextScan
	gs.mu.Unlock()
	r.once.Do(func() {
		gs.scanMu.Lock() // other callers join r meanwhile
		defer gs.scanMu.Unlock()
		gs.mu.Lock()
		gs.nextScan = nil
		gs.mu.Unlock()
		r.err = gs.node.Read(gs.ctx, func(state *fsm.State) error {
			for a := range state.AttachmentsFrom(0) {
				r.held[a.Session] = append(r.held[a.Session], a.ID)
			}
			return nil
		})
	})
	return r.held[run], r.err
}

// holder returns the connection of the gateway that holds an attachment, or nil.
func (gs *gateways) holder(a fsm.Attachment) *wire.Conn {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	if !gs.lessor.Holds(time.Now(), a) {
		return nil
	}
	return gs.runs[a.Session].conn
}

// vouchesFor reports whether the gateway of an attachment holds it, and has sent a heartbeat lately. A gateway that
// has just failed still holds its attachments for some seconds.
func (gs *gateways) vouchesFor(a fsm.Attachment) bool {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	now := time.Now()
	return gs.lessor.Holds(now, a) && now.Sub(gs.lessor.Heard(a.Session)) < timebudget.LateGateway
}

// hurry ends an attachment before all others if its gateway is gone. It reads the state itself, because an earlier
// view may still have an attachment that has ended.
func (gs *gateways) hurry(attachment fsm.Attachment) {
	copysets := gs.chunkservers.firstRange()
	_ = gs.node.ReadLocal(func(state *fsm.State) error { // the waiting request meets the same error
		for _, a := range state.AttachmentsOf(attachment.Volume) {
			if a.ID != attachment.ID {
				continue
			}
			gs.mu.Lock()
			gs.begin(gs.lessor.Hurry(time.Now(), state, copysets, a))
			gs.mu.Unlock()
		}
		return nil
	})
}

// Unfenced returns the number of volumes that still wait for their fence after a restore of the metadata.
func (c *Coordinator) Unfenced() (int, error) {
	l, err := c.current()
	if err != nil {
		return 0, err
	}
	return l.gateways.unfenced(), nil
}

func (gs *gateways) unfenced() int {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	return gs.lessor.Unfenced()
}

// expire disconnects silent gateways and starts ending expired or revoked attachments.
func (gs *gateways) expire(ctx context.Context) error {
	var overdue []*wire.Conn
	gs.mu.Lock()
	for _, run := range gs.lessor.Overdue(time.Now()) {
		overdue = append(overdue, gs.runs[run].conn)
	}
	gs.mu.Unlock()
	for _, conn := range overdue {
		conn.Close()
	}
	return gs.throttle.do(ctx, func() error {
		copysets := gs.chunkservers.firstRange()
		return gs.node.ReadLocal(func(state *fsm.State) error {
			for from := uint64(0); ; {
				gs.mu.Lock()
				tasks, next := gs.lessor.Review(time.Now(), state, copysets, from)
				gs.begin(tasks)
				gs.mu.Unlock()
				from = next
				if from == 0 {
					return nil
				}
			}
		})
	})
}

// begin executes tasks, and their follow-up tasks, in the background until the term ends. mu must
// be held.
func (gs *gateways) begin(tasks []*lease.Errand) {
	if gs.ended {
		return
	}
	for _, e := range tasks {
		gs.inFlight.Go(func() {
			err := gs.execute(e)
			gs.mu.Lock()
			defer gs.mu.Unlock()
			gs.begin(gs.lessor.Done(e, err))
			if err != nil && e.Failed == 1 && gs.ctx.Err() == nil {
				gs.log.Warn("cannot end an attachment, retrying", "attachment", e.Attachment().ID, "gateway", e.Attachment().Gateway, "err", err)
			}
		})
	}
}

// wait waits for the tasks in flight, after the term has ended.
func (gs *gateways) wait() {
	gs.mu.Lock()
	gs.ended = true
	gs.mu.Unlock()
	gs.inFlight.Wait()
}

func (gs *gateways) execute(e *lease.Errand) error {
	ctx, cancel := context.WithTimeout(gs.ctx, callTimeout)
	defer cancel()
	a := e.Attachment()
	switch e.Step {
	case lease.Revoke:
		conn := gs.holder(a)
		if conn == nil {
			return fmt.Errorf("%w: gateway %s is not connected", wire.ErrUnavailable, a.Gateway)
		}
		err := wire.Ask(ctx, conn, wire.KindRevoke, wire.Revoke{Attachment: a.ID}, nil)
		if errors.Is(err, wire.ErrNotExist) { // the gateway does not have it and is not opening it
			return nil
		}
		return err
	case lease.Fence:
		return gs.chunkservers.fence(ctx, e.Copyset, e.Op())
	}
	_, err := gs.node.Apply(ctx, fsm.Detach{Attachment: a.ID, Clock: gs.chunkservers.clock()})
	if err == nil {
		gs.wakeClaims()
		gs.log.Info("ended an attachment that no gateway holds", "attachment", a.ID, "volume", a.Volume, "gateway", a.Gateway)
	}
	return err
}

// freeing calls attempt to acquire a volume. If attachments conflict that gateway by may override,
// it ends them and retries.
func (gs *gateways) freeing(ctx context.Context, req wire.Open, by lease.Gateway, attempt func() (any, error)) (any, error) {
	for {
		value, err := attempt()
		if !refused(err, fsm.Occupied) {
			return value, err
		}
		switch waited, vacateErr := gs.awaitDetached(ctx, req, by); {
		case vacateErr == errTaken:
			return nil, err
		case vacateErr != nil:
			return nil, vacateErr
		case !waited: // the conflicting attachment has just ended
			return attempt()
		}
	}
}

// errTaken means that the volume has an attachment that is, or may be, in use.
var errTaken = errors.New("the volume is in use")

// errUnfenced means that a volume's writer is gone, but that some copyset has not fenced it yet.
var errUnfenced error = unfencedError{&fsm.Error{
	Kind:   fsm.Occupied,
	Detail: "some drives of the volume are not up, so its previous writer cannot be fenced yet: start them and retry, or run localsnap doctor",
}}

// An unfencedError has the code of [wire.ErrOccupied], which callers retry, but not its text.
type unfencedError struct{ refusal *fsm.Error }

func (e unfencedError) Error() string        { return e.refusal.Detail }
func (e unfencedError) Unwrap() error        { return e.refusal }
func (e unfencedError) Is(target error) bool { return target == wire.ErrOccupied }

// awaitDetached waits until a volume's head has no attachments, and reports whether it had any. It ends
// those that gateway by may override.
func (gs *gateways) awaitDetached(ctx context.Context, req wire.Open, by lease.Gateway) (waited bool, err error) {
	copysets := gs.chunkservers.firstRange()
	delays := sleep.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}
	for {
		var vacant, soon bool
		var writer fsm.Attachment
		err := gs.node.ReadLocal(func(state *fsm.State) error {
			wanted, err := find(state, req)
			if err != nil {
				return err
			}
			if !req.Names(wire.Volume{ID: wanted.ID, First: wanted.First}) {
				return errRenamed
			}
			vacant = len(state.Holders(wanted.ID)) == 0
			if vacant {
				return nil
			}
			writer, _ = state.Writer(wanted.ID)
			gs.mu.Lock()
			defer gs.mu.Unlock()
			var tasks []*lease.Errand
			if tasks, soon = gs.lessor.Vacate(time.Now(), state, copysets, wanted.ID, by); len(tasks) > 0 {
				delays.Reset()
			}
			gs.begin(tasks)
			return nil
		})
		switch {
		case err != nil || vacant:
			return waited, err
		case !soon:
			return true, errTaken
		}
		if sleep.For(ctx, delays.Next()) != nil {
			if writer.ID != 0 && gs.holder(writer) == nil {
				return true, errUnfenced
			}
			return true, errTaken
		}
		waited = true
	}
}
