package docker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/disk"
)

// named is how the engine names volumes.
var named = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]*$`)

const (
	defaultSize       = 10 // GiB; it takes room only as it is written
	defaultFileSystem = "ext4"
)

// options say what volume is to be made: docker volume create -o size=20G -o fs=xfs.
type options struct {
	size bytesize.GiB
	fs   string
	from string // a volume, or VOLUME@SNAPSHOT, whose content it gets
}

func parse(given map[string]string) (o options, err error) {
	for _, key := range slices.Sorted(maps.Keys(given)) {
		switch value := given[key]; key {
		case "size":
			if err := o.size.UnmarshalText([]byte(value)); err != nil {
				return o, err
			}
		case "fs":
			if err := disk.CheckFileSystem(value); err != nil {
				return o, err
			}
			o.fs = value
		case "from":
			if !strings.HasPrefix(value, "/") {
				return o, fmt.Errorf("from=%s: a volume of localsnap begins with a slash, as /db or /db@monday", value)
			}
			o.from = value
		default:
			return o, fmt.Errorf("there is no option %q: size=10G, fs=ext4|xfs|btrfs and from=VOLUME[@SNAPSHOT] are", key)
		}
	}
	if o.from != "" && o.fs != "" {
		return o, errors.New("a volume that is made from another one has the file system of that: leave fs out")
	}
	return o, nil
}

func (p *Plugin) file(name string) string { return path.Join(p.Dir, name) }

// draft is what a volume is called until it is whole.
func (p *Plugin) draft(name string) string { return path.Join(p.Dir, "."+name) }

// create makes a volume. Where it was broken off it goes on when it is repeated.
func (p *Plugin) create(ctx context.Context, r request) (none response, err error) {
	if err := checkName(r.Name); err != nil {
		return none, err
	}
	wanted, err := parse(r.Opts)
	if err != nil {
		return none, err
	}
	unlock, err := p.changing.Lock(ctx, r.Name)
	if err != nil {
		return none, err
	}
	defer unlock()
	if _, err := p.lookup(ctx, r.Name, answerTime); !errors.Is(err, errNoVolume) {
		return none, err // nil if the volume exists
	}
	if err := p.API.CreateDir(ctx, client.CreateDirRequest{User: p.User, File: p.Dir}); err != nil {
		return none, err
	}
	draft := p.draft(r.Name)
	if wanted.from != "" {
		err = p.copy(ctx, wanted, draft)
	} else {
		err = p.format(ctx, wanted, draft)
	}
	if err != nil {
		// The engine cannot see a draft, which would count against the quota and pin
		// its source. If it is occupied, another machine is creating the same volume.
		if !client.Refused(err, client.Occupied) {
			if failed := p.discard(ctx, draft); failed != nil {
				p.Log.Warn("cannot delete an incomplete volume", "volume", draft, "err", failed)
			}
		}
		return none, err
	}
	if err := p.API.Rename(ctx, client.RenameRequest{User: p.User, File: draft, Destination: p.file(r.Name)}); err != nil {
		return none, err
	}
	p.setKnown(r.Name, true)
	if wanted.from != "" {
		return none, p.flatten(ctx, p.file(r.Name))
	}
	return none, nil
}

// flatten has a copy become independent of what it was made from, in the background. That
// begins last, as volumes keep their name and size meanwhile.
func (p *Plugin) flatten(ctx context.Context, file string) error {
	return p.API.Flatten(ctx, client.FlattenRequest{User: p.User, File: file})
}

// format makes a volume with an empty file system.
func (p *Plugin) format(ctx context.Context, wanted options, draft string) error {
	err := p.API.CreateFile(ctx, client.CreateFileRequest{User: p.User, File: draft, Size: uint64(cmp.Or(wanted.size, defaultSize))})
	var d disk.Disk
	if err == nil {
		d, err = p.Disks.Attach(ctx, disk.Wish{Volume: draft, FileSystem: cmp.Or(wanted.fs, defaultFileSystem), Purpose: "docker volume create", Fuse: p.Fuse})
	}
	// Of another size or with another file system, by a request that was broken off.
	if client.Refused(err, client.Exists) || errors.Is(err, disk.ErrOtherFileSystem) {
		if err = p.discard(ctx, draft); err == nil {
			return p.format(ctx, wanted, draft)
		}
	}
	if err != nil {
		return err
	}
	return p.Disks.Detach(ctx, d.Name, false)
}

// copy makes a volume with the content of another one, or of a snapshot.
func (p *Plugin) copy(ctx context.Context, wanted options, draft string) error {
	source, length, err := p.source(ctx, wanted.from)
	if err != nil {
		return err
	}
	if has := bytesize.GiB(length >> 30); wanted.size > 0 && has > wanted.size {
		return fmt.Errorf("%s has %v, and its copy can't be smaller", wanted.from, has)
	}
	request := client.CopyRequest{User: p.User, Source: source, Destination: draft, Size: uint64(wanted.size), Lazy: true}
	clone := func() error {
		_, err := p.API.Copy(ctx, request)
		return err
	}
	err = p.frozen(ctx, wanted.from, clone)
	if client.Refused(err, client.Exists) { // something else, by a request that was broken off
		if err = p.discard(ctx, draft); err == nil {
			err = p.frozen(ctx, wanted.from, clone)
		}
	}
	return err
}

// frozen calls do. If source is a volume that is mounted on this machine, its
// file system is flushed first and frozen during the call.
func (p *Plugin) frozen(ctx context.Context, source string, do func() error) error {
	m, ok := p.Disks.(machine)
	if _, snapshot := disk.SplitSnapshot(source); !ok || snapshot != "" {
		return do()
	}
	return m.Frozen(ctx, source, do)
}

// source returns what the API calls a volume or snapshot of which a copy is wanted, and its
// length.
func (p *Plugin) source(ctx context.Context, from string) (source string, length uint64, err error) {
	file, name := disk.SplitSnapshot(from)
	if name == "" {
		found, err := p.API.ListFile(ctx, client.ListFileRequest{User: p.User, File: from})
		if err != nil || len(found.FileInfos) != 1 {
			return "", 0, cmp.Or(err, fmt.Errorf("%s is no volume", from))
		}
		return from, found.FileInfos[0].FileLength, nil
	}
	found, err := p.API.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: p.User, File: file, Name: name})
	if err != nil || len(found.Snapshots) != 1 {
		return "", 0, cmp.Or(err, fmt.Errorf("%s is no snapshot", from))
	}
	return found.Snapshots[0].UUID, found.Snapshots[0].FileLength, nil
}

// discard deletes what is left of a request that was broken off.
func (p *Plugin) discard(ctx context.Context, draft string) error {
	err := p.Disks.Detach(ctx, disk.NameOf(draft), false)
	if err != nil && !errors.Is(err, disk.ErrNotAttached) {
		return err
	}
	return p.API.DeleteFile(ctx, client.DeleteFileRequest{User: p.User, File: draft})
}

// remove deletes a volume; for a while it is kept in the recycle bin.
func (p *Plugin) remove(ctx context.Context, r request) (none response, err error) {
	unlock, err := p.change(ctx, r.Name)
	if err != nil {
		return none, err
	}
	defer unlock()
	if err := p.settle(ctx, r.Name); err != nil {
		return none, err
	}
	// Podman retains its record of a volume until Remove succeeds.
	err = p.API.Remove(ctx, client.DeleteFileRequest{User: p.User, File: p.file(r.Name)})
	if err != nil && !client.Refused(err, client.NotExist) {
		return none, err
	}
	p.setKnown(r.Name, false)
	return none, nil
}

// errNoVolume means that the cluster has confirmed that a volume does not exist.
var errNoVolume = errors.New("no such volume")

// lookup returns a volume of the cluster, or errNoVolume, and records the
// outcome in the list of known volumes.
func (p *Plugin) lookup(ctx context.Context, name string, timeout time.Duration) (client.FileInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	found, err := p.API.ListFile(ctx, client.ListFileRequest{User: p.User, File: p.file(name)})
	if err != nil && !client.Refused(err, client.NotExist) {
		return client.FileInfo{}, err
	}
	exists := len(found.FileInfos) == 1 && found.FileInfos[0].Type != client.Directory
	p.setKnown(name, exists)
	if !exists {
		return client.FileInfo{}, fmt.Errorf("%s: %w", p.file(name), errNoVolume)
	}
	return found.FileInfos[0], nil
}

// local describes a volume without contacting the cluster.
func (p *Plugin) local(name string) volume {
	v := volume{Name: name}
	if d, err := p.Disks.Disk(disk.NameOf(p.file(name))); err == nil {
		v.Mountpoint = d.Mount
	}
	return v
}

// render describes a volume of the cluster.
func (p *Plugin) render(f client.FileInfo) volume {
	v := p.local(path.Base(f.File))
	v.CreatedAt = time.UnixMicro(int64(f.Time)).UTC().Format(time.RFC3339)
	return v
}

// status returns the details that "docker volume inspect" prints.
func status(f client.FileInfo) map[string]any {
	return map[string]any{"volume": f.File, "size": bytesize.GiB(f.FileLength >> 30).String()}
}
