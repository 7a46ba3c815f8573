package disk

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/localsnap/localsnap/chunkserver/nbd"
)

// dial connects a disk to its gateway, and returns the first of its export names that the gateway has opened.
func (d Disk) dial(ctx context.Context) (conn nbd.Bare, export string, err error) {
	for _, export = range d.exportNames() {
		conn, err = nbd.Client{Address: d.Gateway}.Connect(ctx, export)
		if err == nil || errors.Is(err, nbd.ErrShutdown) {
			break
		}
	}
	return conn, export, err
}

// exportNames returns the names of a disk's export, from the most options to none. io-timeout is how long writes wait
// for space. no-status hides the block status, which qemu-nbd would query before each read. A gateway cannot hide it
// unasked: qemu-nbd repeats a pending query after a reconnect, and fails the read if the new connection rejects that.
func (d Disk) exportNames() []string {
	seconds := min(d.Patience/time.Second, math.MaxUint32)
	if d.failsAsAWhole() { // see package keeper
		seconds = math.MaxUint32
	}

	timed := fmt.Sprintf("%s//io-timeout=%d", d.export(), seconds)
	if d.Fuse {
		return []string{timed + "//no-status", timed, d.export()}
	}
	return []string{timed, d.export()}
}
