// Package turn defers work so that it can be batched. A turn is a goroutine's run between two
// blocking calls. A goroutine that has something to send defers the send to the end of its turn.
// One system call then sends everything that has accumulated, and no other goroutine has to be
// woken.
//
// A goroutine that defers a task must call [End] before it blocks on anything that may depend on
// that task.
//
// End runs the tasks of the whole process. A test that reaches End in a synctest bubble must
// therefore call [Isolate], or not run in parallel with other tests.
package turn

import "sync/atomic"

// Task is deferrable work. It runs once, however often it was deferred since its last run.
type Task struct {
	Do func() // must not block

	due  atomic.Bool // in the list, or about to be
	next *Task       // in the list
}

// A list is a stack of deferred tasks. The first goroutine to end its turn runs them all.
type list = atomic.Pointer[Task]

// shared is the list of the process.
var shared list

// Later schedules t to run at the next End, which any goroutine may call.
func Later(t *Task) {
	if t.due.Swap(true) {
		return
	}
	tasks := current()
	for {
		t.next = tasks.Load()
		if tasks.CompareAndSwap(t.next, t) {
			return
		}
	}
}

// End runs all deferred tasks, including any that they defer.
func End() {
	if isolated.Load() != 0 && allEmpty() {
		return
	}
	tasks := current()
	for tasks.Load() != nil {
		for t := tasks.Swap(nil); t != nil; {
			next := t.next
			t.next = nil
			t.due.Store(false) // from here on, Later schedules it again
			t.Do()
			t = next
		}
	}
}
