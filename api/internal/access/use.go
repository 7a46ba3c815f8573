package access

import (
	"context"
	"sync"
	"time"

	"github.com/localsnap/localsnap/fsm"
)

const (
	// useTimeout bounds the delay that the record adds to a token's first request of an hour.
	useTimeout = time.Second
	// useRetry is the pause between two attempts for one token.
	useRetry = time.Minute
)

// A StateWriter is the metadata as the leader has it.
type StateWriter interface {
	StateReader
	Do(context.Context, fsm.Command) (any, error)
}

// A UseRecorder records the hour in which each token was last used. The zero value is ready, and safe for
// concurrent use.
type UseRecorder struct {
	mu    sync.Mutex
	since uint64                     // when tried was last emptied
	tried map[fsm.TokenHash]struct{} // so that concurrent requests of a token share one commit
}

// Record records that the leader has accepted some tokens at now, in microseconds since the epoch. It commits only
// if the state has another hour for one of them. A failure must not fail the request, so a later use tries again.
func (u *UseRecorder) Record(ctx context.Context, m StateWriter, now uint64, tokens ...fsm.Token) {
	var outdated []fsm.TokenHash
	for _, t := range tokens {
		valid := t.User != "" && !t.Expired(now)
		if valid && t.LastUsed != fsm.HourOf(now) && u.claim(t.Hash, now) {
			outdated = append(outdated, t.Hash)
		}
	}
	if len(outdated) == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), useTimeout)
	defer cancel()
	_, _ = m.Do(ctx, fsm.RecordTokenUse{Hashes: outdated, Time: now})
}

// claim reports whether the caller is the first to record a token in the current period of useRetry.
func (u *UseRecorder) claim(hash fsm.TokenHash, now uint64) bool {
	u.mu.Lock()
	defer u.mu.Unlock()

	period := now - now%uint64(useRetry.Microseconds())
	if u.tried == nil || period != u.since {
		u.tried, u.since = make(map[fsm.TokenHash]struct{}), period
	}

	_, tried := u.tried[hash]
	u.tried[hash] = struct{}{}
	return !tried
}
