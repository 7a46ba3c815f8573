package main

import (
	"bytes"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
)

// libvirtHookCmd is libvirt's QEMU hook. libvirt_key.go handles disks with the export vm:KEY.
//
// A disk with the export disk:UUID gets a new reservation on the destination of a migration, its
// successor, which waits until the source has ended and then fences it.
//
// libvirt lets a hook change the definition only in "migrate begin", and may never call it
// again: the migration can be offline, or be refused. So that call only renames the disks.
// The successors are created in "prepare begin", which is always followed by "release end".
type libvirtHookCmd struct {
	access `embed:""`

	Domain    string   `arg:"" help:"Name of the virtual machine."`
	Operation []string `arg:"" help:"Operation, phase and further arguments, as libvirt passes them."`
	StateDir  string   `default:"/run/libvirt/qemu" placeholder:"DIR" help:"Directory of libvirt's PID files, where the hook also notes an incoming migration. Default: ${default}."`

	machine string // this host's name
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
	disks, err := reservedDisks(definition)
	if err != nil {
		return fmt.Errorf("definition of %s: %w", c.Domain, err)
	}
	if c.machine, err = os.Hostname(); err != nil {
		return err
	}
	var step, keyedStep func(context.Context, domainDisk) error
	last := true // of the steps that need the note
	switch strings.Join(c.Operation[:min(2, len(c.Operation))], " ") {
	case "migrate begin":
		return c.rename(ctx, definition, disks)
	case "restore begin":
		return c.removeNote()
	case "prepare begin":
		step, keyedStep, last = c.prepare, c.prepareKeyed, false
	case "started begin":
		step, keyedStep = c.started, c.startedKeyed
	case "release end":
		step, keyedStep = c.release, c.releaseKeyed
	default:
		return nil
	}
	for _, d := range disks {
		if d.key != "" {
			err = errors.Join(err, keyedStep(ctx, d))
		} else {
			err = errors.Join(err, step(ctx, d))
		}
	}
	if last {
		err = errors.Join(err, c.removeNote())
	}
	return err
}

// successor returns the request that creates the successor of r on this machine, and the
// successor's export.
func (c *libvirtHookCmd) successor(r client.Reservation) (client.CreateReservationRequest, export) {
	device := "libvirt after " + r.UUID
	return client.CreateReservationRequest{
		User: c.User, File: r.File, Name: r.Name, Readonly: r.Readonly, Mark: r.Mark, After: r.UUID, Derive: true,
		Machine: c.machine, Device: device, Purpose: "virtual machine " + c.Domain,
	}, export{client.SuccessorUUID(r.UUID, c.machine, device)}
}

// rename prints the definition with each disk:UUID replaced by its future successor. It changes
// nothing in the cluster.
func (c *libvirtHookCmd) rename(ctx context.Context, definition []byte, disks []domainDisk) error {
	definition = withGeometry(definition)
	for _, d := range disks {
		if d.key != "" {
			if err := os.WriteFile(c.notePath(), nil, 0o600); err != nil {
				return err
			}
			continue
		}
		r, err := c.reservation(ctx, d.export)
		if err != nil {
			return err
		}
		_, next := c.successor(r)
		definition = bytes.ReplaceAll(definition, []byte(d.export.String()), []byte(next.String()))
	}
	_, err := c.out.Write(definition)
	return err
}

// prepare creates the reservation of a disk that has migrated here.
func (c *libvirtHookCmd) prepare(ctx context.Context, d domainDisk) error {
	_, err := c.reservation(ctx, d.export)
	switch {
	case client.Refused(err, client.NotExist):
		return c.createSuccessor(ctx, d.export)
	case err == nil && !d.waits:
		return errNoReconnect(d.export.String())
	}
	return err
}

func errNoReconnect(export string) error {
	return fmt.Errorf("%s has no <reconnect>, so a gateway restart would fail the guest's I/O; libvirt before 9.2 drops that element: define the disk with <qemu:commandline> as in docs/use/libvirt.md", export)
}

func (c *libvirtHookCmd) createSuccessor(ctx context.Context, want export) error {
	all, err := collect(window{}, func(p client.Page) ([]client.Reservation, error) {
		reply, err := get(ctx, &c.access, c.api.GetReservations, client.ReservationsRequest{User: c.User, Page: p})
		return reply.Reservations, err
	})
	if err != nil {
		return err
	}
	for _, r := range all {
		request, next := c.successor(r)
		if next != want {
			continue
		}
		created, err := get(ctx, &c.access, c.api.CreateReservation, request)
		if err != nil || created.UUID == want.uuid {
			return err
		}
		return errors.Join(errors.New("the metadata servers are too old for this hook: upgrade them"), c.deleteReservation(ctx, export{created.UUID}))
	}
	return fmt.Errorf("the reservation %v has ended: %s has migrated or was taken over; localsnap reservation list shows the current export", want, c.Domain)
}

// probeTimeout is how long a disk must stay unavailable to count as in use.
const probeTimeout = 10 * time.Second

// started completes an offline migration, in which no source QEMU ends and hands over. If the
// guest has booted here, its disk replaces a predecessor that is not in use. Otherwise it keeps
// waiting, like a second start of the same definition.
func (c *libvirtHookCmd) started(ctx context.Context, d domainDisk) error {
	r, err := c.reservation(ctx, d.export)
	if err != nil || r.After == "" || d.socket == "" || !c.booted() {
		return err
	}
	// A gateway serves a connection only while the reservation has no other. Holding it keeps
	// the predecessor from starting during the takeover.
	probe, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	predecessor, err := nbd.Client{Address: d.socket}.Open(probe, export{r.After}.String())
	if err != nil {
		return nil // it has just ended, or the guest waits for the gateway anyway
	}
	defer predecessor.Close(false)
	if _, err := predecessor.Read(probe, 0, 512); err != nil {
		return nil // in use
	}
	_, err = get(ctx, &c.access, c.api.TakeOver, client.TakeOverRequest{User: c.User, UUID: r.UUID})
	return err
}

// booted reports whether the domain's QEMU is known to have started without -incoming.
func (c *libvirtHookCmd) booted() bool {
	args := c.qemuArguments()
	return len(args) > 0 && !slices.Contains(args, "-incoming")
}

// qemuArguments returns the command line of the domain's QEMU, or nil if it is unknown. libvirt passes
// the same arguments to a hook for a boot and a migration, and deadlocks if the hook calls it.
func (c *libvirtHookCmd) qemuArguments() []string {
	pid, err := os.ReadFile(filepath.Join(c.StateDir, c.Domain+".pid"))
	if err != nil {
		return nil
	}
	args, err := os.ReadFile(filepath.Join("/proc", strings.TrimSpace(string(pid)), "cmdline"))
	if err != nil || len(args) == 0 {
		return nil
	}
	return strings.Split(string(args), "\x00")
}

func (c *libvirtHookCmd) release(ctx context.Context, d domainDisk) error {
	return (&reservationRelease{Export: d.export}).Run(ctx, &c.access)
}

// A domainDisk is a disk of a libvirt domain whose export is a reservation.
type domainDisk struct {
	export export
	key    string // instead of export
	socket string // of the gateway; empty if the disk uses TCP
	waits  bool   // the guest waits, instead of getting errors, while the gateway is down
}

// reservedDisks returns the disks of a domain definition that use reservations, whether they
// are <disk> elements or -blockdev options in <qemu:commandline>.
func reservedDisks(definition []byte) ([]domainDisk, error) {
	var domain struct {
		Disks []struct {
			Driver struct {
				ErrorPolicy string `xml:"error_policy,attr"`
			} `xml:"driver"`
			Source struct {
				Name string `xml:"name,attr"`
				Host struct {
					Socket string `xml:"socket,attr"`
				} `xml:"host"`
				Reconnect *struct{} `xml:"reconnect"`
			} `xml:"source"`
		} `xml:"devices>disk"`
		Args []struct {
			Value string `xml:"value,attr"`
		} `xml:"commandline>arg"`
	}
	if err := xml.Unmarshal(definition, &domain); err != nil {
		return nil, err
	}
	var disks []domainDisk
	add := func(name string, d domainDisk) {
		var key vmKey
		if key.UnmarshalText([]byte(name)) == nil || d.export.UnmarshalText([]byte(name)) == nil {
			d.key = key.uuid
			disks = append(disks, d)
		}
	}
	for _, d := range domain.Disks {
		add(d.Source.Name, domainDisk{socket: d.Source.Host.Socket, waits: d.Source.Reconnect != nil || d.Driver.ErrorPolicy == "stop"})
	}
	for _, arg := range domain.Args {
		options := make(map[string]string)
		for option := range strings.SplitSeq(arg.Value, ",") {
			key, value, _ := strings.Cut(option, "=")
			options[key] = value
		}
		// libvirt passes these options on unchanged, so they are the user's choice.
		add(options["export"], domainDisk{socket: options["server.path"], waits: true})
	}
	return disks, nil
}

var (
	diskElement    = regexp.MustCompile(`(?s)<disk [^>]*[^/]>.*?</disk>`)
	reservedSource = regexp.MustCompile(`name=['"](disk|vm):`)
)

// withGeometry adds a geometry to each reserved <disk> that has none. To guess one, QEMU
// would read the disk at startup, and block until the source has ended.
func withGeometry(definition []byte) []byte {
	return diskElement.ReplaceAllFunc(definition, func(disk []byte) []byte {
		if !reservedSource.Match(disk) || bytes.Contains(disk, []byte("<geometry ")) {
			return disk
		}
		return bytes.Replace(disk, []byte("</disk>"), []byte("<geometry cyls='16383' heads='16' secs='63'/></disk>"), 1)
	})
}
