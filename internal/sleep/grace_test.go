package sleep

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// The grace period begins only when finish has returned. The sleep uses the fake clock of synctest.
func TestGracePeriodWaitsForTheFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		longer, cancel := WithGracePeriod(ctx, func() { time.Sleep(time.Minute) }, time.Second)
		defer cancel()
		began := time.Now()
		stop()
		<-longer.Done()
		if lasted := time.Since(began); lasted != time.Minute+time.Second {
			t.Errorf("it has lasted %v", lasted)
		}
	})
}
