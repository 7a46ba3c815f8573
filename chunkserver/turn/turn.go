// Package turn puts off what is cheaper to do once for many. A turn is what a goroutine does
// between two waits. Whoever has something to send leaves that to the end of its turn: so one
// system call sends all that has gathered, and no other goroutine has to be woken for it.
//
// A goroutine that puts something off must call [End] before it waits for anything that may depend on it.
package turn

import "sync/atomic"

// Task is something that can be put off. It is done once, however often it was put off.
type Task struct {
	Do func() // must not wait

	due  atomic.Bool // it is in a list, or about to be
	next *Task       // in the list
}

// list is what has been put off and is not being done yet, the latest first. It belongs to
// nobody: whose turn ends first does it all.
var list atomic.Pointer[Task]

// Later has t done soon: at the end of the caller's turn, if nobody's ends before.
func Later(t *Task) {
	if t.due.Swap(true) {
		return
	}
	for {
		t.next = list.Load()
		if list.CompareAndSwap(t.next, t) {
			return
		}
	}
}

// End does all that was put off, and what that puts off in turn.
func End() {
	for list.Load() != nil {
		for t := list.Swap(nil); t != nil; {
			next := t.next
			t.next = nil
			t.due.Store(false) // from here on it is put off anew
			t.Do()
			t = next
		}
	}
}
