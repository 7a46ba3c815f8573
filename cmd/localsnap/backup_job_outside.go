package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup/backing"
	"github.com/localsnap/localsnap/fsm"
)

// checkOutside refuses a backup job whose repository is stored on a volume of the cluster that it backs up.
func (c *backupJobSet) checkOutside(ctx context.Context, a *access, p client.BackupPlan) error {
	if p.Follow || !filepath.IsAbs(p.Repository) {
		return nil
	}
	volume, err := c.volumeUnder(ctx, a, p.Repository)
	if err != nil || volume == "" {
		return err
	}

	problem := fmt.Sprintf("%s is on the volume %s, so the backups would be lost together with this cluster", p.Repository, volume)
	if !c.Init {
		return errors.New(problem + ": use storage outside the cluster, or accept that with --init")
	}
	fmt.Fprintln(a.err, "warning:", plain(problem))
	return nil
}

// volumeUnder returns the volume of this cluster that stores a directory, or "" if there is none.
func (c *backupJobSet) volumeUnder(ctx context.Context, a *access, dir string) (string, error) {
	devices := backing.Of(dir)
	if len(devices) == 0 {
		return "", nil
	}
	disks, err := c.local(a).Disks()
	if errors.Is(err, fs.ErrPermission) { // only root can read the disks' records
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("check whether %s is on a volume: %w", dir, err)
	}

	for _, d := range disks {
		if d.Reservation == "" || !devices.Contain(d.Device) {
			continue
		}
		// The disk of another cluster has no reservation in this one.
		found, err := get(ctx, a, a.api.GetReservations, client.ReservationsRequest{User: fsm.Root, UUID: d.Reservation})
		if err != nil && !client.Refused(err, client.NotExist) {
			return "", err
		}
		if len(found.Reservations) > 0 {
			return found.Reservations[0].File, nil
		}
	}
	return "", nil
}
