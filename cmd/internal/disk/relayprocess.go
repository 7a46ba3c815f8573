package disk

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/supervisor"
)

func (d Disk) relayID() supervisor.Relay { return supervisor.Relay(d.ID) }

// lacksRelay reports whether the disk needs a relay, and has none.
func (d Disk) lacksRelay() bool {
	return d.Remote != nil && !d.writesLocally() && !d.relayID().Running()
}

// reviveRelay is ensureRelay for the named disk, if that can have I/O. It must precede the wait for the disk's lock,
// because the lock's holder may be blocked in I/O.
func (m *Machine) reviveRelay(ctx context.Context, name string) error {
	d, err := m.read(name)
	if err != nil || !d.lacksRelay() { // the caller reads the record again
		return nil
	}

	// A FUSE disk has I/O before it has a device, because losetup reads the file that nbdfuse serves.
	_, err = d.transport().find(d)
	hasDevice := err == nil
	servesFile := d.Fuse && d.Reservation != "" && d.transport().served(d)
	if !hasDevice && !servesFile {
		return nil
	}
	return m.ensureRelay(ctx, d)
}

// ensureRelay starts the relay of a remote disk, unless it runs.
func (m *Machine) ensureRelay(ctx context.Context, d Disk) error {
	if !d.lacksRelay() {
		return nil
	}
	if m.Program == "" {
		return fmt.Errorf("the relay of %s is not running: repeat localsnap attach", d.Volume)
	}
	records, err := filepath.Abs(filepath.Dir(m.dirOf("")))
	if err != nil {
		return err
	}

	args := []string{m.Program, "relay", "--state", records, "--", d.Name}
	if err := d.relayID().Start(ctx, args); err != nil {
		return fmt.Errorf("start the relay of %s: %w", d.Volume, err)
	}
	return nil
}

// stopRelay kills the relay of a disk that has no device, and removes its files.
func (d Disk) stopRelay(ctx context.Context) error {
	if d.Remote == nil {
		return nil
	}

	if err := d.relayID().Stop(ctx); err != nil {
		return fmt.Errorf("stop the relay of %s: %w", d.Volume, err)
	}
	return nil
}
