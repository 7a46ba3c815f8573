package buffer

import "sync/atomic"

var scarce atomic.Bool

// Scarce reports whether the machine is low on memory. Caches and queues shrink while it is.
func Scarce() bool { return scarce.Load() }

// SetScarce sets the result of [Scarce] for the whole process.
func SetScarce(on bool) { scarce.Store(on) }
