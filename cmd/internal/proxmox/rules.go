package proxmox

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/api/client"
)

// activation is the plan for attaching a volume's head.
type activation struct {
	end      []client.Reservation // before the disk is attached
	pairWith *client.Reservation  // and end any third one
	takeOver bool
}

// planActivation decides how this node gets a volume's head. Own is the reservation of its working
// disk, or nil, and others are the remaining ones. The first rule that applies decides:
//
//  1. In a live migration, pair with the source's reservation, and end any third one.
//  2. If there are no others, reserve the volume or keep the disk.
//  3. If this node owns the volume, or the volume is spare, end all others. This covers HA recovery,
//     leftovers, and a disk that was unplugged on another node.
//  4. Keep a working disk, or else fail.
//
// No rule ends the reservation of another node on which a guest names the volume.
func (n node) planActivation(own *client.Reservation, others []client.Reservation, migratedFrom string) (activation, error) {
	source := slices.IndexFunc(others, func(r client.Reservation) bool { return writes(r) && nodeOf(r) == migratedFrom })
	foreign, notOwner := n.checkMade(others), n.whyNotOwner()
	used := n.checkUnused(others)
	// After a restore of the metadata, a guest on another node may have a disk that the cluster does not list.
	shared := slices.ContainsFunc(n.users, func(g guest) bool { return g.node != n.name })
	confirm := own != nil && own.Doubtful && notOwner == "" && !shared
	switch {
	case source >= 0 && foreign == nil:
		return activation{pairWith: &others[source]}, n.checkUnused(without(others, source))
	case len(others) == 0:
		return activation{takeOver: confirm}, nil
	case (notOwner == "" || n.spare()) && foreign == nil && used == nil:
		// A takeover leaves no moment in which the volume is free, and does not wait for a dead node's lease.
		if holder := slices.IndexFunc(others, writes); own == nil && holder >= 0 {
			return activation{end: without(others, holder), takeOver: true}, nil
		}
		return activation{end: others, takeOver: confirm}, nil
	case own != nil && source < 0:
		return activation{}, nil
	case foreign != nil:
		return activation{}, foreign
	case used != nil:
		return activation{}, used
	}
	return activation{}, heldError(others[0], notOwner)
}

// checkClear returns an error unless this node may end reservations, none of which is that of a local disk.
func (n node) checkClear(others []client.Reservation) error {
	if err := cmp.Or(n.checkMade(others), n.checkUnused(others)); err != nil {
		return err
	}
	notOwner := n.whyNotOwner()
	if notOwner == "" || n.spare() {
		return nil
	}
	for _, r := range others {
		if !r.Readonly {
			return heldError(r, notOwner)
		}
	}
	return nil
}

// checkUnused returns an error if a guest on another node may be using one of the reservations.
func (n node) checkUnused(others []client.Reservation) error {
	for _, r := range others {
		name := volume{path: r.File}.at(r.Name)
		if n.unreadable != nil {
			return fmt.Errorf("%s is attached on %s, and a guest may be using it: %w; retry when that file is readable", name, r.Machine, n.unreadable)
		}
		for _, g := range n.users {
			if g.node == nodeOf(r) && g.node != n.name {
				return fmt.Errorf("%s is attached on %s, and is a disk of guest %d there: stop or migrate that guest, or detach the disk from it", name, r.Machine, g.id)
			}
		}
	}
	return nil
}

// spare reports whether the volume is known to be idle, so that any node may take it. Proxmox leaves an
// unplugged disk active, and activates it for its next guest before it writes that guest's configuration.
//
// It is not enough that no configuration names the volume: none names the target of a running disk move,
// clone or restore either. Such a target is named after an existing guest, which does not list it as unusedN.
func (n node) spare() bool {
	if !n.quorate || n.unreadable != nil || len(n.users) > 0 {
		return false
	}
	return n.nominal.node == "" || n.unplugged && !n.nominal.migrating
}

// whyNotOwner returns the reason why this node does not own the volume, or "" if it does.
func (n node) whyNotOwner() string {
	owners := n.owners()
	migrating := slices.IndexFunc(owners, func(g guest) bool { return g.migrating })
	switch {
	case !n.quorate:
		return "this node has no quorum"
	case n.unreadable != nil:
		return "a guest's configuration is unreadable"
	case owners[0].node == "":
		return fmt.Sprintf("guest %d does not exist", owners[0].id)
	case !slices.ContainsFunc(owners, func(g guest) bool { return g.node == n.name }):
		return fmt.Sprintf("guest %d belongs to node %s", owners[0].id, owners[0].node)
	case migrating >= 0:
		return fmt.Sprintf("guest %d is locked for a migration", owners[migrating].id)
	}
	return ""
}

// checkMade returns an error if this Proxmox cluster did not make all the reservations.
func (n node) checkMade(all []client.Reservation) error {
	for _, r := range all {
		if !n.made(r) {
			return heldError(r, fmt.Sprintf("its purpose is %q, not %q", r.Purpose, n.purpose()))
		}
	}
	return nil
}

func heldError(r client.Reservation, why string) error {
	return fmt.Errorf("%s is attached on %s, and %s: stop its user and run localsnap detach there, or run localsnap reservation delete %s if that machine is off",
		volume{path: r.File}.at(r.Name), r.Machine, why, r.Export())
}

// writes reports whether a reservation has write access now.
func writes(r client.Reservation) bool { return !r.Readonly && r.After == "" }

func without(all []client.Reservation, i int) []client.Reservation {
	return slices.Concat(all[:i], all[i+1:])
}
