package turn

import (
	"bytes"
	"iter"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/internal/race"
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
	_, rest, _ := bytes.Cut(traceHead(), []byte("synctest bubble "))
	digits := len(rest) - len(bytes.TrimLeft(rest, "0123456789"))
	id, _ := strconv.Atoi(string(rest[:digits]))
	return id
}

// traceHead returns the start of the stack trace of a goroutine in the caller's bubble.
//
// The runtime formats every frame, however short the buffer is. A new coroutine has few frames, so its trace is
// cheaper than the caller's. With the race detector, starting a coroutine costs more than that saves.
func traceHead() []byte {
	if race.Enabled {
		return ownTraceHead()
	}

	next, stop := iter.Pull(func(yield func([]byte) bool) { yield(ownTraceHead()) })
	defer stop()
	head, _ := next()
	return head
}

func ownTraceHead() []byte {
	buffer := make([]byte, 128)
	return buffer[:runtime.Stack(buffer, false)]
}
