package disk

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/localsnap/localsnap/api/client"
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

// exportNames returns the names of a disk's export, from the most options to none. Gateways know io-timeout, which is
// how long writes wait for space, since version 0.6.0. They know no-status since 0.10.0.
func (d Disk) exportNames() []string {
	seconds := min(d.Patience/time.Second, math.MaxUint32)
	if d.failsAsAWhole() { // see package keeper
		seconds = math.MaxUint32
	}

	timed := fmt.Sprintf("%s//io-timeout=%d", d.export(), seconds)
	if d.noStatus {
		return []string{timed + "//no-status", timed, d.export()}
	}
	return []string{timed, d.export()}
}

// noStatusFormat is the metadata format from which all metadata servers know the export option no-status.
const noStatusFormat = 13

// planStatus decides whether a disk opens an export without block status. If an export offers block status,
// qemu-nbd queries it before each read, which doubles the round trips.
//
// qemu-nbd keeps one export name for all its connections, and any server may get the next one. So the disk uses the
// option only when the upgrade is complete. A gateway cannot hide the status unasked: qemu-nbd repeats a pending query
// after a reconnect, and fails the read if the new connection rejects that query.
func (m *Machine) planStatus(ctx context.Context, d *Disk) error {
	if !d.Fuse {
		return nil
	}
	if d.kind().isJob() { // jobs need the same format
		d.noStatus = true
		return nil
	}

	who, err := call(ctx, m, m.API.GetCaller, client.CallerRequest{})
	d.noStatus = who.Format >= noStatusFormat
	return err
}
