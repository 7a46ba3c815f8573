package volume

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"golang.org/x/time/rate"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/timebudget"
)

const (
	// renewPeriod is the interval between heartbeats to the leader.
	renewPeriod = timebudget.GatewayHeartbeat
	// leaderTimeout bounds a server's handshake, and the leader's reply to a heartbeat or a
	// resume. After that the session tries another server.
	leaderTimeout = 3 * time.Second
	// strangerReminder is how often a session logs that it finds only another cluster.
	strangerReminder = time.Minute
)

// keepConnected maintains a connection to the leader until the session ends. Each new
// connection first resumes all attachments.
func (s *Session) keepConnected() {
	pause := sleep.Backoff{Min: 20 * time.Millisecond, Max: time.Second}
	warnOfStranger := rate.Sometimes{Interval: strangerReminder}
	for s.ctx.Err() == nil {
		conn, err := s.findLeader()
		if errors.Is(err, wire.ErrForeign) {
			warnOfStranger.Do(func() {
				s.log.Warn("only another cluster's leader responds; if you have replaced the cluster on purpose, restart this gateway", "err", err)
			})
		}
		if err == nil {
			renewed := time.Now()
			if err = s.resume(conn); err == nil {
				pause.Reset()
				s.setLeader(conn, renewed)
				err = s.renew(conn)
				s.setLeader(nil, renewed)
				setThrottles(s.tracked(), nil)
			}
			conn.Close()
		}
		if s.ctx.Err() == nil {
			s.log.Log(s.ctx, s.servers.Told(time.Now()), "no connection to the metadata leader; retrying", "err", err)
		}
		sleep.For(s.ctx, pause.Next())
	}
}

// bind ties the session to the first cluster whose ID it learns. A rebuilt machine can lead another cluster at a
// server's address. That leader would not know the open volumes, and would end their attachments.
func (s *Session) bind(cluster string) {
	if cluster != "" {
		s.cluster.CompareAndSwap(nil, &cluster)
	}
}

// findLeader connects to the leader. The leader of another cluster rejects the handshake, so the search continues.
func (s *Session) findLeader() (conn *wire.Conn, err error) {
	if s.cluster.Load() == nil && s.machineCluster != nil {
		s.bind(s.machineCluster(s.ctx))
	}
	hello := s.hello
	if cluster := s.cluster.Load(); cluster != nil {
		hello.Cluster = *cluster
	}

	_, err = s.servers.Seek(func(address string) (bool, error) {
		ctx, cancel := context.WithTimeout(s.ctx, leaderTimeout)
		defer cancel()
		conn, err = wire.Dial(ctx, s.dial.To(wire.RoleServer), address, hello, leaderCalls{s})
		return err == nil, err
	})
	return conn, err
}

// resume continues every attachment on a new connection. Attachments that only one side still
// knows are ended.
func (s *Session) resume(conn *wire.Conn) error {
	ctx, cancel := context.WithTimeout(s.ctx, leaderTimeout)
	defer cancel()
	s.unreleased.Store(false)
	s.limited.as = 0 // a restored cluster may have restarted the count
	volumes := s.tracked()
	held := wire.Held{Attachments: []uint64{}, Build: s.build, Admits: true}
	for _, v := range volumes {
		held.Attachments = append(held.Attachments, v.attachment.id)
	}
	var leader wire.HeldReply
	if err := wire.Ask(ctx, conn, wire.KindHeld, held, &leader); err != nil {
		return fmt.Errorf("report attachments: %w", err)
	}
	s.bind(leader.Cluster)

	answers := make(chan error, len(volumes))
	for _, v := range volumes {
		body, err := json.Marshal(wire.Resume{Attachment: v.attachment.id, Seq: v.attachment.now().Token.Seq})
		if err != nil {
			return err
		}
		conn.Start(wire.KindResume, body, nil, func(reply []byte, err error) {
			answers <- v.resumed(reply, err)
		})
	}
	for range volumes {
		select {
		case err := <-answers:
			if err != nil {
				return fmt.Errorf("resume an attachment: %w", err)
			}
		case <-ctx.Done():
			return fmt.Errorf("resume an attachment: %w", ctx.Err())
		}
	}
	return nil
}

// resumed handles the reply to a resume. It runs before any later message from the leader.
func (v *Volume) resumed(reply []byte, err error) error {
	if errors.Is(err, chunk.ErrFenced) || errors.Is(err, wire.ErrNotExist) || errors.Is(err, wire.ErrOccupied) {
		v.attachment.end(err)
		return nil
	}
	if err != nil {
		return err
	}
	var next wire.Stamp
	if err := json.Unmarshal(reply, &next); err != nil {
		return err
	}
	v.attachment.advance(next)
	return nil
}

// renew sends heartbeats until the connection or the session ends.
func (s *Session) renew(conn *wire.Conn) error {
	tick := time.NewTicker(renewPeriod)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-conn.Done():
			return conn.Err()
		case <-s.ctx.Done():
			return s.ctx.Err()
		}
		if err := s.signal(conn); err != nil {
			return fmt.Errorf("renew: %w", err)
		}
		if s.unreleased.Load() {
			return errUnreleased
		}
	}
}

// signal sends one heartbeat, and detaches readers whose attachments the leader has ended.
func (s *Session) signal(conn *wire.Conn) error {
	ctx, cancel := context.WithTimeout(s.ctx, leaderTimeout)
	defer cancel()
	renewed := time.Now()
	volumes := s.tracked()
	sign := wire.Renew{Traffic: traffic(volumes), Timings: timings(volumes), Worst: worst(volumes), Limited: s.limited.ask(volumes)}
	sign.Clients = s.clients.list()
	readers := slices.DeleteFunc(slices.Clone(volumes), func(v *Volume) bool { return !v.readOnly })
	for _, v := range readers {
		sign.Readers = append(sign.Readers, v.attachment.id)
	}
	var answer wire.Renewed
	if err := wire.Ask(ctx, conn, wire.KindRenew, sign, &answer); err != nil {
		return err
	}
	for _, v := range readers {
		if slices.Contains(answer.Ended, v.attachment.id) {
			v.attachment.end(errRevoked)
		}
	}
	s.limited.learn(volumes, answer.Limits)
	s.spent.dropRefilled()
	setThrottles(volumes, answer.Throttles)
	s.disconnectUsers(answer.Disabled)
	s.setLeader(conn, renewed)
	s.servers.Learn(answer.Heard)
	return nil
}

// errUnreleased makes the session reconnect, which reports its attachments to the leader.
var errUnreleased = errors.New("reconnecting to report detached volumes")

// setLeader records the connection to the leader, which may be nil, and the send time of the
// latest acknowledged heartbeat.
func (s *Session) setLeader(conn *wire.Conn, renewed time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leader = conn
	if renewed.After(s.renewed) {
		s.renewed = renewed
	}
	close(s.changed)
	s.changed = make(chan struct{})
}

// leased reports whether the readers' lease is valid. changed is closed when the lease may have
// been renewed.
func (s *Session) leased() (yes bool, changed <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lease > since(s.renewed), s.changed
}

// confirm waits until the leader is known to have held the attachment at the time of the call.
func (s *Session) confirm(ctx context.Context, a *attachment) error {
	for {
		leased, changed := s.leased()
		if leased {
			return a.err()
		}
		select {
		case <-changed:
		case <-a.life.Done():
			return a.err()
		case <-ctx.Done():
			return fmt.Errorf("%w: no metadata leader confirms the attachment: %w", wire.ErrUnavailable, ctx.Err())
		}
	}
}

// since returns the time elapsed since t. It uses the wall clock if that gives more, because
// the monotonic clock stops while the machine is suspended.
func since(t time.Time) time.Duration {
	now := time.Now()
	return max(now.Sub(t), now.Round(0).Sub(t.Round(0)))
}

// withLeader calls do with a connection to the leader. It retries while the leader is
// unreachable, has changed or is temporarily unavailable.
func (s *Session) withLeader(ctx context.Context, do func(*wire.Conn) error) error {
	pause := sleep.Backoff{Min: 20 * time.Millisecond, Max: time.Second}
	for {
		conn, err := s.awaitLeader(ctx)
		if err != nil {
			return err
		}
		err = do(conn)
		switch {
		case errors.Is(err, wire.ErrNotLeader):
			conn.Close()
		case !errors.Is(err, wire.ErrUnavailable):
			return err
		}
		if ctx.Err() != nil || sleep.For(ctx, pause.Next()) != nil {
			return err
		}
	}
}

// awaitLeader waits for a connection to the leader and returns it.
func (s *Session) awaitLeader(ctx context.Context) (*wire.Conn, error) {
	for {
		s.mu.Lock()
		conn, changed := s.leader, s.changed
		s.mu.Unlock()
		if conn != nil && conn.Err() == nil {
			return conn, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: no metadata leader: %w", wire.ErrUnavailable, ctx.Err())
		case <-s.ctx.Done():
			return nil, errSessionClosed
		}
	}
}

// ask sends an idempotent request to the current leader.
func (s *Session) ask(ctx context.Context, kind wire.Kind, req, resp any) error {
	return s.withLeader(ctx, func(conn *wire.Conn) error {
		return wire.Ask(ctx, conn, kind, req, resp)
	})
}

// leaderCalls handles the leader's requests. It updates attachments as it reads each request,
// so that requests and replies to resumes take effect in the order the leader sent them.
type leaderCalls struct{ s *Session }

func (l leaderCalls) Closed(*wire.Conn, error) {}

func (l leaderCalls) Handle(r *wire.Request) {
	switch r.Kind {
	case wire.KindCut:
		var req wire.Cut
		if v := l.find(r, &req, &req.Attachment); v != nil {
			l.cut(r, v.attachment, req.Stamp)
		}
	case wire.KindHush:
		var req wire.Hush
		if v := l.find(r, &req, &req.Attachment); v != nil {
			before := v.attachment.hush(req.Stamp, req.Round, time.Duration(req.Most)*time.Microsecond)
			r.Reply(strconv.AppendUint(nil, uint64(before), 10), nil)
		}
	case wire.KindSettle:
		var req wire.Settle
		if v := l.find(r, &req, &req.Attachment); v != nil {
			l.settle(r, v.attachment, req)
		}
	case wire.KindRevoke:
		var req wire.Revoke
		if v := l.find(r, &req, &req.Attachment); v != nil {
			v.attachment.end(errRevoked)
			r.Reply(nil, nil)
		}
	case wire.KindYield:
		l.yield(r)
	case wire.KindKeeps:
		wire.Answer(r, l.s.keeps)
	case wire.KindMapped:
		var next wire.Map
		err := json.Unmarshal(r.Payload, &next)
		if err == nil {
			err = l.s.learn(next)
		}
		if err != nil {
			l.s.log.Error("the metadata leader sent an invalid map", "err", err)
		}
	default:
		wire.RejectAll{}.Handle(r)
	}
}

// errRevoked is the cause when the leader ends an attachment.
var errRevoked = errors.New("revoked by the metadata leader")

// find decodes a request and returns its volume. If there is none, it rejects the request and
// returns nil. The rejection is permanent unless the request may have overtaken the reply to
// an Open.
func (l leaderCalls) find(r *wire.Request, req any, attachment *uint64) *Volume {
	ctx, err := r.Decode(l.s.ctx, req)
	if err != nil {
		r.Refuse(err)
		return nil
	}
	l.s.log.DebugContext(ctx, "request from the metadata leader", "what", fmt.Sprintf("%T", req), "attachment", *attachment)
	for _, v := range l.s.tracked() {
		if v.attachment.id == *attachment {
			return v
		}
	}
	kind := wire.ErrNotExist
	if l.s.opening.Load() > 0 {
		kind = wire.ErrUnavailable
	}
	r.Refuse(fmt.Errorf("%w: attachment %d does not belong to this session", kind, *attachment))
	return nil
}

// settle ends a hush, and replies once every change that began before the hush has an outcome.
func (leaderCalls) settle(r *wire.Request, a *attachment, req wire.Settle) {
	lasted := a.unhush(req.Round)
	r.Go(func(ctx context.Context) {
		err := a.drain(ctx, req.Seq)
		if err == nil && !lasted {
			err = fmt.Errorf("%w: writes were acknowledged before the pause ended", wire.ErrChanged)
		}
		if err != nil {
			r.Refuse(err)
			return
		}
		r.Reply(nil, nil)
	})
}

// cut replies once every change that began below next's sequence number has an outcome. If the
// writer already had that number, it replies immediately.
func (leaderCalls) cut(r *wire.Request, a *attachment, next wire.Stamp) {
	before := a.advance(next)
	r.Go(func(ctx context.Context) {
		if before < next.Token.Seq {
			if err := a.drain(ctx, next.Token.Seq); err != nil {
				r.Refuse(err)
				return
			}
		}
		r.Reply(strconv.AppendUint(nil, uint64(before), 10), nil)
	})
}
