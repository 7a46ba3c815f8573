package turn

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// A task of an isolated bubble runs at the End of any goroutine in that bubble, and of no other.
func TestBubblesHaveTheirOwnLists(t *testing.T) {
	var ranOutside atomic.Bool
	Later(&Task{Do: func() { ranOutside.Store(true) }})
	deferred, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		<-deferred
		if ranOutside.Load() {
			t.Error("a bubble ran a task of the process")
		}
		End()
		synctest.Test(t, func(t *testing.T) {
			defer Isolate()()
			End()
		})
	}()
	synctest.Test(t, func(t *testing.T) {
		defer Isolate()()
		End()
		ran := make(chan struct{}) // closing it from elsewhere is fatal
		Later(&Task{Do: func() { close(ran) }})
		close(deferred)
		<-ended
		time.AfterFunc(time.Hour, End)
		<-ran
	})
	if !ranOutside.Load() {
		t.Error("End outside the bubbles did not run the task of the process")
	}
}

func BenchmarkLaterAndEnd(b *testing.B) {
	task := Task{Do: func() {}}
	for b.Loop() {
		Later(&task)
		End()
	}
}
