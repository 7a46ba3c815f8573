package role

import (
	"context"
	"errors"
	"io/fs"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cmd/internal/node/blockdev"
	"github.com/localsnap/localsnap/cmd/internal/node/smart"
	"github.com/localsnap/localsnap/internal/sleep"
)

// healthPeriod is the interval at which a node reads its HealthFile.
const healthPeriod = 10 * time.Second

// watchHealth keeps n.health current until ctx ends.
func (n *Node) watchHealth(ctx context.Context) {
	if n.HealthFile == "" {
		return
	}
	for pause := time.Duration(0); sleep.For(ctx, pause) == nil; pause = healthPeriod {
		readings, err := smart.Read(n.HealthFile)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			n.log.Debug("cannot read the health of the drives", "err", err)
		}
		for _, serial := range blockdev.AmbiguousSerials() { // smartctl may have seen only one of those devices awake
			delete(readings, serial)
		}
		n.health.Store(&readings)
	}
}

// drivesWithHealth is driveReports with the health of each drive.
func (n *Node) drivesWithHealth() []inventory.Drive {
	drives := n.driveReports()
	if readings := n.health.Load(); readings != nil {
		readings.Assign(drives)
	}
	return drives
}
