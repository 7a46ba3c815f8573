// Package libvirt is the QEMU hook that hands disks over when a virtual machine starts, stops or migrates,
// and the setup of a host for it.
package libvirt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
)

// Cluster has the requests of a Hook. They act as the owner of the disks.
type Cluster interface {
	Reservation(context.Context, Export) (client.Reservation, error)
	// Reservations returns all reservations, or those of a key. A key has at least one.
	Reservations(ctx context.Context, key string) ([]client.Reservation, error)
	Create(context.Context, client.CreateReservationRequest) (client.Reservation, error)
	TakeOver(ctx context.Context, uuid string) error
	Pair(ctx context.Context, uuid string) error
	Delete(ctx context.Context, uuid string, park bool) error
	// Release declares that a disk is no longer in use.
	Release(context.Context, Export) error
}

// A Hook is one call of libvirt's QEMU hook. key.go handles disks with the export vm:KEY.
//
// A disk with the export disk:UUID gets a new reservation on the destination of a migration, its
// successor, which waits until the source has ended and then fences it.
//
// libvirt lets a hook change the definition only in "migrate begin", and may never call it
// again: the migration can be offline, or be refused. So that call only renames the disks.
// The successors are created in "prepare begin", which is always followed by "release end".
type Hook struct {
	Cluster  Cluster
	Domain   string    // name of the virtual machine
	StateDir string    // has libvirt's PID files
	Out      io.Writer // receives a changed definition

	machine string // this host's name
}

// Run executes an operation, which is given as libvirt passes it.
func (h *Hook) Run(ctx context.Context, operation []string, definition []byte) error {
	disks, err := reservedDisks(definition)
	if err != nil {
		return fmt.Errorf("definition of %s: %w", h.Domain, err)
	}
	if h.machine, err = os.Hostname(); err != nil {
		return err
	}
	var step, keyedStep func(context.Context, domainDisk) error
	last := true // no later call of the hook needs the note
	switch strings.Join(operation[:min(2, len(operation))], " ") {
	case "migrate begin":
		return h.rename(ctx, definition, disks)
	case "restore begin":
		return h.removeNote()
	case "prepare begin":
		step, keyedStep, last = h.prepare, h.prepareKeyed, false
	case "started begin":
		step, keyedStep = h.started, h.startedKeyed
	case "release end":
		step, keyedStep = h.release, h.releaseKeyed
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
		err = errors.Join(err, h.removeNote())
	}
	return err
}

// successor returns the request that creates the successor of r on this machine, and the
// successor's export.
func (h *Hook) successor(r client.Reservation) (client.CreateReservationRequest, Export) {
	device := "libvirt after " + r.UUID
	return client.CreateReservationRequest{
		File: r.File, Name: r.Name, Readonly: r.Readonly, Mark: r.Mark, After: r.UUID, Derive: true,
		Machine: h.machine, Device: device, Purpose: "virtual machine " + h.Domain,
	}, Export{client.SuccessorUUID(r.UUID, h.machine, device)}
}

// rename prints the definition with each disk:UUID replaced by its future successor. It changes
// nothing in the cluster.
func (h *Hook) rename(ctx context.Context, definition []byte, disks []domainDisk) error {
	definition = withGeometry(definition)
	for _, d := range disks {
		if d.key != "" {
			if err := os.WriteFile(h.notePath(), nil, 0o600); err != nil {
				return err
			}
			continue
		}
		r, err := h.Cluster.Reservation(ctx, d.export)
		if err != nil {
			return err
		}
		_, next := h.successor(r)
		definition = bytes.ReplaceAll(definition, []byte(d.export.String()), []byte(next.String()))
	}
	_, err := h.Out.Write(definition)
	return err
}

// prepare creates the reservation of a disk that has migrated here.
func (h *Hook) prepare(ctx context.Context, d domainDisk) error {
	_, err := h.Cluster.Reservation(ctx, d.export)
	switch {
	case client.Refused(err, client.NotExist):
		return h.createSuccessor(ctx, d.export)
	case err == nil && !d.waits:
		return errNoReconnect(d.export.String())
	}
	return err
}

func errNoReconnect(export string) error {
	return fmt.Errorf("%s has no <reconnect>, so a gateway restart would fail the guest's I/O; libvirt before 9.2 drops that element: define the disk with <qemu:commandline> as in docs/use/libvirt.md", export)
}

func (h *Hook) createSuccessor(ctx context.Context, want Export) error {
	all, err := h.Cluster.Reservations(ctx, "")
	if err != nil {
		return err
	}
	for _, r := range all {
		request, next := h.successor(r)
		if next != want {
			continue
		}
		created, err := h.Cluster.Create(ctx, request)
		if err != nil || created.UUID == want.UUID {
			return err
		}
		return errors.Join(errors.New("the metadata servers are too old for this hook: upgrade them"), h.Cluster.Delete(ctx, created.UUID, false))
	}
	return fmt.Errorf("the reservation %v has ended: %s has migrated or was taken over; localsnap reservation list shows the current export", want, h.Domain)
}

// probeTimeout is how long a disk must stay unavailable to count as in use.
const probeTimeout = 10 * time.Second

// started completes an offline migration, in which no source QEMU ends and hands over. If the
// guest has booted here, its disk replaces a predecessor that is not in use. Otherwise it keeps
// waiting, like a second start of the same definition.
func (h *Hook) started(ctx context.Context, d domainDisk) error {
	r, err := h.Cluster.Reservation(ctx, d.export)
	if err != nil || r.After == "" || d.socket == "" || !h.booted() {
		return err
	}
	// A gateway serves a connection only while the reservation has no other. Holding it keeps
	// the predecessor from starting during the takeover.
	probe, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	predecessor, err := nbd.Client{Address: d.socket}.Open(probe, Export{r.After}.String())
	if err != nil {
		return nil // it has just ended, or the guest waits for the gateway anyway
	}
	defer predecessor.Close(false)
	if _, err := predecessor.Read(probe, 0, 512); err != nil {
		return nil // in use
	}
	return h.Cluster.TakeOver(ctx, r.UUID)
}

// booted reports whether the domain's QEMU is known to have started without -incoming.
func (h *Hook) booted() bool {
	args := h.qemuArguments()
	return len(args) > 0 && !slices.Contains(args, "-incoming")
}

// qemuArguments returns the command line of the domain's QEMU, or nil if it is unknown. libvirt passes
// the same arguments to a hook for a boot and a migration, and deadlocks if the hook calls it.
func (h *Hook) qemuArguments() []string {
	pid, err := os.ReadFile(filepath.Join(h.StateDir, h.Domain+".pid"))
	if err != nil {
		return nil
	}
	args, err := os.ReadFile(filepath.Join("/proc", strings.TrimSpace(string(pid)), "cmdline"))
	if err != nil || len(args) == 0 {
		return nil
	}
	return strings.Split(string(args), "\x00")
}

func (h *Hook) release(ctx context.Context, d domainDisk) error {
	return h.Cluster.Release(ctx, d.export)
}
