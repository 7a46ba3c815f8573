package mover

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestWakeupStartsALook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var looks atomic.Int32
		wakeup := make(chan struct{}, 1)
		w := Worker{Wakeup: wakeup, Queued: func() bool {
			looks.Add(1)
			return false
		}}
		go w.Run(t.Context())

		wakeup <- struct{}{}
		synctest.Wait()
		if n := looks.Load(); n != 1 {
			t.Errorf("the worker has looked %d times", n)
		}
	})
}
