package cluster

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/internal/sleep"
)

// term is one period of this member's leadership.
type term struct {
	context.Context // canceled, with the reason as its cause, when the term ends
	end             context.CancelCauseFunc
}

// Lead calls fn each time this member has become the leader and has applied every command that
// earlier leaders acknowledged. The state then has at least FloorFormat. fn's context ends with ctx,
// or with a cause that wraps ErrNotLeader when leadership is lost or the member closes. Calls never
// overlap. Lead returns once ctx has ended or the member closes, and fn has returned.
//
// Another member may already be the leader before fn learns that its term is over. Its commands are
// then rejected by Raft, or must carry a precondition that makes them fail.
func (n *Node) Lead(ctx context.Context, fn func(term context.Context)) {
	for {
		t := n.awaitTerm(ctx)
		if t == nil {
			return
		}
		n.lead(ctx, t, fn)
		select {
		case <-t.Done():
		case <-ctx.Done():
			return
		}
	}
}

// lead calls fn for one term.
func (n *Node) lead(ctx context.Context, t *term, fn func(context.Context)) {
	leading, cancel := context.WithCancelCause(t)
	defer cancel(nil)
	defer context.AfterFunc(ctx, func() { cancel(context.Cause(ctx)) })()
	// A transfer makes the barrier fail, and the term continues if that transfer fails too.
	for n.barrier(leading) != nil || n.raiseToFloor(leading) != nil {
		if sleep.For(leading, n.config.Timeout/10) != nil {
			return
		}
	}
	fn(leading)
}

// QuietBeforeTerm returns how long the previous leader is known to have led after its last command. It
// is valid from the start of a term of [Node.Lead] until that term's first command, and 0 afterward.
func (n *Node) QuietBeforeTerm() time.Duration {
	changed := n.machine.changed.Load()
	if changed == nil {
		return 0
	}
	return max(0, n.raft.LastContact().Sub(*changed))
}

// awaitTerm waits until this member is the leader. It returns nil if ctx ends or the member closes.
func (n *Node) awaitTerm(ctx context.Context) *term {
	for {
		n.mu.Lock()
		t, changed := n.term, n.changed
		n.mu.Unlock()
		if t != nil {
			return t
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		case <-n.closing:
			return nil
		}
	}
}

func (n *Node) beginTerm() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.refusing() != nil {
		return
	}
	n.succession = n.successionLocked()
	ctx, end := context.WithCancelCause(context.Background())
	n.setTermLocked(&term{ctx, end})
}

// endTerm ends the current term, if any.
func (n *Node) endTerm(cause error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.term != nil {
		n.term.end(cause)
		n.ledUntil = time.Now()
		n.setTermLocked(nil)
	}
}

func (n *Node) setTermLocked(t *term) {
	n.term = t
	close(n.changed)
	n.changed = make(chan struct{})
}

// watch handles events from Raft and the disk until Raft has stopped.
//
// Raft blocks until each leadership change is received from notify, so the previous term's context
// is always canceled before a new term begins.
func (n *Node) watch() {
	broken := n.disk.broken
	for {
		select {
		case leads := <-n.notify:
			if leads {
				n.beginTerm()
			} else {
				n.endTerm(errLost)
			}
		case o := <-n.leaders:
			n.config.Log.Info("cluster: leader changed", "leader", string(o.Data.(raft.LeaderObservation).LeaderID))
		case <-broken:
			broken = nil
			if cause := n.disk.err(); cause == ErrExpelled {
				n.config.Log.Info("cluster: this server is no longer a member")
			} else {
				n.config.Log.Error("cluster: stopping after a fatal error", "err", cause)
				n.running.Go(func() { n.announceFailure(cause) })
			}
			n.endTerm(n.refusing())
			n.stream.Close()
			n.drain()
			n.leave()
			n.failed <- n.disk.err()
		case <-n.stopped:
			return
		}
	}
}
