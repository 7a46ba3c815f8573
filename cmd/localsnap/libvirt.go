package main

import (
	"context"
	"io"
	"os"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/libvirt"
)

type libvirtSetupCmd struct {
	Group string `placeholder:"GROUP" help:"Group of the user that runs QEMU. Default: libvirt-qemu, qemu or kvm, whichever exists."`
}

func (*libvirtSetupCmd) Help() string {
	return `It gives QEMU's group access to the gateway's socket, also in AppArmor, and installs libvirt's hook. The first run restarts the node or
gateway of this machine, so set up one machine at a time. Running guests continue. Repeating the command is safe. For example, as root:

  localsnap libvirt-setup`
}

func (c *libvirtSetupCmd) Run(ctx context.Context, k *kong.Context) error {
	return libvirt.Setup(ctx, c.Group, k.Stdout)
}

type libvirtHookCmd struct {
	access `embed:""`

	Domain    string   `arg:"" help:"Name of the virtual machine."`
	Operation []string `arg:"" help:"Operation, phase and further arguments, as libvirt passes them."`
	StateDir  string   `default:"/run/libvirt/qemu" placeholder:"DIR" help:"Directory of libvirt's PID files, where the hook also notes an incoming migration. Default: ${default}."`
}

func (*libvirtHookCmd) Help() string {
	return `It reads the definition of the virtual machine from standard input. The script deploy/libvirt/qemu calls it; see docs/use/libvirt.md. For example:

  virsh dumpxml vm1 | localsnap libvirt-hook vm1 release end -`
}

func (c *libvirtHookCmd) Run(ctx context.Context) error {
	definition, err := io.ReadAll(os.Stdin)
	if err != nil {
		return err
	}
	hook := libvirt.Hook{Cluster: hookCluster{&c.access}, Domain: c.Domain, StateDir: c.StateDir, Out: c.out}
	return hook.Run(ctx, c.Operation, definition)
}

// hookCluster implements libvirt.Cluster.
type hookCluster struct{ *access }

func (c hookCluster) Reservation(ctx context.Context, of libvirt.Export) (client.Reservation, error) {
	return c.reservation(ctx, of)
}

func (c hookCluster) Reservations(ctx context.Context, key string) ([]client.Reservation, error) {
	return c.reservations(ctx, key)
}

func (c hookCluster) Create(ctx context.Context, r client.CreateReservationRequest) (client.Reservation, error) {
	r.User = c.User
	return get(ctx, c.access, c.api.CreateReservation, r)
}

func (c hookCluster) TakeOver(ctx context.Context, uuid string) error {
	_, err := get(ctx, c.access, c.api.TakeOver, client.TakeOverRequest{User: c.User, UUID: uuid})
	return err
}

func (c hookCluster) Pair(ctx context.Context, uuid string) error {
	_, err := get(ctx, c.access, c.api.PairReservation, client.PairReservationRequest{User: c.User, UUID: uuid})
	return err
}

func (c hookCluster) Delete(ctx context.Context, uuid string, park bool) error {
	return tell(ctx, c.access, c.api.DeleteReservation, client.DeleteReservationRequest{User: c.User, UUID: uuid, Park: park})
}

func (c hookCluster) Release(ctx context.Context, of libvirt.Export) error {
	return (&reservationRelease{Export: of}).Run(ctx, c.access)
}
