package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup/backing"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/fsm"
)

// A backup on a volume of the cluster that it protects would be lost with that cluster. Each command that chooses
// the location of a backup therefore calls checkOutside.

// sameClusterFlag holds the flag with which a command, or the timer that runs it, accepts such a location.
type sameClusterFlag struct {
	AllowSameCluster bool `env:"LOCALSNAP_ALLOW_SAME_CLUSTER" help:"Store the backup even on a volume of this cluster, with which it would be lost (env ${env})."`
}

func (f sameClusterFlag) override() override {
	return override{given: f.AllowSameCluster, how: "--allow-same-cluster, or LOCALSNAP_ALLOW_SAME_CLUSTER=true"}
}

// An override turns the refusal of checkOutside into a warning.
type override struct {
	given bool
	how   string // for the refusal
}

// checkOutside refuses a location of backups that is stored on a volume of the cluster.
func (s diskState) checkOutside(ctx context.Context, a *access, location string, accept override) error {
	if strings.HasPrefix(location, "s3://") {
		return nil
	}
	dir, err := filepath.Abs(location)
	if err != nil {
		return err
	}

	volume, err := s.volumeUnder(ctx, a, dir)
	if err != nil && !accept.given {
		return fmt.Errorf("check whether %s is on a volume: %w", dir, err)
	}
	if err != nil || volume == "" {
		return nil
	}

	problem := fmt.Sprintf("%s is on the volume %s, so the backups would be lost together with this cluster", dir, volume)
	if !accept.given {
		return errors.New(problem + ": use storage outside the cluster, or accept that with " + accept.how)
	}
	fmt.Fprintln(a.err, "warning:", plain(problem))
	return nil
}

// volumeUnder returns the volume of this cluster that stores a directory, or "" if there is none.
func (s diskState) volumeUnder(ctx context.Context, a *access, dir string) (string, error) {
	devices := backing.Of(dir)
	if len(devices) == 0 {
		return "", nil
	}
	disks, err := s.local(a).Disks()
	if err != nil { // only root can read the disks' records, and a damaged one must not stop the backups
		return listedVolumeAmong(ctx, a, devices)
	}

	for _, d := range disks {
		if d.Reservation == "" || !devices.Contain(d.Device) {
			continue
		}
		if volume, err := reservedVolume(ctx, a, d); volume != "" || err != nil {
			return volume, err
		}
	}
	return "", nil
}

// reservedVolume returns the volume of a disk, or "" if the disk is of another cluster, and so has no reservation in this one.
func reservedVolume(ctx context.Context, a *access, d disk.Disk) (string, error) {
	user := cmp.Or(a.User, fsm.Root)
	found, err := get(ctx, a, a.api.GetReservations, client.ReservationsRequest{User: user, UUID: d.Reservation})
	switch {
	case client.Refused(err, client.NotExist):
		return "", nil
	case client.Refused(err, client.InvalidUser):
		// The cluster has rejected either the credentials, or the access to another user's reservation, which then exists.
		_, err := get(ctx, a, a.api.GetReservations, client.ReservationsRequest{User: user, Page: client.Page{Limit: 1}})
		return d.Volume, err
	case err != nil || len(found.Reservations) == 0:
		return "", err
	}
	return found.Reservations[0].File, nil
}

// listedVolumeAmong returns a volume that the caller can list, and whose disk on this machine is among some devices.
func listedVolumeAmong(ctx context.Context, a *access, devices backing.Devices) (string, error) {
	machine, err := os.Hostname()
	if err != nil {
		return "", err
	}

	for r, err := range client.All(func(p client.Page) ([]client.Reservation, error) {
		found, err := get(ctx, a, a.api.GetReservations, client.ReservationsRequest{User: cmp.Or(a.User, fsm.Root), Machine: machine, Page: p})
		return found.Reservations, err
	}) {
		if err != nil {
			return "", err
		}
		if devices.Contain(disk.Disk{Name: disk.NameOf(r.File)}.Path()) {
			return r.File, nil
		}
	}
	return "", nil
}
