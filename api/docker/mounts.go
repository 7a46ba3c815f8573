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
	"github.com/localsnap/localsnap/chunkserver/disk"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/cluster/durable"
)

// The engine mounts a volume once for each container that uses it, under an ID, and unmounts
// it by that. But an engine that was killed forgets what it had mounted, and one that was not
// answered in time never unmounts. So what is written down is compared with what really uses
// the volume, and counts alone only while a container is being started.

const (
	// starting is how long the engine may take to start a container after Mount.
	starting = 2 * time.Minute
	// tidyPeriod is how often volumes are looked for that nobody uses any more.
	tidyPeriod = time.Minute
)

// mounts is when a volume was mounted, by the engine's IDs. There is a file of it for each
// volume that is mounted.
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

// mount mounts a volume for one more container.
func (p *Plugin) mount(ctx context.Context, r request) (response, error) {
	unlock, err := p.change(ctx, r.Name)
	if err != nil {
		return response{}, err
	}
	defer unlock()
	m, err := p.mountsOf(r.Name)
	if err != nil {
		return response{}, err
	}
	m[r.ID] = time.Now()
	if err := p.writeMounts(r.Name, m); err != nil { // first, so that it is found to be let go of
		return response{}, err
	}
	dir := p.mountpoint(r.Name)
	d, err := p.attach(ctx, r.Name)
	if err == nil {
		err = p.Disks.Mount(ctx, d.Name, dir)
	}
	if err != nil {
		delete(m, r.ID)
		return response{}, errors.Join(err, p.writeMounts(r.Name, m), p.settle(ctx, r.Name))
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
	if m, ok := p.Disks.(machine); ok {
		name := disk.NameOf(p.file(name))
		err := m.Check(ctx, name)
		if errors.Is(err, disk.ErrReplaced) || errors.Is(err, disk.ErrFailed) {
			if failed := p.Disks.Detach(ctx, name, false); failed != nil {
				return disk.Disk{}, fmt.Errorf("%w; the old disk cannot be detached yet: %w", err, failed)
			}
		} else if err != nil && !errors.Is(err, disk.ErrNotAttached) {
			return disk.Disk{}, err
		}
	}
	return p.Disks.Attach(ctx, disk.Wish{Volume: p.file(name), Purpose: "docker volume " + name, Fuse: p.Fuse})
}

// unmount ends the mount of one container.
func (p *Plugin) unmount(ctx context.Context, r request) (none response, err error) {
	unlock, err := p.change(ctx, r.Name)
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
	if err := p.settle(ctx, r.Name); err != nil && !errors.Is(err, disk.ErrInUse) { // tidy sees to that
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

// settle detaches a volume that no container has mounted. The error is disk.ErrInUse if
// something uses it that is not written down. The volume's name must be locked.
func (p *Plugin) settle(ctx context.Context, name string) error {
	m, err := p.mountsOf(name)
	if err != nil {
		return err
	}
	for _, since := range m {
		if time.Since(since) < starting {
			return nil
		}
	}
	err = p.Disks.Detach(ctx, disk.NameOf(p.file(name)), false)
	if errors.Is(err, disk.ErrInUse) && len(m) > 0 {
		return nil
	}
	if err != nil && !errors.Is(err, disk.ErrNotAttached) {
		return err
	}
	for _, path := range []string{p.mountpoint(name), p.mountsFile(name)} {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// tidy periodically updates the list of known volumes and detaches unused ones,
// until ctx is done. It also completes the clones of an earlier process.
func (p *Plugin) tidy(ctx context.Context) {
	for flattened := false; ; {
		files, err := p.refreshKnown(ctx)
		if err == nil && !flattened {
			err = p.flattenClones(ctx, files)
			flattened = err == nil
		}
		if err != nil && ctx.Err() == nil {
			p.Log.Warn("cannot check the cluster's volumes; will retry", "err", err)
		}
		p.settleAll(ctx)
		if sleep.For(ctx, tidyPeriod) != nil {
			return
		}
	}
}

// flattenClones starts the flatten of clones whose Create was interrupted before that step.
func (p *Plugin) flattenClones(ctx context.Context, files []client.FileInfo) error {
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	for _, f := range files {
		if f.Status != client.Unflattened {
			continue
		}
		if err := p.flatten(ctx, f.File); err != nil {
			return err
		}
	}
	return nil
}

// settleAll settles all volumes that are written down as mounted.
func (p *Plugin) settleAll(ctx context.Context) {
	files, err := filepath.Glob(p.mountsFile("*"))
	if err != nil {
		p.Log.Warn("mounted volumes can't be listed", "err", err)
	}
	for _, file := range files {
		name := strings.TrimSuffix(filepath.Base(file), ".json")
		unlock, err := p.changing.Lock(ctx, name)
		if err != nil {
			return
		}
		if err := p.settle(ctx, name); err != nil && !errors.Is(err, disk.ErrInUse) && ctx.Err() == nil {
			p.Log.Warn("a volume that no container uses stays attached for now", "volume", name, "err", err)
		}
		unlock()
	}
}
