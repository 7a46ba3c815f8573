package identity

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"
)

const (
	// expiryWarning is how long before a certificate's expiry the warnings start.
	expiryWarning = 30 * 24 * time.Hour
	// remindPeriod is how often a persistent problem is logged.
	remindPeriod = 24 * time.Hour
	// watchPeriod is how often the files are checked without a connection attempt.
	watchPeriod = time.Minute
	// revocationPeriod is how long a connection stays open after the revocation of its peer, at most.
	revocationPeriod = time.Second
)

// problem is a problem with the certificate files that needs an operator.
type problem struct {
	text   string
	level  slog.Level
	dated  bool // it concerns the validity period, not the content of the files
	logged time.Time
}

// fault returns a trouble with the content of the files.
func fault(format string, args ...any) problem {
	return problem{text: fmt.Sprintf(format, args...), level: slog.LevelError}
}

// setProblems replaces the list of problems, and logs those that are new or due for a reminder. i.mu must
// be held.
func (i *Identity) setProblems(found []problem) {
	for n, t := range found {
		if at := slices.IndexFunc(i.problems, func(old problem) bool { return old.text == t.text }); at >= 0 {
			found[n].logged = i.problems[at].logged
		}
		if time.Since(found[n].logged) > remindPeriod {
			found[n].logged = time.Now()
			i.log.Log(context.Background(), t.level, "certificates: "+t.text, "dir", i.dir)
		}
	}
	i.problems = found
}

// Troubles describes the current problems with the content of the files. It omits expiry, which
// callers can read from the certificate.
func (i *Identity) Troubles() (texts []string) {
	i.current()
	i.mu.Lock()
	defer i.mu.Unlock()
	for _, t := range i.problems {
		if !t.dated {
			texts = append(texts, t.text)
		}
	}
	return texts
}

// Watch checks the files periodically until ctx ends, so that problems and an approaching expiry
// are logged even without connections. It also ends the connections of revoked peers.
func (i *Identity) Watch(ctx context.Context) error {
	if i == nil {
		return nil
	}
	tick := time.NewTicker(watchPeriod)
	defer tick.Stop()
	sweep := time.NewTicker(revocationPeriod)
	defer sweep.Stop()
	for {
		select {
		case <-tick.C:
			i.current()
		case <-sweep.C:
			i.endRevokedSessions()
		case <-ctx.Done():
			return nil
		}
	}
}

// age reports a certificate that expires soon or is outside its validity period.
func (p *credentials) age(now time.Time) []problem {
	if p.own == nil {
		return nil
	}
	const renew = "renew it with localsnap cert; no restart is needed"
	from, end := p.own.Leaf.NotBefore, p.own.Leaf.NotAfter
	t := problem{level: slog.LevelError, dated: true}
	switch {
	case now.After(end):
		t.text = fmt.Sprintf("this process's certificate expired on %s, and peers reject it: %s", end.Format(time.DateTime), renew)
	case now.Before(from):
		t.text = fmt.Sprintf("this process's certificate is not valid before %s: check the clock", from.Format(time.DateTime))
	case end.Sub(now) < expiryWarning:
		t.level, t.text = slog.LevelWarn, fmt.Sprintf("this process's certificate expires soon, on %s: %s", end.Format(time.DateTime), renew)
	default:
		return nil
	}
	return []problem{t}
}
