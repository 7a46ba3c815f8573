package drivesetup

import (
	"context"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/cmd/internal/node/blockdev"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/paths"
	"github.com/localsnap/localsnap/internal/quote"
)

// Request asks for a device or directory to become a drive.
type Request struct {
	Path     string
	Wipe     bool           // the operator allows its contents to be erased
	Table    drives.Table   // the node's records
	Replaces *drives.Record // the drive that it replaces, if any
}

// Action is what a [Plan] does with the contents of a device or directory.
type Action int

// The actions.
const (
	Create Action = iota // it is blank, and gets a new store
	Keep                 // it is already a drive of this node
	Adopt                // its store is used as it is
	Erase                // its contents are erased, and it gets a new store
)

// Plan is a request that this machine allows. Before [Plan.Apply], the caller must check Stores with the
// cluster, and ask the operator to confirm an Erase.
type Plan struct {
	Action Action
	Stores []Store // that it adopts or gives up
	Same   bool    // it holds the drive that it replaces, which the caller must stop

	machine Machine
	request Request
	found   survey
	journal bool // it prepares a journal device
}

// Plan examines a device or directory, and changes nothing. It returns an error unless that can become a drive.
func (m Machine) Plan(ctx context.Context, r Request) (*Plan, error) {
	s, err := m.survey(ctx, r.Path, false)
	if err != nil {
		return nil, err
	}
	if s.isJournalDevice() {
		steps := fmt.Sprintf("to use it, run localsnap drive journal %s; to release it after that, run localsnap drive journal --remove", quote.Argument(s.path))
		return nil, fmt.Errorf("%s is a journal device, and may have the only copy of recent writes: %s", s.path, steps)
	}
	p := &Plan{Stores: s.stores, machine: m, request: r, found: s}
	live, old := r.Table.At(s.dir), r.Replaces
	has := func(store string) bool {
		return slices.ContainsFunc(p.Stores, func(s Store) bool { return s.ID == store })
	}
	p.Same = old != nil && (has(old.Store) || s.dir != "" && old.Dir == s.dir && (live == nil || live.Number == old.Number))
	switch {
	case p.Same:
		if old.Store != "" && !has(old.Store) {
			p.Stores = append(p.Stores, Store{ID: old.Store})
		}
		err = p.planRefill()
	case live != nil:
		p.Action = Keep
		return p, nil
	default:
		err = p.planNew()
	}
	if err == nil && s.device != nil && p.formats() {
		err = checkFormat(*s.device)
	}
	return p, err
}

// planRefill plans a new store in the place of the drive that is being replaced.
func (p *Plan) planRefill() error {
	s, old := p.found, p.request.Replaces
	if s.device == nil && s.entry.id == "" && old.MountPoint != "" {
		if mounted, _ := blockdev.Mounted(old.MountPoint); !mounted {
			return fmt.Errorf("nothing is mounted at %s: mount the new drive there, or name its device", old.MountPoint)
		}
	}
	if s.contents == "" {
		return nil
	}
	return p.planErase()
}

// planNew plans for a device or directory that is not a drive of the node.
func (p *Plan) planNew() error {
	s, table := p.found, p.request.Table
	if err := table.CheckRoom(); err != nil {
		return err
	}
	if s.device == nil {
		if outer := table.Find(func(r drives.Record) bool { return !r.Removed && paths.Within(s.dir, r.Dir) }); outer != nil {
			return fmt.Errorf("%s is inside drive %d: name another directory", s.path, outer.Number)
		}
	}
	if s.device == nil && len(s.stores) > 0 {
		if err := checkStopped(s.path); err != nil {
			return err
		}
	}
	switch {
	case s.unreadable != nil:
		return s.unreadableError()
	case s.contents == "":
		return nil
	case s.device == nil && len(s.stores) == 0:
		return fmt.Errorf("%s has %s, and no store: name an empty directory", s.path, s.contents)
	case len(s.stores) == 0 && s.recorded && !table.RemovedAt(s.dir) && !p.request.Wipe:
		return nil // it was formatted, and the command was interrupted
	case len(s.stores) != 1 || s.dir == "" || p.request.Wipe:
		return p.planErase()
	}
	if removed := table.Find(func(r drives.Record) bool { return r.Store == s.stores[0].ID }); removed != nil && removed.Removed {
		return fmt.Errorf("%s has the store of drive %d, which was removed: to erase it, repeat with --wipe", s.path, removed.Number)
	}
	p.Action = Adopt
	return nil
}

func (s survey) unreadableError() error {
	return fmt.Errorf("cannot tell whether %s has a store that the cluster needs: %w; it may have the only copy of some data. "+
		"Only once localsnap doctor shows all data in sync on other drives, erase it yourself, and repeat with --wipe", s.path, s.unreadable)
}

func (p *Plan) planErase() error {
	for _, s := range p.Stores {
		if r := p.request.Table.Holding(s.ID); r != nil && !(p.Same && r.Number == p.request.Replaces.Number) {
			return fmt.Errorf("%s has the store of drive %d of this node: to empty that drive, use localsnap drive replace", p.found.path, r.Number)
		}
	}
	if !p.request.Wipe {
		return fmt.Errorf("%v is not blank: it has %s. To erase that, repeat with --wipe", p, p.Contents())
	}
	p.Action = Erase
	return nil
}

// formats reports whether the plan creates a file system, if it is for a device.
func (p *Plan) formats() bool {
	if p.found.marked { // only single journals are erased
		return false
	}
	return p.Action == Erase || p.Action == Create && p.found.dir == ""
}

func checkFormat(d blockdev.Device) error {
	if d.Size < blockdev.MinSize {
		return fmt.Errorf("%s has %s, but a drive needs at least %s", d.Path, bytesize.About(uint64(d.Size)), bytesize.About(blockdev.MinSize))
	}
	return d.CheckFormat()
}

// Path returns the device or directory, without symbolic links.
func (p *Plan) Path() string { return p.found.path }

// String describes the device or directory for the operator.
func (p *Plan) String() string {
	d := p.found.device
	if d == nil {
		return p.found.path
	}
	details := bytesize.About(uint64(d.Size))
	if d.Model != "" {
		details += ", " + d.Model
	}
	if d.Serial != "" {
		details += ", serial number " + d.Serial
	}
	return fmt.Sprintf("%s (%s)", d.Path, details)
}

// Contents describes what it holds.
func (p *Plan) Contents() string {
	switch s := p.found; {
	case s.marked:
		return english.Plural(len(p.Stores), "journal of a drive", "journals of drives") + " that this node does not have"
	case len(s.stores) == 0:
		return s.contents
	case s.device == nil || s.recorded:
		return "a localsnap store"
	default:
		return s.contents + ", with a localsnap store"
	}
}
