package mission

import (
	"bytes"
	"context"
	"errors"
)

// write writes to the beginning of a volume through the gateway.
func (c *cluster) write(volume string, data []byte) {
	c.t.Helper()
	c.step("a write to "+volume, func(ctx context.Context) error {
		remote, err := c.gateway.Open(ctx, volume)
		if err != nil {
			return err
		}
		return errors.Join(remote.WriteAt(ctx, data, 0), remote.Close(true))
	})
}

// expect compares the beginning of a volume or snapshot. It repeats a read that fails, but never one that returns
// wrong bytes.
func (c *cluster) expect(export string, want []byte) {
	c.t.Helper()
	var got []byte
	c.step("a read of "+export, func(ctx context.Context) error {
		remote, err := c.gateway.Open(ctx, export)
		if err != nil {
			return err
		}
		defer remote.Close(true)

		got, err = remote.Read(ctx, 0, int64(len(want)))
		return err
	})

	if !bytes.Equal(got, want) {
		c.t.Fatalf("%s has wrong bytes", export)
	}
}
