package turn

import (
	"bytes"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
)

var (
	isolated atomic.Int32 // number of entries in bubbles; zero outside tests
	bubbles  sync.Map     // the *list of each isolated bubble, by its ID
)

// Isolate gives the caller's testing/synctest bubble a list of its own, until release is called.
// Without it, a goroutine outside the bubble could run the bubble's tasks, which is a fatal error
// if they use its channels. Isolate is for tests, and panics outside a bubble.
func Isolate() (release func()) {
	id := bubbleID()
	if id == 0 {
		panic("turn.Isolate called outside a synctest bubble")
	}
	bubbles.Store(id, new(list))
	isolated.Add(1)
	return func() {
		bubbles.Delete(id)
		isolated.Add(-1)
	}
}

// current returns the list of the calling goroutine.
func current() *list {
	if isolated.Load() == 0 {
		return &shared
	}
	return listOfBubble()
}

// allEmpty reports whether no list has a task. That is far cheaper than finding the caller's list.
func allEmpty() bool {
	for _, tasks := range bubbles.Range {
		if tasks.(*list).Load() != nil {
			return false
		}
	}
	return shared.Load() == nil
}

func listOfBubble() *list {
	if own, ok := bubbles.Load(bubbleID()); ok {
		return own.(*list)
	}
	return &shared
}

// bubbleID returns the ID of the caller's bubble, or 0 outside one. The runtime tells it only in the
// first line of a stack trace: "goroutine 7 [running, synctest bubble 2]:".
func bubbleID() int {
	var buffer [128]byte
	trace := buffer[:runtime.Stack(buffer[:], false)]
	_, rest, _ := bytes.Cut(trace, []byte("synctest bubble "))
	digits := len(rest) - len(bytes.TrimLeft(rest, "0123456789"))
	id, _ := strconv.Atoi(string(rest[:digits]))
	return id
}
