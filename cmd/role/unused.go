package role

import (
	"context"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/node/blockdev"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// unusedPeriod is the interval between a node's searches for unused devices.
	unusedPeriod = 10 * time.Second
	// maxUnused limits the unused devices in a report.
	maxUnused = 64
)

// watchUnused keeps n.unused current until ctx ends. A node that cannot add drives lists no devices.
func (n *Node) watchUnused(ctx context.Context) {
	if n.NewChunkserver == nil || n.Manager == "kubernetes" {
		return
	}
	for pause := time.Duration(0); sleep.For(ctx, pause) == nil; pause = unusedPeriod {
		devices, err := blockdev.Unused()
		if err != nil {
			n.log.Debug("cannot list the unused devices", "err", err)
		}
		devices = devices[:min(len(devices), maxUnused)]
		n.unused.Store(&devices)
	}
}
