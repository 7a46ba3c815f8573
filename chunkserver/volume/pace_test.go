package volume

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// Clients get their rate limit plus one initial burst.
func TestPace(t *testing.T) {
	for _, test := range []struct {
		limit    chunk.Limit
		requests int
		bytes    uint64 // of each
		want     time.Duration
	}{
		{chunk.Limit{IOPS: 100}, 500, 4096, 4 * time.Second},
		{chunk.Limit{IOPS: 100, Burst: 3}, 500, 4096, 2 * time.Second},
		{chunk.Limit{Bandwidth: 1 << 20}, 2, 32 << 20, 63 * time.Second}, // each is more than a burst
		{chunk.Limit{IOPS: 100, Bandwidth: 1 << 20}, 101, 1 << 20, 100 * time.Second},
		{chunk.Limit{}, 1000, 1 << 20, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			v := &Volume{attachment: newAttachment(wire.Opened{})}
			v.setLimit(test.limit)
			began := time.Now()
			for range test.requests {
				if err := v.Pace(t.Context(), test.bytes); err != nil {
					t.Fatal(err)
				}
				v.setLimit(test.limit) // is told now and then, which changes nothing
			}
			if took := time.Since(began).Round(100 * time.Millisecond); took != test.want {
				t.Errorf("%+v: %d requests took %v, want %v", test.limit, test.requests, took, test.want)
			}
		})
	}
}

// After a volume is opened, the gateway requests all limits again.
func TestLimitsAreAskedFor(t *testing.T) {
	t.Parallel()
	one, two := &Volume{attachment: newAttachment(wire.Opened{Attachment: 1})}, &Volume{attachment: newAttachment(wire.Opened{Attachment: 2})}
	var l limited
	if as := *l.ask([]*Volume{one}); as != 0 {
		t.Errorf("limits are known as of %d before any were received", as)
	}
	l.learn([]*Volume{one}, &wire.Limits{As: 7, Of: map[uint64]chunk.Limit{1: {IOPS: 10}}})
	if as := *l.ask([]*Volume{one}); as != 7 || one.pace.Load() == nil {
		t.Errorf("known as of %d, pace %v", as, one.pace.Load())
	}
	if as := *l.ask([]*Volume{one, two}); as != 0 {
		t.Errorf("the limit of a new volume is known as of %d", as)
	}
	l.learn([]*Volume{one, two}, &wire.Limits{As: 7, Of: nil})
	if as := *l.ask([]*Volume{one, two}); as != 7 || one.pace.Load() != nil {
		t.Errorf("known as of %d, pace %v", as, one.pace.Load())
	}
}
