package disk

import (
	"fmt"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/internal/quote"
)

// Matching returns the disks that a user may mean by a path. It compares the path by which a disk was attached, its
// mount point and its Path. It does not contact the cluster, so it misses the new path of a renamed volume.
func (m *Machine) Matching(path string) ([]Disk, error) {
	disks, err := m.records()
	if err != nil {
		return nil, err
	}

	var matches []Disk
	for _, d := range disks {
		named := d.Name == NameOf(path) || d.Path() == path
		isJobOfVolume := d.kind().isJob() && d.Volume == path
		if named || isJobOfVolume || m.mountedAt(d, path) {
			matches = append(matches, d)
		}
	}
	return matches, nil
}

// mountedAt reports whether Mount has mounted a disk at dir. The record of an ordinary disk does not suffice, because
// another disk may have got the directory after a reboot.
func (m *Machine) mountedAt(d Disk, dir string) bool {
	if d.Mount == "" || dir == "" {
		return false
	}
	if d.Mount != dir && d.Mount != fsmount.Resolve(dir) { // resolve may block on a disk that hangs
		return false
	}

	now, err := m.Disk(d.Name)
	return d.kind().isJob() || err == nil && now.Mount != ""
}

// DiskAt returns the disk that Mount has mounted at dir, or ErrNotAttached. It does not contact the cluster.
func (m *Machine) DiskAt(dir string) (Disk, error) {
	disks, err := m.records()
	if err != nil {
		return Disk{}, err
	}

	for _, recorded := range disks {
		if !m.mountedAt(recorded, dir) {
			continue
		}
		if d, err := m.Disk(recorded.Name); err == nil && d.Mount != "" {
			return d, nil
		}
	}
	return Disk{}, fmt.Errorf("%s %w", dir, ErrNotAttached)
}

// occupant names the disk that is mounted at dir, with the next step. It returns nil if no disk is.
func (m *Machine) occupant(dir string) error {
	d, err := m.DiskAt(dir)
	if err != nil { // without records, the caller has a general message
		return nil
	}

	state := "is mounted"
	if d.Ended || d.Failed {
		state = "has ended, but is still mounted"
	}
	return fmt.Errorf("the disk of %s %s at %s: stop its users and run localsnap detach %s", d.Volume, state, dir, quote.Argument(d.handle()))
}
