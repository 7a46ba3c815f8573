package main

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// timerSlack is how late the kernel may end a sleep of a process that serves volumes. Each write to a journal wakes
// Go's monitor thread, which then polls with sleeps of 20 µs. With the default slack of 50 µs, that polling takes
// about a sixth of a busy node's CPU time.
const timerSlack = time.Millisecond

// ownsProcess is set by main. A test runs commands in its own process, beside other tests that have drives open.
var ownsProcess bool

// raiseTimerSlack sets the slack of all threads, and later threads inherit it. The process must not have opened a
// drive yet: the call stops all goroutines and waits for each thread, which might be waiting for that drive.
func raiseTimerSlack() {
	if !ownsProcess {
		return
	}

	// A build with cgo gets ENOTSUP. The role works without the slack.
	_, _, _ = syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(timerSlack), 0)
}
