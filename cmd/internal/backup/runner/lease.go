package runner

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/phrase"
)

const (
	// renewPeriod is the interval at which a lease is renewed, together with the run's progress.
	renewPeriod = 2 * time.Second
	// maxOutage is how long a run continues without contact with the leader, or with its repository. By
	// then, another runner may be better off.
	maxOutage = 75 * time.Second
	// stopTimeout is how long a canceled task gets to release its snapshots and locks.
	stopTimeout = 15 * time.Second
)

// A lease is this runner's claim of a run.
type lease struct {
	id    string
	probe *probe // of the run's repository
	*task
}

// hold executes the run while the lease lasts, and reports its result.
func (l *lease) hold(ctx context.Context) {
	l.log.Info("run claimed", "kind", l.run.Kind, "attempt", l.run.Attempts)
	working, stop := context.WithCancel(ctx)
	defer stop()
	results := make(chan result, 1)
	l.confirm = func(ctx context.Context) error {
		return l.update(ctx, result{state: client.RunRunning, summary: l.activity()})
	}
	go func() { results <- l.execute(working) }()
	r, err := l.renew(ctx, results)
	if err != nil {
		stop()
		select {
		case <-results:
		case <-time.After(stopTimeout): // it hangs in a system call, and ends when that returns
		}
		r = result{state: client.RunQueued, summary: err.Error()}
	}
	l.log.Info("run ended", "state", r.state, "summary", l.allowed.Report(r.summary, math.MaxInt))
	if err := l.update(context.WithoutCancel(ctx), r); err != nil && !client.Refused(err, client.NotExist) {
		l.log.Warn("cannot report the end of the run; it will be repeated", "err", err)
	}
}

var errStopped = errors.New("its runner was stopped")

// renew renews the lease until the task has a result. An error means that this runner must give up the run.
func (l *lease) renew(ctx context.Context, results chan result) (result, error) {
	tick := time.NewTicker(renewPeriod)
	defer tick.Stop()
	for renewed := time.Now(); ; {
		select {
		case r := <-results:
			if r.state == client.RunFailed && ctx.Err() != nil {
				return result{state: client.RunQueued, summary: errStopped.Error()}, nil
			}
			return r, nil
		case <-ctx.Done():
			return result{}, errStopped
		case <-tick.C:
		}
		switch err := l.confirm(ctx); {
		case err == nil:
			renewed = time.Now()
		case client.Refused(err, client.NotExist), time.Since(renewed) > maxOutage:
			return result{}, fmt.Errorf("its lease was lost: %w", err)
		}
		if status, good := l.probe.status(); status.ID == "" && time.Since(good) > maxOutage {
			return result{}, errors.New(status.Trouble)
		}
	}
}

// withoutFlags rewrites the advice to use a flag that only the command has, and a job does not.
var withoutFlags = strings.NewReplacer(
	phrase.Fill, "",
	phrase.Gateway, "",
	phrase.Overwrite, "run localsnap backup restore --all --follow --overwrite once",
)

func (l *lease) update(ctx context.Context, r result) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	request := client.UpdateBackupRunRequest{Name: l.run.Job, Lease: l.id, State: r.state, Summary: l.allowed.Report(withoutFlags.Replace(r.summary), maxSummary), Backups: r.backups, Lag: l.allowed.Report(r.lag, maxSummary)}
	request.Total, request.Done, request.Sent = l.work.Progress()
	return l.cluster.API.UpdateBackupRun(ctx, request)
}
