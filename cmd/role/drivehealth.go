package role

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/cmd/internal/health/smart"
	"github.com/localsnap/localsnap/internal/inventory"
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

// driveFigures emits the hardware and the health of the node's drives.
func (n *Node) driveFigures(f figures) {
	for _, d := range n.drivesWithHealth() {
		name := fmt.Sprintf("%s:%d", n.name(), d.Number)
		f.emit(prometheus.GaugeValue, "localsnap_drive_info", "Model and serial number of a drive.", 1, prometheus.Labels{"drive": name, "model": d.Model, "serial": d.Serial})
		if d.Health == nil {
			continue
		}
		f.by("drive", name, "localsnap_drive_bad_sectors", "Bad sectors or media errors that a drive reports.", float64(d.Health.BadSectors))
		if wear := d.Health.Wear; wear != nil {
			f.by("drive", name, "localsnap_drive_wear_ratio", "Part of its rated endurance that a drive has used.", float64(*wear)/100)
		}
	}
}
