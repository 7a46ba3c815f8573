package place

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/internal/sleep"
)

// Patient wraps b so that each operation is retried with exponential backoff for up to timeout.
// The permanent errors of this package are returned without a retry.
func Patient(b Backend, timeout time.Duration, log *slog.Logger) Backend {
	return &retrier{Backend: b, timeout: timeout, log: log}
}

type retrier struct {
	Backend
	timeout time.Duration
	log     *slog.Logger
	warned  atomic.Bool // the current outage has been logged
}

const (
	minPause = 100 * time.Millisecond
	maxPause = 10 * time.Second
	// tryTimeout bounds one attempt. It allows for the largest object on a slow link.
	tryTimeout = 5 * time.Minute
)

func (p *retrier) Put(ctx context.Context, name string, data []byte) error {
	return p.try(ctx, func(ctx context.Context) error { return p.Backend.Put(ctx, name, data) })
}

func (p *retrier) Get(ctx context.Context, name string) (data []byte, err error) {
	err = p.try(ctx, func(ctx context.Context) (err error) { data, err = p.Backend.Get(ctx, name); return err })
	return data, err
}

func (p *retrier) Stat(ctx context.Context, name string) (found Object, err error) {
	err = p.try(ctx, func(ctx context.Context) (err error) { found, err = p.Backend.Stat(ctx, name); return err })
	return found, err
}

func (p *retrier) List(ctx context.Context, folder string) (found []Object, err error) {
	err = p.try(ctx, func(ctx context.Context) (err error) { found, err = p.Backend.List(ctx, folder); return err })
	return found, err
}

func (p *retrier) scan(ctx context.Context, folder string, visit func(Object)) error {
	return p.try(ctx, func(ctx context.Context) error { return Scan(ctx, p.Backend, folder, visit) })
}

func (p *retrier) Delete(ctx context.Context, name string) error {
	return p.try(ctx, func(ctx context.Context) error { return p.Backend.Delete(ctx, name) })
}

func (p *retrier) try(ctx context.Context, do func(context.Context) error) error {
	began := time.Now()
	delays := sleep.Backoff{Min: minPause, Max: maxPause}
	for {
		limited, cancel := context.WithTimeout(ctx, tryTimeout)
		err := do(limited)
		cancel()
		if err == nil || ctx.Err() != nil || errors.Is(err, ErrNotExist) || errors.Is(err, ErrUnreadable) {
			p.warned.Store(false)
			return err
		}
		if errors.Is(err, ErrDenied) || errors.Is(err, ErrFull) {
			return fmt.Errorf("%v: %w", p, err)
		}
		pause := delays.Next()
		if time.Since(began)+pause > p.timeout {
			return fmt.Errorf("%v still fails after %v of retries: %w", p, p.timeout, err)
		}
		if pause >= time.Second && !p.warned.Swap(true) { // brief failures are not logged
			p.log.Warn("repository request failed; retrying", "repository", p, "err", err)
		}
		if err := sleep.For(ctx, pause); err != nil {
			return err
		}
	}
}
