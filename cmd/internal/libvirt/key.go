package libvirt

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/localsnap/localsnap/api/client"
)

// A disk with the export vm:KEY has one reservation per run of QEMU, and a parked one in between.
//
//	                 cold start                       destination of a live migration
//	migrate begin                                     notes that a migration may follow
//	prepare begin    replaces the parked reservation  creates a waiting reservation
//	started begin    fails if it is still waiting     pairs it with the source's
//	release end      ends the reservation; the cluster parks the last one
//
// A second guest that was paired with the first would destroy their file system. So pairing needs
// both the note and QEMU's -incoming: the note may be left from a migration that was offline or
// refused, and a restore of saved memory has -incoming too.

// notePath returns the file whose existence is the note. It does not survive a reboot.
func (h *Hook) notePath() string {
	return filepath.Join(h.StateDir, h.Domain+".localsnap-migration")
}

func (h *Hook) noted() bool {
	_, err := os.Stat(h.notePath())
	return err == nil
}

func (h *Hook) removeNote() error {
	err := os.Remove(h.notePath())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// device returns the Device of the domain's keyed reservations.
func (h *Hook) device() string { return "libvirt " + h.Domain }

// keyed returns the reservations of a key, and the index of this domain's on this machine, or -1.
func (h *Hook) keyed(ctx context.Context, key string) (all []client.Reservation, own int, err error) {
	all, err = h.Cluster.Reservations(ctx, key)
	return all, slices.IndexFunc(all, func(r client.Reservation) bool { return r.Machine == h.machine && r.Device == h.device() }), err
}

// prepareKeyed creates the reservation for a new QEMU.
func (h *Hook) prepareKeyed(ctx context.Context, d domainDisk) error {
	if !d.waits {
		return errNoReconnect(KeyPrefix + d.key)
	}
	if err := h.releaseKeyed(ctx, d); err != nil { // a crash of this host may have left one
		return err
	}
	all, _, err := h.keyed(ctx, d.key)
	if err != nil {
		return err
	}
	holder := all[max(0, slices.IndexFunc(all, func(r client.Reservation) bool { return r.After == "" }))]
	request := client.CreateReservationRequest{
		File: holder.File, Name: holder.Name, Readonly: holder.Readonly, Key: d.key,
		Machine: h.machine, Device: h.device(), Purpose: "virtual machine " + h.Domain,
	}
	switch {
	case holder.Readonly:
	case holder.Parked, h.noted():
		request.After = holder.UUID
	default:
		return errRunning(holder)
	}
	r, err := h.Cluster.Create(ctx, request)
	if err == nil && holder.Parked && r.After == holder.UUID {
		err = h.Cluster.TakeOver(ctx, r.UUID)
	}
	return err
}

// startedKeyed pairs the disk of an incoming guest. It fails for a guest that must not continue, and
// libvirt then kills that QEMU.
func (h *Hook) startedKeyed(ctx context.Context, d domainDisk) error {
	all, own, err := h.keyed(ctx, d.key)
	if err != nil {
		return err
	}
	if own < 0 {
		return fmt.Errorf("the reservation of %s on this host has ended during the start: start it again", h.Domain)
	}
	r, migrating := all[own], h.noted() && slices.Contains(h.qemuArguments(), "-incoming")
	holder := slices.IndexFunc(all, func(other client.Reservation) bool { return other.UUID == r.After })
	switch {
	case r.Readonly:
	case migrating && r.After == "" && r.Peer == "":
		return fmt.Errorf("the source of %s has lost %s, so its memory may not match the disk: destroy it there, and start it again", h.Domain, r.File)
	case migrating:
		err = h.Cluster.Pair(ctx, r.UUID)
	case holder >= 0:
		return errRunning(all[holder])
	}
	return err
}

func errRunning(holder client.Reservation) error {
	return fmt.Errorf("%s is in use by %s on %s: stop it there or, if it no longer runs, run localsnap reservation release %s",
		holder.File, holder.Purpose, holder.Machine, holder.Export())
}

// releaseKeyed ends the domain's reservation on this machine, if it has one.
func (h *Hook) releaseKeyed(ctx context.Context, d domainDisk) error {
	all, own, err := h.keyed(ctx, d.key)
	if err != nil || own < 0 {
		return err
	}
	return h.Cluster.Delete(ctx, all[own].UUID, true)
}
