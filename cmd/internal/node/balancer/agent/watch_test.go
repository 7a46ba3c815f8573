package agent

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
)

var errSilence = errors.New("nothing answers")

// watchFor follows an address for two minutes. It returns when the watch first reported an outage, and when last.
func watchFor(result func(at time.Duration) error) (first, last time.Duration) {
	var w watch
	for start := time.Now(); time.Since(start) < 2*time.Minute; time.Sleep(watchPeriod) {
		if !w.isDue() {
			continue
		}

		began, err := time.Now(), result(time.Since(start))
		if err == errSilence {
			time.Sleep(balancer.TryTimeout)
		}
		w.record(began, err)

		if w.Outage {
			last = time.Since(start)
		}
		if first == 0 {
			first = last
		}
	}
	return first, last
}

func TestOnlyAnOutageIsReported(t *testing.T) {
	const s = time.Second
	during := func(from, to time.Duration, err error) func(time.Duration) error {
		return func(at time.Duration) error {
			if at >= from && at < to {
				return err
			}
			return nil
		}
	}
	sometimes := func(err error) func(time.Duration) error {
		return func(at time.Duration) error { return during(3*s, 7*s, err)(at % (7 * s)) }
	}

	for name, c := range map[string]struct {
		result       func(at time.Duration) error
		firstBy      time.Duration // 0 if there is no outage
		lastBy, last time.Duration
	}{
		"the longest move":           {result: during(10*s, 28*s, errSilence)},
		"a move in each minute":      {result: func(at time.Duration) error { return during(10*s, 28*s, errSilence)(at % time.Minute) }},
		"silence after a try":        {during(1*s, 60*s, errSilence), 35 * s, 72 * s, 60 * s},
		"refused connections":        {during(1*s, 60*s, errors.New("refused")), 35 * s, 72 * s, 60 * s},
		"a foreign machine":          {during(1*s, 60*s, balancer.ErrForeign), 10 * s, 72 * s, 60 * s},
		"a foreign machine at times": {sometimes(balancer.ErrForeign), 10 * s, 130 * s, 115 * s},
		"silence at times":           {sometimes(errSilence), 45 * s, 130 * s, 115 * s},
	} {
		synctest.Test(t, func(t *testing.T) {
			first, last := watchFor(c.result)
			if first > c.firstBy || last < c.last || last > c.lastBy {
				t.Errorf("%s: the outage lasts from %v to %v", name, first, last)
			}
		})
	}
}
