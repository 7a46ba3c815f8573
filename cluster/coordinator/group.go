package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Suppose an application writes its log to one volume, waits for the acknowledgment, and then
// writes its data to another. A group snapshot must never contain the data without the log. So the
// leader switches all writers to their next sequence numbers while they withhold acknowledgments.
// Any write that follows an acknowledgment then follows all the switches, and is in none of the
// snapshots. Once all writers have switched, they acknowledge writes again, and only the snapshots
// wait for the earlier writes.
//
// A writer that has to withhold acknowledgments for too long aborts and reports it. The leader
// retries after a backoff, during which clients can work.

const (
	// maxSilence is the longest time for which acknowledgments are withheld.
	maxSilence = 100 * time.Millisecond
	// minRecovery and maxRecovery bound the backoff after an attempt that timed out.
	minRecovery = 4 * maxSilence
	maxRecovery = 2 * time.Second
	// absencePause is the pause after an attempt that has found a gateway absent, and so has disturbed no client.
	absencePause = 25 * time.Millisecond
)

// errNotAtomic means that the writers did not all switch within maxSilence.
var errNotAtomic = errors.New("the volumes' writers could not be paused at the same time")

// errAbsent means that the gateway of a writer is not connected.
var errAbsent = errors.New("a gateway is not connected")

// snapshotGroup snapshots several volumes at one point in time. It applies the command that wrap makes
// of c, once that has the writers' tokens.
func (ws *writers) snapshotGroup(ctx context.Context, c fsm.CreateSnapshots, wrap func(fsm.CreateSnapshots) fsm.Command) (any, error) {
	c.Members = slices.Clone(c.Members)
	writers, err := ws.writersOf(&c, wrap)
	if err != nil {
		return nil, err
	}

	// A group takes one place, in the queue of its first writer, for all its attempts.
	queue := obstacleQueue
	if len(writers) > 0 {
		queue = writers[0].Attachment.Session
	}
	waiting, leave := ws.waits.enter(ctx, queue, cluster.ErrBusy)
	defer leave()

	delays := sleep.Backoff{Min: minRecovery, Max: maxRecovery}
	for {
		value, err := ws.trySnapshotGroup(ctx, waiting, c, wrap)
		pause := absencePause
		switch {
		case errors.Is(err, errNotAtomic), refused(err, fsm.Stale):
			pause = delays.Next()
		case !errors.Is(err, errAbsent):
			return value, err
		}

		if sleep.For(waiting, pause) != nil {
			return nil, fmt.Errorf("%w: %v", context.Cause(waiting), err) // err must not decide the reply's code
		}
	}
}

// cutting is one writer in a group snapshot.
type cutting struct {
	fsm.Grant // with its next token
	member    int
	conn      *wire.Conn
	switched  bool // it has switched
}

// trySnapshotGroup is one attempt of snapshotGroup. The context waiting bounds the steps before the command.
func (ws *writers) trySnapshotGroup(ctx, waiting context.Context, c fsm.CreateSnapshots, wrap func(fsm.CreateSnapshots) fsm.Command) (any, error) {
	writers, unlock, err := ws.lockWriters(waiting, &c, wrap)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if len(writers) == 0 {
		return ws.node.Apply(ctx, wrap(c))
	}
	round := rand.Uint64()
	brief, cancel := context.WithTimeout(ctx, maxSilence)
	err = parallel(brief, len(writers), len(writers), func(ctx context.Context, i int) error { return writers[i].withholdAcks(ctx, round) })
	cancel()
	settled := parallel(waiting, len(writers), len(writers), func(ctx context.Context, i int) error { return writers[i].awaitEarlierWrites(ctx, round) })
	if err == nil && settled == nil {
		for _, w := range writers {
			c.Members[w.member].Writer = w.Token
		}
		var value any
		if value, err = ws.node.Apply(ctx, wrap(c)); err == nil {
			return value, nil
		}
	} else {
		err = fmt.Errorf("%w: %w", errNotAtomic, errors.Join(err, settled))
	}
	return nil, errors.Join(err, ws.advanceSeqs(ctx, writers))
}

// writersOf returns the writers of a command's volumes, sorted by volume. It records each volume's prior state in the
// command. It returns no writers if the state would refuse the command, because applying it then gives the reason.
func (ws *writers) writersOf(c *fsm.CreateSnapshots, wrap func(fsm.CreateSnapshots) fsm.Command) (writers []*cutting, err error) {
	err = ws.node.ReadLocal(func(s *fsm.State) error {
		volumes, grants, _, err := s.Writers(*c)
		if err != nil || s.CheckKey(wrap(*c)) != nil {
			return nil
		}

		for i, v := range volumes {
			c.Members[i].Left = v.Left
			if grants[i] != nil {
				w := &cutting{Grant: *grants[i], member: i}
				w.Token.Seq++
				writers = append(writers, w)
			}
		}
		return nil
	})

	slices.SortFunc(writers, func(a, b *cutting) int { return cmp.Compare(a.Volume.ID, b.Volume.ID) })
	return writers, err
}

// lockWriters is like writersOf, but also locks the writers against other cuts, and finds their connections.
func (ws *writers) lockWriters(waiting context.Context, c *fsm.CreateSnapshots, wrap func(fsm.CreateSnapshots) fsm.Command) (writers []*cutting, unlock func(), err error) {
	var unlocks []func()
	unlockAll := func() {
		for _, f := range slices.Backward(unlocks) {
			f()
		}
	}
	defer func() {
		if err != nil {
			unlockAll()
		}
	}()

	locked, err := ws.writersOf(c, wrap)
	if err != nil {
		return nil, nil, err
	}
	if len(locked) > 0 && waiting.Err() != nil {
		return nil, nil, context.Cause(waiting)
	}
	for _, w := range locked {
		unlockOne, err := ws.cutting.Lock(waiting, w.Volume.ID)
		if err != nil {
			return nil, nil, context.Cause(waiting)
		}
		unlocks = append(unlocks, unlockOne)
	}

	if writers, err = ws.writersOf(c, wrap); err != nil {
		return nil, nil, err
	}
	if !slices.EqualFunc(locked, writers, func(a, b *cutting) bool { return a.Volume.ID == b.Volume.ID }) {
		return nil, nil, errNotAtomic
	}

	for _, w := range writers {
		if w.conn = ws.gateways.holder(w.Attachment); w.conn == nil {
			return nil, nil, fmt.Errorf("%w: it serves %s", errAbsent, w.Volume.Path)
		}
	}
	return writers, unlockAll, nil
}

// withholdAcks switches a writer to its next sequence number and makes it withhold acknowledgments.
func (w *cutting) withholdAcks(ctx context.Context, round uint64) error {
	var before chunk.Seq
	err := wire.Ask(ctx, w.conn, wire.KindHush, wire.Hush{
		Cut: wire.Cut{Attachment: w.Attachment.ID, Stamp: stamp(w.Grant)}, Round: round, Most: uint64(maxSilence.Microseconds()),
	}, &before)
	if err != nil {
		return err
	}
	w.switched = true
	if before >= w.Token.Seq {
		w.Token.Seq = before // for advanceSeqs
		return errors.New("a writer had already switched for a snapshot that was never committed")
	}
	return nil
}

// awaitEarlierWrites lets a switched writer acknowledge writes again, and waits until its earlier writes have
// completed. It fails if the writer acknowledged any since the switch.
func (w *cutting) awaitEarlierWrites(ctx context.Context, round uint64) error {
	if !w.switched {
		return nil
	}
	return wire.Ask(ctx, w.conn, wire.KindSettle, wire.Settle{Attachment: w.Attachment.ID, Seq: w.Token.Seq, Round: round}, nil)
}

// advanceSeqs advances the volumes to their writers' sequence numbers after a failed attempt.
func (ws *writers) advanceSeqs(ctx context.Context, writers []*cutting) error {
	for _, w := range writers {
		if !w.switched {
			continue
		}
		_, err := ws.node.Apply(ctx, fsm.Resume{Attachment: w.Attachment.ID, Seq: w.Token.Seq})
		if err != nil && !refused(err, fsm.NotExist) {
			return err
		}
	}
	return nil
}
