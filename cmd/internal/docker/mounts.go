package docker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/sleep"
)

// The engine calls Mount and Unmount once per container, with an ID. The plugin
// cannot rely on those calls to balance: an engine that is killed forgets its
// mounts, and one whose Mount times out never calls Unmount. A recorded mount
// therefore pins a volume only while its container starts. After that, the volume
// stays attached only as long as it is actually in use.

const (
	// startGrace is the time that the engine has to start a container after Mount.
	startGrace = 2 * time.Minute
	// cleanupPeriod is the interval between two rounds of cleanUp.
	cleanupPeriod = time.Minute
)

// mounts maps the engine's mount IDs to the time of their Mount call. Each
// mounted volume has a file with this map in JSON.
type mounts map[string]time.Time

func (p *Plugin) mountsFile(name string) string { return filepath.Join(p.State, name+".json") }

func (p *Plugin) mountsOf(name string) (mounts, error) {
	m := make(mounts)
	text, err := os.ReadFile(p.mountsFile(name))
	if errors.Is(err, fs.ErrNotExist) {
		return m, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &m)
	}
	return m, err
}

func (p *Plugin) writeMounts(name string, m mounts) error {
	text, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return durable.WriteFile(p.mountsFile(name), text)
}

// mount implements VolumeDriver.Mount.
func (p *Plugin) mount(ctx context.Context, r request) (response, error) {
	unlock, err := p.lock(ctx, r.Name)
	if err != nil {
		return response{}, err
	}
	defer unlock()
	m, err := p.mountsOf(r.Name)
	if err != nil {
		return response{}, err
	}
	m[r.ID] = time.Now()
	if err := p.writeMounts(r.Name, m); err != nil { // first, so that cleanUp finds the disk after a crash
		return response{}, err
	}
	dir := p.mountpoint(r.Name)
	d, err := p.attach(ctx, r.Name)
	if err == nil {
		err = p.Disks.Mount(ctx, d.Name, dir)
	}
	if err != nil {
		delete(m, r.ID)
		return response{}, errors.Join(err, p.writeMounts(r.Name, m), p.detachIfUnused(ctx, r.Name))
	}
	p.setKnown(r.Name, true)
	// Engines copy an image's files, and databases initialize, only into an empty
	// directory. e2fsck recreates lost+found if it needs one.
	os.Remove(filepath.Join(dir, "lost+found"))
	// The volume may have been extended. It is usable at the old size, too.
	if err := p.Disks.Grow(ctx, d.Name); err != nil {
		p.Log.Warn("cannot grow the file system; it keeps its size", "volume", r.Name, "err", err)
	}
	return response{Mountpoint: dir}, nil
}

// attach attaches a volume. A disk that has failed or lost its reservation may
// cache stale data, so attach replaces it, or fails while it is still in use.
func (p *Plugin) attach(ctx context.Context, name string) (disk.Disk, error) {
	diskName := disk.NameOf(p.file(name))
	err := p.Disks.Check(ctx, diskName)
	if errors.Is(err, disk.ErrReplaced) || errors.Is(err, disk.ErrFailed) {
		if failed := p.detach(ctx, diskName); failed != nil {
			return disk.Disk{}, fmt.Errorf("%w; the old disk cannot be detached yet: %w", err, failed)
		}
	} else if err != nil && !errors.Is(err, disk.ErrNotAttached) {
		return disk.Disk{}, err
	}
	return p.Disks.Attach(ctx, disk.Wish{Volume: p.file(name), Purpose: "docker volume " + name, Fuse: p.Fuse})
}

// detach detaches a disk, if there is one. An unused disk that cannot be flushed
// is detached by force, or its volume could never leave this machine.
func (p *Plugin) detach(ctx context.Context, name string) error {
	err := p.Disks.Detach(ctx, name, false)
	if errors.Is(err, disk.ErrFailed) {
		p.Log.Warn("detaching a failed disk; unwritten data is lost", "disk", name, "err", err)
		err = p.Disks.Detach(ctx, name, true)
	}
	if errors.Is(err, disk.ErrNotAttached) {
		return nil
	}
	return err
}

// unmount implements VolumeDriver.Unmount. The last one detaches the volume.
func (p *Plugin) unmount(ctx context.Context, r request) (none response, err error) {
	unlock, err := p.lock(ctx, r.Name)
	if err != nil {
		return none, err
	}
	defer unlock()
	m, err := p.mountsOf(r.Name)
	if err != nil {
		return none, err
	}
	delete(m, r.ID)
	if err := p.writeMounts(r.Name, m); err != nil {
		return none, err
	}
	if err := p.detachIfUnused(ctx, r.Name); err != nil && !errors.Is(err, disk.ErrInUse) { // cleanUp retries
		return none, err
	}
	return none, nil
}

func (p *Plugin) path(_ context.Context, r request) (response, error) {
	if err := checkName(r.Name); err != nil {
		return response{}, err
	}
	d, err := p.Disks.Disk(disk.NameOf(p.file(r.Name)))
	if errors.Is(err, disk.ErrNotAttached) {
		err = nil
	}
	return response{Mountpoint: d.Mount}, err
}

// detachIfUnused detaches a volume unless a container uses it or is starting. It
// returns disk.ErrInUse if the volume is in use without a recorded mount. The
// caller must hold the volume's lock.
func (p *Plugin) detachIfUnused(ctx context.Context, name string) error {
	m, err := p.mountsOf(name)
	if err != nil {
		return err
	}
	for _, since := range m {
		if time.Since(since) < startGrace {
			return nil
		}
	}
	err = p.detach(ctx, disk.NameOf(p.file(name)))
	if errors.Is(err, disk.ErrInUse) && len(m) > 0 {
		return nil
	}
	if err != nil {
		return err
	}
	for _, path := range []string{p.mountpoint(name), p.mountsFile(name)} {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// cleanUp periodically updates the list of known volumes and detaches unused ones,
// until ctx is done. It also completes the clones of an earlier process.
func (p *Plugin) cleanUp(ctx context.Context) {
	for flattened := false; ; {
		files, err := p.refreshKnown(ctx)
		if err == nil && !flattened {
			err = p.flattenClones(ctx, files)
			flattened = err == nil
		}
		if err != nil && ctx.Err() == nil {
			p.Log.Warn("cannot check the cluster's volumes; will retry", "err", err)
		}
		p.detachUnused(ctx)
		if sleep.For(ctx, cleanupPeriod) != nil {
			return
		}
	}
}

// flattenClones starts the flatten of clones whose Create was interrupted before that step.
func (p *Plugin) flattenClones(ctx context.Context, files []client.FileInfo) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for _, f := range files {
		if f.Status != client.Unflattened || f.Label == imageLabel {
			continue
		}
		if err := p.flatten(ctx, f.File); err != nil {
			return err
		}
	}
	return nil
}

// detachUnused calls detachIfUnused for each volume that has a mounts file.
func (p *Plugin) detachUnused(ctx context.Context) {
	files, err := filepath.Glob(p.mountsFile("*"))
	if err != nil {
		p.Log.Warn("cannot list mounted volumes", "err", err)
	}
	for _, file := range files {
		name := strings.TrimSuffix(filepath.Base(file), ".json")
		unlock, err := p.changing.Lock(ctx, name)
		if err != nil {
			return
		}
		if err := p.detachIfUnused(ctx, name); err != nil && !errors.Is(err, disk.ErrInUse) && ctx.Err() == nil {
			p.Log.Warn("cannot detach an unused volume; will retry", "volume", name, "err", err)
		}
		unlock()
	}
}
