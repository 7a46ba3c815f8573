package reconnect

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/internal/sleep"
)

var errDown, errGaveUp = errors.New("down"), errors.New("gave up")

type connection struct {
	number uint64
	life   context.Context
	lose   context.CancelFunc
	closes []bool
}

func (c *connection) Life() context.Context { return c.life }

func (c *connection) Close(done bool) error {
	c.closes = append(c.closes, done)
	return nil
}

// newSession returns a session whose attempts to connect fail for the given numbers.
func newSession(t *testing.T, failing ...uint64) *Session[*connection] {
	return &Session[*connection]{
		Unavailable: errDown, Delays: sleep.Backoff{Min: time.Second, Max: time.Second},
		Open: func(_ context.Context, number uint64) (*connection, error) {
			if slices.Contains(failing, number) {
				return nil, errDown
			}
			life, lose := context.WithCancel(t.Context())
			return &connection{number: number, life: life, lose: lose}, nil
		},
		Wait: func(context.Context, Outage) error { return nil },
	}
}

// A failed attempt may have reached the cluster, so its number is never used again.
func TestRequestsShareEachNewConnection(t *testing.T) {
	for _, oneDialer := range []bool{false, true} {
		s := newSession(t, 2, 3)
		s.OneDialer = oneDialer
		first, _ := s.current(t.Context())

		var requests sync.WaitGroup
		for range 10 {
			requests.Go(func() {
				err := s.Do(t.Context(), func(c *connection) error {
					if c == first {
						c.lose()
						return errDown
					}
					return nil
				})
				if err != nil {
					t.Error(err)
				}
			})
		}
		requests.Wait()

		last := s.connection
		s.Close(true)
		if closes := slices.Concat(first.closes, last.closes); last.number != 4 || !slices.Equal(closes, []bool{false, true}) {
			t.Errorf("the last connection has the number %d, and the closes are %v", last.number, closes)
		}
	}
}

func TestOnlyAnOutageIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSession(t)
		s.Wait = func(_ context.Context, o Outage) error {
			if o.Lasted > time.Minute {
				return errGaveUp
			}
			<-time.After(o.Pause)
			return nil
		}

		for failure, want := range map[error]error{errDown: errGaveUp, errors.ErrUnsupported: errors.ErrUnsupported} {
			if err := s.Do(t.Context(), func(*connection) error { return failure }); err != want {
				t.Errorf("after %q, the error is %v", failure, err)
			}
		}
	})
}
