package volume

import (
	"context"
	"math/rand/v2"
	"runtime"

	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// blocking chooses the method for a request from the seed, the offset and the line that calls writeAt or
// readAt. A shared generator would depend on the order of the goroutines, and its lock would hide data races.
func blocking(off uint64) bool {
	_, _, line, _ := runtime.Caller(2)
	return rand.NewPCG(testseed.Seed()+uint64(line), off).Uint64()%2 == 0
}

// writeAt calls WriteAt or StartWrite, which must behave the same.
func writeAt(ctx context.Context, v *Volume, p []byte, off uint64) error {
	done := make(chan error, 1)
	if blocking(off) || !v.StartWrite(ctx, p, off, func(err error) { done <- err }) {
		return v.WriteAt(ctx, p, off)
	}
	turn.End()
	return <-done
}

// readAt calls Read or StartRead.
func readAt(ctx context.Context, v *Volume, off, n uint64) ([]byte, error) {
	type outcome struct {
		data []byte
		err  error
	}
	done := make(chan outcome, 1)
	if blocking(off) || !v.StartRead(ctx, off, n, func(data []byte, err error) { done <- outcome{data, err} }) {
		return v.Read(ctx, off, n)
	}
	turn.End()
	o := <-done
	return o.data, o.err
}
