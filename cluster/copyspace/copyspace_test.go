package copyspace

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const mib = 1 << 20

func TestLimits(t *testing.T) {
	for _, tt := range []struct {
		drive           Drive
		tenants, margin uint64
	}{
		{Drive{Used: 5000, Free: 5000, Margin: 200}, 4000, 4800},
		{Drive{Used: 9500, Free: 500, Margin: 200}, 0, 300},
		{Drive{Used: 9900, Free: 100, Margin: 200}, 0, 0},
		{Drive{Used: 100, Free: 300, Margin: 64}, 220, 236}, // the margin begins before 90%
		{Drive{Used: 500, Free: 500}, 400, 500},             // an older node reports no margin
	} {
		drives := []Drive{{Free: 1 << 40}, tt.drive}
		if tenants, margin := Room(drives, Tenants), Room(drives, Margin); tenants != tt.tenants || margin != tt.margin {
			t.Errorf("%+v has room for %d with tenants and %d without, want %d and %d", tt.drive, tenants, margin, tt.tenants, tt.margin)
		}
	}
	if got := Capacity([]Drive{{Free: 900, Replicas: 3}, {Free: 200, Replicas: 1}}, 4, Margin); got != 800 {
		t.Errorf("the capacity is %d, want 800", got)
	}
}

// Copies of any speed end at the limit, although the drive reports its space late.
func TestCopiesStopAtTheLimit(t *testing.T) {
	for _, perPiece := range []time.Duration{time.Microsecond, time.Millisecond, 700 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			const room, copies = 700 * mib, 3
			var written, reported atomic.Uint64
			ledger, errStopped := NewLedger(), errors.New("stopped")
			ask := func(_ context.Context, least, most uint64) (uint64, error) {
				bytes, final := ledger.Grant("", room-min(room, reported.Load()), least, most)
				if final {
					return 0, errStopped
				}
				if bytes == 0 {
					<-time.After(time.Second / 4)
				}
				return bytes, nil
			}
			var running sync.WaitGroup
			for range copies {
				m := NewMeter(ask)
				running.Go(func() {
					for m.Take(t.Context(), mib) == nil {
						<-time.After(perPiece)
						written.Add(mib)
						time.AfterFunc(time.Second, func() { reported.Add(mib) })
					}
					if m.Err() != errStopped {
						t.Errorf("the copy ended with %v", m.Err())
					}
				})
			}
			running.Wait()
			if written.Load() != room {
				t.Errorf("at %v per MiB, the copies wrote %d MiB, want %d", perPiece, written.Load()/mib, room/mib)
			}
		})
	}
}

// A copy far from the limit asks rarely, and a write that is canceled does not stop the others.
func TestMeterAsksRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		asked := 0
		m := NewMeter(func(ctx context.Context, _, most uint64) (uint64, error) {
			asked++
			return most, ctx.Err()
		})
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		if m.Take(canceled, mib) == nil {
			t.Error("a canceled write was admitted")
		}
		for range 4096 {
			if err := m.Take(t.Context(), mib); err != nil {
				t.Fatal(err)
			}
		}
		if asked > 30 {
			t.Errorf("4 GiB took %d requests", asked)
		}
	})
}
