package volume

import (
	"context"
	"math/rand/v2"

	"github.com/localsnap/localsnap/chunkserver/turn"
)

// writeAt calls WriteAt or StartWrite, which must behave the same.
func writeAt(ctx context.Context, v *Volume, p []byte, off uint64) error {
	done := make(chan error, 1)
	if rand.IntN(2) == 0 || !v.StartWrite(ctx, p, off, func(err error) { done <- err }) {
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
	if rand.IntN(2) == 0 || !v.StartRead(ctx, off, n, func(data []byte, err error) { done <- outcome{data, err} }) {
		return v.Read(ctx, off, n)
	}
	turn.End()
	o := <-done
	return o.data, o.err
}
