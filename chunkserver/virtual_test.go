package chunkserver

import (
	"testing"
	"testing/synctest"

	"github.com/localsnap/localsnap/chunkserver/turn"
)

// virtual runs a test in virtual time, in parallel with others. A test that stalls a disk cannot
// use it: goroutines then wait for a mutex, which stops the clock.
func virtual(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(turn.Isolate())
		test(t)
	})
}
