// Package turn defers work so that it can be batched. A turn is a goroutine's run between two
// blocking calls. A goroutine that has something to send defers the send to the end of its turn.
// One system call then sends everything that has accumulated, and no other goroutine has to be
// woken.
//
// A goroutine that defers a task must call [End] before it blocks on anything that may depend on
// that task.
//
// End runs the tasks of the whole process. A test that reaches End in a synctest bubble must
// therefore not run in parallel with other tests.
package turn

import "sync/atomic"

// Task is deferrable work. It runs once, however often it was deferred since its last run.
type Task struct {
	Do func() // must not block

	due  atomic.Bool // in the list, or about to be
	next *Task       // in the list
}

// list is the process-wide stack of deferred tasks. The first goroutine to end its turn runs them
// all.
var list atomic.Pointer[Task]

// Later schedules t to run at the next End, which any goroutine may call.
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

// End runs all deferred tasks, including any that they defer.
func End() {
	for list.Load() != nil {
		for t := list.Swap(nil); t != nil; {
			next := t.next
			t.next = nil
			t.due.Store(false) // from here on, Later schedules it again
			t.Do()
			t = next
		}
	}
}
