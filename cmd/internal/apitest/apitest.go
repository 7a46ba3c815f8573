// Package apitest provides an in-process cluster and fake disks for the tests of
// the CSI driver and the Docker plugin.
package apitest

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/internal/launch"
)

// Cluster runs a cluster until the test ends. It returns a client and the
// gateway's NBD address.
func Cluster(t *testing.T) (api *client.Client, gateway string) {
	t.Helper()
	port, err := launch.FreePorts()
	if err != nil {
		t.Fatal(err)
	}
	d := &role.Dev{Dir: t.TempDir(), APIPort: port, NBDPort: port + 40, Version: "test"}
	d.Store.SegmentBytes, d.Store.ReserveBytes = 4<<20, 1 // the defaults preallocate 128 MiB per chunkserver
	launch.Ready(t, &d.Ready, d.Run)
	return client.New(fmt.Sprintf("127.0.0.1:%d", port)), fmt.Sprintf("127.0.0.1:%d", port+40)
}

// Machine is a fake disk.Disks. It checks that volumes exist, but creates no
// devices, mounts or reservations.
type Machine struct {
	API   *client.Client
	User  string
	InUse func(disk.Disk) bool // if set, reports whether Detach fails with disk.ErrInUse

	mu    sync.Mutex
	disks map[string]disk.Disk
	made  map[string]string // file system type by volume path and creation time
}

// Names returns the sorted names of the attached disks.
func (m *Machine) Names() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Sorted(maps.Keys(m.disks))
}

// Attach implements disk.Disks.
func (m *Machine) Attach(ctx context.Context, w disk.Wish) (disk.Disk, error) {
	found, err := m.API.ListFile(ctx, client.ListFileRequest{User: m.User, File: w.Volume})
	if err != nil {
		return disk.Disk{}, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if w.FileSystem != "" {
		volume := fmt.Sprint(w.Volume, found.FileInfos[0].Time)
		if had := m.made[volume]; had != "" && had != w.FileSystem {
			return disk.Disk{}, disk.ErrOtherFileSystem
		}
		if m.made == nil {
			m.made = make(map[string]string)
		}
		m.made[volume] = w.FileSystem
	}
	d := disk.Disk{Name: disk.NameOf(w.Volume), Volume: w.Volume, ReadOnly: w.ReadOnly, Device: os.DevNull}
	if had, ok := m.disks[d.Name]; ok {
		d = had
	}
	if m.disks == nil {
		m.disks = make(map[string]disk.Disk)
	}
	m.disks[d.Name] = d
	return d, nil
}

// Mount implements disk.Disks.
func (m *Machine) Mount(_ context.Context, name, dir string, _ ...string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	d := m.disks[name]
	d.Mount = dir
	m.disks[name] = d
	return nil
}

// Grow implements disk.Disks.
func (m *Machine) Grow(_ context.Context, name string) error {
	_, err := m.Disk(name)
	return err
}

// Detach implements disk.Disks.
func (m *Machine) Detach(_ context.Context, name string, _ bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	d, ok := m.disks[name]
	if !ok {
		return disk.ErrNotAttached
	}
	if m.InUse != nil && m.InUse(d) {
		return disk.ErrInUse
	}
	delete(m.disks, name)
	return nil
}

// Disk implements disk.Disks.
func (m *Machine) Disk(name string) (disk.Disk, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	d, ok := m.disks[name]
	if !ok {
		return d, disk.ErrNotAttached
	}
	return d, nil
}

// Disks implements disk.Disks.
func (m *Machine) Disks() ([]disk.Disk, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Collect(maps.Values(m.disks)), nil
}

// Check implements disk.Disks. Each attached disk works.
func (m *Machine) Check(_ context.Context, name string) error {
	_, err := m.Disk(name)
	return err
}

// Frozen implements disk.Disks. It only calls do.
func (m *Machine) Frozen(_ context.Context, _ string, do func() error) error { return do() }

// ReadOnlyDevice implements disk.Disks. It returns the disk's own device.
func (m *Machine) ReadOnlyDevice(_ context.Context, name string) (string, error) {
	d, err := m.Disk(name)
	return d.Device, err
}
