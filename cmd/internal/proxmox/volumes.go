package proxmox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/cmd/internal/proxmox/lvm"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// Volume describes a volume to Proxmox.
type Volume struct {
	Name    string
	Guest   uint32
	Size    uint64 // bytes
	Used    uint64 // bytes, including snapshots; 0 while unknown
	Created uint64 // seconds since the Unix epoch
}

func describe(v volume, f client.FileInfo) Volume {
	d := Volume{Name: v.String(), Guest: v.guest, Size: f.Usable(), Created: f.Time / 1e6}
	if f.Space != nil {
		d.Used = f.Space.Used
	}
	return d
}

// add prepares a new storage. Its directory may exist, with the volumes of an earlier one.
func (s *Storage) add(ctx context.Context, r Request) (none Reply, err error) {
	if _, err := s.status(ctx, r); err != nil {
		return none, err
	}
	if err := lvm.CheckFilter(ctx, disk.Disk{Name: disk.NameOf(s.Dir)}.Path(), s.encrypted()); err != nil {
		return none, err
	}
	if err := s.mkdir(ctx, s.Dir); err != nil {
		return none, err
	}
	return none, s.prepareKey(ctx)
}

// mkdir creates a directory and its missing parents.
func (s *Storage) mkdir(ctx context.Context, dir string) error {
	if dir == "/" {
		return nil
	}
	_, err := s.API.ListFile(ctx, client.ListFileRequest{User: s.User, Dir: dir, Page: client.Page{Limit: 1}})
	if !missing(err) {
		return err
	}
	if err := s.mkdir(ctx, path.Dir(dir)); err != nil {
		return err
	}
	return s.API.CreateDir(ctx, client.CreateDirRequest{User: s.User, File: dir})
}

func (s *Storage) status(ctx context.Context, _ Request) (Reply, error) {
	found, err := s.API.ListPools(ctx, client.ListPoolsRequest{})
	if err != nil {
		return Reply{}, err
	}
	name := cmp.Or(s.Pool, "default")
	i := slices.IndexFunc(found.Pools, func(p client.Pool) bool { return p.Name == name })
	if i < 0 {
		return Reply{}, fmt.Errorf("pool %q does not exist: see localsnap pool list", name)
	}
	return Reply{Free: found.Pools[i].Free, Used: found.Pools[i].Used}, nil
}

// files returns the entries of a directory.
func (s *Storage) files(ctx context.Context, dir string) ([]client.FileInfo, error) {
	found, err := s.API.ListFile(ctx, client.ListFileRequest{User: s.User, Dir: dir, Page: everything})
	return found.FileInfos, err
}

// file returns the volume at a path.
func (s *Storage) file(ctx context.Context, at string) (client.FileInfo, error) {
	found, err := s.API.ListFile(ctx, client.ListFileRequest{User: s.User, File: at})
	if err != nil {
		return client.FileInfo{}, err
	}
	if len(found.FileInfos) != 1 || found.FileInfos[0].Type != client.Volume {
		return client.FileInfo{}, fmt.Errorf("%s is not a volume", at)
	}
	return found.FileInfos[0], nil
}

// find parses the name of a volume that must exist.
func (s *Storage) find(ctx context.Context, name string) (volume, client.FileInfo, error) {
	v, err := s.parse(name)
	if err != nil {
		return v, client.FileInfo{}, err
	}
	f, err := s.file(ctx, v.path)
	return v, f, err
}

// list names each linked clone after its template, because Proxmox protects templates by that name.
func (s *Storage) list(ctx context.Context, _ Request) (Reply, error) {
	files, err := s.files(ctx, s.Dir)
	if err != nil {
		return Reply{}, err
	}
	parents := make(map[string]string) // by the ID of the clone
	for _, f := range files {
		v, err := s.parse(path.Base(f.File))
		if err != nil || !v.template || f.Type != client.Volume {
			continue
		}
		clones, err := s.API.Children(ctx, client.ChildrenRequest{User: s.User, File: v.path, Name: baseSnapshot})
		if err != nil && !missing(err) {
			return Reply{}, err
		}
		for _, clone := range clones.FileInfos {
			parents[clone.ID] = v.name
		}
	}
	volumes := []Volume{}
	for _, f := range files {
		v, err := s.parse(path.Join(parents[f.ID], path.Base(f.File)))
		if err == nil && f.Type == client.Volume {
			volumes = append(volumes, describe(v, f))
		}
	}
	return Reply{Volumes: volumes}, nil
}

func (s *Storage) show(ctx context.Context, r Request) (Reply, error) {
	v, f, err := s.find(ctx, r.Volume)
	return Reply{Volumes: []Volume{describe(v, f)}}, err
}

var errExists = errors.New("already exists")

// checkAbsent returns errExists if the volume exists. Proxmox's lock on the storage keeps the result valid.
func (s *Storage) checkAbsent(ctx context.Context, v volume) error {
	_, err := s.file(ctx, v.path)
	if missing(err) {
		return nil
	}
	return cmp.Or(err, fmt.Errorf("%s %w", v.path, errExists))
}

// newDisk returns a volume of a guest that does not exist yet. If name is empty, it selects one.
func (s *Storage) newDisk(ctx context.Context, guest uint32, name string) (volume, error) {
	if name == "" {
		files, err := s.files(ctx, s.Dir)
		if err != nil {
			return volume{}, err
		}
		return s.parse(freeName(files, guest))
	}
	v, err := s.parse(name)
	if err != nil {
		return v, err
	}
	if !strings.HasPrefix(name, fmt.Sprintf("vm-%d-", guest)) {
		return v, fmt.Errorf("invalid volume name %.300q: it must start with vm-%d-", name, guest)
	}
	return v, s.checkAbsent(ctx, v)
}

// exact returns the size of the smallest volume that holds size bytes.
func exact(size uint64) (uint64, error) {
	if size == 0 || size > 1<<60 {
		return 0, fmt.Errorf("invalid volume size of %d bytes", size)
	}
	return uint64(bytesize.Bytes(size).Volume(true)), nil
}

func (s *Storage) allocate(ctx context.Context, r Request) (Reply, error) {
	size, err := exact(r.Size)
	if err != nil {
		return Reply{}, err
	}
	v, err := s.newDisk(ctx, r.Guest, r.Name)
	if err != nil {
		return Reply{}, err
	}
	key, err := s.key()
	if err != nil {
		return Reply{}, err
	}
	s.sweep(ctx)
	size = client.WithHeader(size, s.encrypted())
	err = s.API.CreateFile(ctx, client.CreateFileRequest{User: s.User, File: v.path, Bytes: size, PoolSet: s.Pool, Encrypted: s.encrypted()})
	if err == nil {
		s.markScratch(ctx, v)
	}
	if err == nil && s.encrypted() {
		err = s.writeHeader(ctx, v, key)
	}
	return Reply{Name: v.name}, err
}

// markScratch keeps a fleecing image out of localsnap's backups, and ignores other volumes. A failure must
// not fail Proxmox's backup, and is only noted.
func (s *Storage) markScratch(ctx context.Context, v volume) {
	if !v.fleecing() {
		return
	}
	err := s.API.ExpectBackup(ctx, client.ExpectBackupRequest{User: s.User, File: v.path, MaxAge: 0})
	if err == nil {
		err = s.API.LabelFile(ctx, client.LabelFileRequest{User: s.User, File: v.path, Label: client.ScratchLabel})
	}
	if err != nil {
		fmt.Fprintf(s.Notes, "%s is not marked as scratch, so localsnap's backups may include it; its next activation retries: %v\n", v.path, err)
	}
}

// clone creates a lazy clone. A flatten would block resizing, renaming and rollbacks.
func (s *Storage) clone(ctx context.Context, r Request) (Reply, error) {
	from, err := s.parse(r.Volume)
	if err != nil {
		return Reply{}, err
	}
	snapshot := from.opened(r.Snapshot)
	if snapshot == "" {
		return Reply{}, fmt.Errorf("%s is not a template: clone one of its snapshots, or make a full clone", from.path)
	}
	if err := s.ensureBase(ctx, from); err != nil {
		return Reply{}, err
	}
	v, err := s.newDisk(ctx, r.Guest, "")
	if err != nil {
		return Reply{}, err
	}
	if snapshot == baseSnapshot {
		v.parent = from.name
	}
	_, err = s.API.Clone(ctx, client.CloneRequest{User: s.User, File: from.path, Name: snapshot, Destination: v.path})
	return Reply{Name: v.String()}, err
}

// template turns a disk into a template. The rename is the commit point.
func (s *Storage) template(ctx context.Context, r Request) (Reply, error) {
	v, err := s.parse(r.Volume)
	if err != nil {
		return Reply{}, err
	}
	if v.template {
		return Reply{}, fmt.Errorf("%s is already a template", v.path)
	}
	base, err := s.parse(path.Join(v.parent, asTemplate(v.name)))
	if err != nil {
		return Reply{}, err
	}
	_, err = s.file(ctx, v.path)
	switch {
	case err == nil:
		err = s.freeze(ctx, v, base)
	case missing(err): // the rename succeeds again if an interrupted attempt has made it
		err = nil
	}
	if err != nil {
		return Reply{}, err
	}
	return Reply{Name: base.String()}, s.API.Rename(ctx, client.RenameRequest{User: s.User, File: v.path, Destination: base.path})
}

// freeze takes the snapshot of a disk that is about to become the template base.
func (s *Storage) freeze(ctx context.Context, v, base volume) error {
	if err := s.checkAbsent(ctx, base); err != nil {
		return err
	}
	if err := s.clear(ctx, v, anyPart); err != nil {
		return err
	}
	// The guest may have run since an interrupted attempt took this snapshot.
	if err := s.API.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: s.User, File: v.path, Name: baseSnapshot}); err != nil {
		return err
	}
	return s.createSnapshot(ctx, v, baseSnapshot)
}

// ensureBase creates the snapshot of a template that was imported, or restored from a backup of its head.
func (s *Storage) ensureBase(ctx context.Context, v volume) error {
	if !v.template {
		return nil
	}
	_, err := s.findSnapshot(ctx, v, baseSnapshot)
	if missing(err) {
		_, err = s.API.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: s.User, File: v.path, Name: baseSnapshot})
	}
	return err
}

func (s *Storage) rename(ctx context.Context, r Request) (Reply, error) {
	v, _, err := s.find(ctx, r.Volume)
	if err != nil {
		return Reply{}, err
	}
	if v.template {
		return Reply{}, fmt.Errorf("%s is a template, and its clones refer to its name: clone it instead", v.path)
	}
	if v.fleecing() {
		return Reply{}, fmt.Errorf("%s is a fleecing image, which backups would skip under any name: delete it, and create a new disk", v.path)
	}
	to, err := s.newDisk(ctx, r.Guest, r.Name)
	if err != nil {
		return Reply{}, err
	}
	if err := s.clear(ctx, v, anyPart); err != nil {
		return Reply{}, err
	}
	to.parent = v.parent
	return Reply{Name: to.String()}, s.API.Rename(ctx, client.RenameRequest{User: s.User, File: v.path, Destination: to.path})
}

// resize extends a volume and its local device. Proxmox grows a container's file system itself.
func (s *Storage) resize(ctx context.Context, r Request) (none Reply, err error) {
	v, err := s.parse(r.Volume)
	if err != nil {
		return none, err
	}
	if v.opened(r.Snapshot) != "" {
		return none, fmt.Errorf("%s is a snapshot or template, whose size is fixed: resize a clone", v.at(r.Snapshot))
	}
	size, err := exact(r.Size)
	if err != nil {
		return none, err
	}
	if err := s.API.Extend(ctx, client.ExtendRequest{User: s.User, File: v.path, Bytes: client.WithHeader(size, s.encrypted())}); err != nil {
		return none, err
	}
	d, err := s.Disks.Disk(disk.NameOf(v.path))
	if errors.Is(err, disk.ErrNotAttached) || err == nil && d.Device == "" {
		return none, nil
	}
	if err != nil {
		return none, err
	}
	if err := s.Disks.GrowDevice(ctx, d.Name); err != nil {
		return none, err
	}
	// The watcher may have made the new connection, and then sets the size a moment later.
	return none, retry(ctx, vacateTime, func(error) bool { return true }, func() error {
		if d.Encrypted { // its mapping does not follow by itself
			if err := s.Disks.GrowDevice(ctx, d.Name); err != nil {
				return err
			}
		}
		now, err := d.Size()
		if err == nil && now < size {
			err = fmt.Errorf("%s was extended, but %s still has %d bytes: repeat the resize", v.path, d.Device, now)
		}
		return err
	})
}
