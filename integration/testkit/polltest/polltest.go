// Package polltest lets a test wait for a condition that sends no notification.
package polltest

import "time"

// T is the part of testing.TB that a wait needs. Property tests have it too.
type T interface {
	Helper()
	Fatalf(format string, args ...any)
}

// limit exceeds the time that anything takes that works, even on a busy machine.
const limit = 2 * time.Minute

// Await calls done until it returns true, and fails the test if that takes too long. It polls less
// often as time passes, because done may send requests or start processes.
func Await(t T, what string, done func() bool) {
	t.Helper()
	AwaitWithin(t, limit, what, done)
}

// AwaitWithin is Await with another limit.
func AwaitWithin(t T, limit time.Duration, what string, done func() bool) {
	t.Helper()
	began := time.Now()
	for !done() {
		waited := time.Since(began)
		if waited > limit {
			t.Fatalf("waited %v for %s", limit, what)
		}
		time.Sleep(min(200*time.Microsecond+waited/10, 50*time.Millisecond))
	}
}
