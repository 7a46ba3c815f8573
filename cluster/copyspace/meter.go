package copyspace

import (
	"context"
	"time"
)

// A request for a grant asks for at least minRequest and at most MaxGrant bytes. Within those bounds it follows
// the rate of the copy, because the leader counts a grant in full, whether or not it is used.
const (
	minRequest = 1 << 20
	// MaxGrant is the size of the largest grant, in bytes.
	MaxGrant = 256 << 20
)

// Ask requests a grant of least to most bytes from the leader. It returns 0 if the caller must ask again.
type Ask func(ctx context.Context, least, most uint64) (bytes uint64, err error)

// A Meter admits the writes of one copy. It is safe for concurrent use.
type Meter struct {
	ask  Ask
	turn chan struct{} // holds a token while a goroutine uses the fields below

	left    uint64    // bytes of the current grant
	expires time.Time // of the current grant
	request uint64    // size of the last request
	err     error
}

// NewMeter returns a meter that gets its grants from ask.
func NewMeter(ask Ask) *Meter { return &Meter{ask: ask, turn: make(chan struct{}, 1)} }

// Take waits until the copy may write n bytes, which must not exceed MaxGrant. Once the leader has stopped
// the copy, it always fails.
func (m *Meter) Take(ctx context.Context, n int) error {
	select {
	case m.turn <- struct{}{}:
		defer func() { <-m.turn }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	needed := uint64(n)
	for m.err == nil && needed > 0 && (m.left < needed || time.Now().After(m.expires)) {
		if time.Now().After(m.expires) {
			m.request /= 2
		} else {
			m.request *= 2
		}
		m.request = min(max(m.request, minRequest, needed), MaxGrant)
		granted, err := m.ask(ctx, needed, m.request)
		if err != nil && ctx.Err() != nil { // only this write has ended
			return err
		}
		m.left, m.expires, m.err = granted, time.Now().Add(grantLife), err
	}
	if m.err == nil {
		m.left -= needed
	}
	return m.err
}

// Err returns the error that has stopped the copy, if any.
func (m *Meter) Err() error {
	m.turn <- struct{}{}
	defer func() { <-m.turn }()
	return m.err
}
