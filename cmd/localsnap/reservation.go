package main

import (
	"context"
	"fmt"
	"io"
	"os"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cmd/internal/libvirt"
)

type reservationCmd struct {
	access `embed:""`

	Create   reservationCreate   `cmd:"" help:"Reserve a volume or snapshot for a disk and print the disk's NBD export." example:"/vm1"`
	List     reservationList     `cmd:"" help:"List reservations and their disks." example:""`
	Move     reservationMove     `cmd:"" help:"Create a reservation on this machine that waits to replace an existing one."`
	Release  reservationRelease  `cmd:"" help:"Declare that a disk is no longer in use, so that a disk waiting to replace it can proceed." example:"disk:UUID"`
	TakeOver reservationTakeOver `cmd:"" help:"Activate a waiting reservation now. The disk that it replaces is fenced permanently." example:"disk:UUID"`
	Delete   reservationDelete   `cmd:"" help:"Delete a reservation. Its disk is fenced permanently." example:"disk:UUID"`
}

func (*reservationCmd) Help() string {
	return `A reservation gives one disk exclusive use of a volume. While it exists, no other client can write to the volume, roll it back or
delete it, even if the disk's connection or gateway fails. Any NBD client can use the export that create prints. These commands
are for virtual machines; localsnap attach manages its own reservations. For example:

  localsnap reservation create /vm1 --vm`
}

type reservationCreate struct {
	Volume   string      `arg:"" atName:"" help:"A volume, or VOLUME@SNAPSHOT."`
	ReadOnly bool        `help:"Reserve for reading only. Other readers are allowed."`
	For      string      `placeholder:"TEXT" help:"Purpose of the disk, shown in listings and errors."`
	VM       bool        `name:"vm" help:"Print an export vm:KEY for libvirt, which stays the same when the virtual machine migrates."`
	Key      libvirt.Key `placeholder:"vm:KEY" help:"Like --vm, but reuse the key of a deleted reservation, so that its definition works again."`
}

func (c *reservationCreate) Run(ctx context.Context, a *access) error {
	file, name := chunk.SplitSnapshot(c.Volume)
	request := client.CreateReservationRequest{
		User: a.User, File: file, Name: name, Readonly: c.ReadOnly, Device: uuid.NewString(), Purpose: c.For, Key: c.Key.UUID,
	}
	if c.Key.UUID != "" {
		had, err := a.reservations(ctx, c.Key.UUID)
		if err == nil {
			return fmt.Errorf("%s%s is still in use for %s: see localsnap reservation list", libvirt.KeyPrefix, c.Key.UUID, had[0].File)
		}
		if !client.Refused(err, client.NotExist) {
			return err
		}
	} else if c.VM {
		request.Key = uuid.NewString()
	}
	return a.reserve(ctx, request)
}

// reserve creates a reservation for a disk of this machine and prints its export.
func (a *access) reserve(ctx context.Context, request client.CreateReservationRequest) (err error) {
	if request.Machine, err = os.Hostname(); err != nil {
		return err
	}
	r, err := get(ctx, a, a.api.CreateReservation, request)
	if err != nil {
		return err
	}
	a.noteExpiry(ctx, r.File)
	if r.Key != "" {
		return a.say(r, "%s%s", libvirt.KeyPrefix, r.Key)
	}
	return a.say(r, "%s", r.Export())
}

// reservations returns all reservations, or those of a key. A key has at least one.
func (a *access) reservations(ctx context.Context, key string) ([]client.Reservation, error) {
	return collect(window{}, func(p client.Page) ([]client.Reservation, error) {
		reply, err := get(ctx, a, a.api.GetReservations, client.ReservationsRequest{User: a.User, Key: key, Page: p})
		return reply.Reservations, err
	})
}

type reservationList struct {
	Volume string `arg:"" optional:"" help:"List only the reservations of this volume. Default: all your volumes."`
	window
}

func (c *reservationList) Run(ctx context.Context, a *access) error {
	list, err := collect(c.window, func(p client.Page) ([]client.Reservation, error) {
		reply, err := get(ctx, a, a.api.GetReservations, client.ReservationsRequest{User: a.User, File: c.Volume, Page: p})
		return reply.Reservations, err
	})
	if err != nil {
		return err
	}
	return a.show(list, func(w io.Writer) error {
		return table(w, "EXPORT\tVOLUME\tMACHINE\tFOR\tSINCE\tSTATE", len(list), func(i int) row {
			r := list[i]
			volume := r.File
			if r.Name != "" {
				volume += "@" + r.Name
			}
			state := stateOf(r)
			if r.Key != "" {
				state += ", as " + libvirt.KeyPrefix + r.Key
			}
			return row{r.Export(), volume, r.Machine, r.Purpose, timeText(r.Time), state}
		})
	})
}

// stateOf returns the STATE column for a reservation.
func stateOf(r client.Reservation) string {
	switch {
	case r.After != "":
		return "waits for disk:" + r.After
	case r.Parked:
		return "parked"
	case r.Doubtful:
		return "waits for reservation take-over after a metadata restore"
	case r.Peer != "":
		return "paired with disk:" + r.Peer
	case r.Readonly:
		return "reads"
	}
	return "writes"
}

// reservation returns the reservation of a disk.
func (a *access) reservation(ctx context.Context, of libvirt.Export) (client.Reservation, error) {
	reply, err := get(ctx, a, a.api.GetReservations, client.ReservationsRequest{User: a.User, UUID: of.UUID})
	if err == nil && len(reply.Reservations) != 1 {
		err = fmt.Errorf("the server returned %d reservations for %v, want one", len(reply.Reservations), of)
	}
	if err != nil {
		return client.Reservation{}, err
	}
	return reply.Reservations[0], nil
}

type reservationMove struct {
	Export libvirt.Export `arg:"" help:"Export of the disk to replace."`
	For    string         `placeholder:"TEXT" help:"Purpose of the disk, shown in listings and errors."`
}

func (*reservationMove) Help() string {
	return `Prints the export for the new disk. The disk can connect immediately, but its I/O waits until the old disk disconnects cleanly, or
until release or take-over replaces it. Repeating the command on the same machine prints the same export. For example, on the
destination of a live migration:

  localsnap reservation move disk:6f1ed002-ab5f-4b41-87ab-0a9f6e6b7f3d`
}

func (c *reservationMove) Run(ctx context.Context, a *access) error {
	r, err := a.reservation(ctx, c.Export)
	if err != nil {
		return err
	}
	return a.reserve(ctx, client.CreateReservationRequest{
		User: a.User, File: r.File, Name: r.Name, Readonly: r.Readonly, Device: "after " + r.UUID, Purpose: c.For, After: r.UUID, Mark: r.Mark,
	})
}

type reservationRelease struct {
	Export libvirt.Export `arg:"" help:"Export of the disk."`
}

func (*reservationRelease) Help() string {
	return `If another disk is waiting for this one, it takes over. If this disk is itself waiting, or paired, its reservation is deleted. Otherwise
the volume stays reserved for the next start of the virtual machine; with a vm:KEY, that can be on any host. The libvirt hook runs this when a virtual machine stops.`
}

func (c *reservationRelease) Run(ctx context.Context, a *access) error {
	r, err := a.reservation(ctx, c.Export)
	switch {
	case client.Refused(err, client.NotExist):
		return a.say(r, "the reservation %v has ended", c.Export)
	case err != nil:
		return err
	case r.Key != "" && !r.Parked, r.Peer != "":
		if err := tell(ctx, a, a.api.DeleteReservation, client.DeleteReservationRequest{User: a.User, UUID: r.UUID, Park: true}); err != nil {
			return err
		}
		return a.say(r, "the reservation %v has ended", c.Export)
	case r.Next != "":
		if r, err = get(ctx, a, a.api.TakeOver, client.TakeOverRequest{User: a.User, UUID: r.Next}); err != nil {
			return err
		}
		a.noteExpiry(ctx, r.File)
		return a.say(r, "%s has replaced %v", r.Export(), c.Export)
	case r.After != "":
		return a.deleteReservation(ctx, c.Export)
	}
	return a.say(r, "%s stays reserved for %v", r.File, c.Export)
}

type reservationTakeOver struct {
	Export libvirt.Export `arg:"" help:"Export of the waiting disk."`
}

func (c *reservationTakeOver) Run(ctx context.Context, a *access) error {
	r, err := get(ctx, a, a.api.TakeOver, client.TakeOverRequest{User: a.User, UUID: c.Export.UUID})
	if err != nil {
		return err
	}
	a.noteExpiry(ctx, r.File)
	return a.say(r, "%v has taken over %s", c.Export, r.File)
}

type reservationDelete struct {
	Export libvirt.Export `arg:"" help:"Export of the disk."`
}

func (c *reservationDelete) Run(ctx context.Context, a *access) error {
	return a.deleteReservation(ctx, c.Export)
}

func (a *access) deleteReservation(ctx context.Context, of libvirt.Export) error {
	err := tell(ctx, a, a.api.DeleteReservation, client.DeleteReservationRequest{User: a.User, UUID: of.UUID})
	if err != nil {
		return err
	}
	return a.say(map[string]string{"UUID": of.UUID}, "deleted %v", of)
}
