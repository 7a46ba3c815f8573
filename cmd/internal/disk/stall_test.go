package disk

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/sleep"
)

func TestStallWatch(t *testing.T) {
	for name, c := range map[string]struct {
		tick   func(*fakeHost, *stallWatch)
		stalls bool
	}{
		"slow flush":      {func(h *fakeHost, _ *stallWatch) { h.writes.Add(1) }, false},
		"wait for a copy": {func(_ *fakeHost, w *stallWatch) { w.excuse() }, false},
		"outage":          {func(*fakeHost, *stallWatch) {}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			h, w := &fakeHost{has: remains{device: true}}, &stallWatch{limit: time.Minute}
			h.failAt("", nil)
			began := time.Now()
			err := w.run(t.Context(), Disk{fakeHost: h}, func(ctx context.Context) error {
				for time.Since(began) < time.Hour && sleep.For(ctx, 40*time.Second) == nil {
					c.tick(h, w)
				}
				return nil // a flush may report success after a disconnect
			})

			if (err != nil) != c.stalls || h.state().device == c.stalls {
				t.Errorf("%s: the error is %v, and the disk has %+v", name, err, h.state())
			}
			if took := time.Since(began); c.stalls && took != w.limit {
				t.Errorf("%s: the watch has waited for %v", name, took)
			}
		})
	}
}

// An outageAt makes the cluster of a fakeHost unreachable from one step on. That step blocks until the disconnect.
type outageAt struct {
	t     *testing.T
	host  *fakeHost
	api   http.RoundTripper
	step  string
	began context.Context // ends when the outage begins
	begin context.CancelFunc
}

func newOutageAt(t *testing.T, h *fakeHost, step string) *outageAt {
	o := &outageAt{t: t, host: h, api: h.machine.API.HTTP.Transport, step: step}
	o.began, o.begin = context.WithCancel(t.Context())
	h.machine.API.HTTP.Transport, h.fault = o, o.block
	return o
}

func (o *outageAt) block(step string) error {
	if step != o.step {
		return nil
	}

	o.begin()
	o.host.mu.Unlock()
	defer o.host.mu.Lock()
	polltest.Await(o.t, "the disk is disconnected", func() bool { return !o.host.state().device })
	return errInjected
}

func (o *outageAt) RoundTrip(r *http.Request) (*http.Response, error) {
	if o.began.Err() == nil {
		return o.api.RoundTrip(r)
	}
	<-r.Context().Done()
	return nil, r.Context().Err()
}

// checkBrief fails the test if a step that has begun at the given time has waited for the machine's timeout.
func (h *fakeHost) checkBrief(t *testing.T, began time.Time) {
	t.Helper()
	if took := time.Since(began); took >= h.machine.Timeout {
		t.Errorf("the job has waited for %v", took)
	}
	h.checkRemains(t, remains{reservation: true})
}

func TestSaveIsAbandonedInAnOutage(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for step, want := range map[string]string{"": "cannot save", "keeper sync": "no progress", "flush 3": "no progress"} {
		t.Run(step, func(t *testing.T) {
			t.Parallel()
			h := newFakeHost(t, true, false)
			must(t, h.begin(t.Context()))
			if o := newOutageAt(t, h, step); step == "" {
				o.begin()
			}

			defer h.checkBrief(t, time.Now())
			_, err := h.machine.SaveWith(t.Context(), jobName, SaveOptions{StallLimit: time.Second})
			if err == nil || !strings.Contains(err.Error(), want) || h.saved {
				t.Errorf("the save has ended with %v, want %q; saved: %v", err, want, h.saved)
			}
		})
	}
}

func TestSetupIsAbandonedInAnOutage(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for _, step := range []string{"mkfs.xfs", "mount"} {
		t.Run(step, func(t *testing.T) {
			t.Parallel()
			h := newFakeHost(t, true, true)
			defer h.checkBrief(t, time.Now())
			if err := h.begin(newOutageAt(t, h, step).began); !errors.Is(err, context.Canceled) {
				t.Errorf("the error is %v", err)
			}
		})
	}
}
