package runner

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/allowlist"
)

const (
	// probePeriod is the interval at which a repository is opened, and retryPeriod the same after a failure.
	probePeriod = 30 * time.Second
	retryPeriod = 5 * time.Second
	// probeTimeout is how long a repository may take to open.
	probeTimeout = 15 * time.Second
)

var (
	errUnprobed = errors.New("it has not opened the repository yet")
	errHung     = fmt.Errorf("the repository has not responded for %v", probeTimeout)
)

// A probe finds out whether a repository can be opened. A call to a hung network share cannot be
// canceled, so each attempt has a goroutine that nothing waits for, and only one runs at a time.
type probe struct {
	mu      sync.Mutex
	allowed allowlist.Entry // of the last attempt
	began   time.Time       // of the last attempt
	running bool
	id      string    // of the repository, if err is nil
	err     error     // of the last attempt that has ended
	good    time.Time // when an attempt last succeeded
}

// refresh starts an attempt if one is due, or if the settings have changed.
func (p *probe) refresh(ctx context.Context, a allowlist.Entry) {
	p.mu.Lock()
	defer p.mu.Unlock()
	period := probePeriod
	if p.err != nil {
		period = retryPeriod
	}
	if p.running || time.Since(p.began) < period && reflect.DeepEqual(a, p.allowed) {
		return
	}
	p.allowed, p.began, p.running = a, time.Now(), true
	go func() {
		id, err := identify(ctx, a)
		p.mu.Lock()
		defer p.mu.Unlock()
		p.id, p.err, p.running = id, err, false
		if err == nil {
			p.good = time.Now()
		}
	}()
}

func identify(ctx context.Context, a allowlist.Entry) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	r, err := a.Open(ctx, allowlist.OpenOptions{Patience: time.Second})
	if errors.Is(err, backup.ErrNone) {
		err = fmt.Errorf("%w: is it mounted?", err)
	}
	if err != nil {
		return "", err
	}
	defer r.Close()
	return r.ID(), nil
}

// status returns the latest result, and when the repository was last opened.
func (p *probe) status() (status client.AllowedRepository, good time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	status = client.AllowedRepository{Location: p.allowed.Location, MinKeep: p.allowed.MinKeep.String()}
	status.MinExpiry = new(uint64(p.allowed.MinExpiry.Seconds()))
	switch {
	case p.running && time.Since(p.began) > probeTimeout:
		status.Trouble = errHung.Error()
	case p.err != nil:
		status.Trouble = p.allowed.Report(p.err.Error(), maxTrouble)
	default:
		status.ID = p.id
	}
	return status, p.good
}
