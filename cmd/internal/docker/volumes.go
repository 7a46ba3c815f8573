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
	"strconv"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/sleep"
)

// validName matches the volume names that Docker allows.
var validName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]*$`)

const (
	defaultSize       = 10 << 30 // thinly provisioned
	defaultFileSystem = "ext4"

	// draftGrace is how long another machine gets to finish its draft. After that, the draft counts as left over
	// from an interrupted request.
	draftGrace = 2 * time.Second
)

// options holds the -o options of "docker volume create".
type options struct {
	size  bytesize.Bytes // 0 if it is not given
	fs    string
	from  string // source of a clone: VOLUME or VOLUME@SNAPSHOT
	image string // the volume whose newest image is the source of a clone
	pool  string // empty for the default pool, or that of the source

	encrypted bool
}

func parse(given map[string]string) (o options, err error) {
	exact := false
	for _, key := range slices.Sorted(maps.Keys(given)) {
		switch value := given[key]; key {
		case "size":
			if err := o.size.UnmarshalText([]byte(value)); err != nil {
				return o, err
			}
		case "exact":
			exact, err = strconv.ParseBool(value)
			if err != nil {
				return o, fmt.Errorf("exact=%s: use true or false", value)
			}
		case "encrypted":
			o.encrypted, err = strconv.ParseBool(value)
			if err != nil {
				return o, fmt.Errorf("encrypted=%s: use true or false", value)
			}
		case "fs":
			if err := disk.CheckFileSystem(value); err != nil {
				return o, err
			}
			o.fs = value
		case "from":
			if !strings.HasPrefix(value, "/") {
				return o, fmt.Errorf("from=%s: the source must be an absolute path, such as /db or /db@monday", value)
			}
			o.from = value
		case "image":
			if !strings.HasPrefix(value, "/") || strings.Contains(value, "@") {
				return o, fmt.Errorf("image=%s: give the absolute path of a volume, such as /db/golden, or use from for one snapshot", value)
			}
			o.image = value
		case "pool":
			o.pool = value
		default:
			return o, fmt.Errorf("unknown option %q: the options are size=10G, exact=true, encrypted=true, fs=ext4|xfs|btrfs, pool=NAME, from=VOLUME[@SNAPSHOT] and image=VOLUME", key)
		}
	}
	if o.size != 0 {
		o.size = o.size.Volume(exact)
	}
	if o.from != "" && o.fs != "" {
		return o, errors.New("fs cannot be combined with from: a clone has the file system of its source")
	}
	if o.image != "" && (o.from != "" || o.fs != "") {
		return o, errors.New("image cannot be combined with from or fs: the volume is a clone of the image, and has its file system")
	}
	return o, nil
}

func (p *Plugin) file(name string) string { return path.Join(p.Dir, name) }

// draft returns the path of a volume while it is being created.
func (p *Plugin) draft(name string) string { return path.Join(p.Dir, "."+name) }

// create implements VolumeDriver.Create. A retry completes an interrupted call.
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
	if _, err := p.lookup(ctx, r.Name, requestTimeout); !errors.Is(err, errNoVolume) {
		return none, err // nil if the volume exists
	}
	var key string
	if wanted.encrypted {
		key, err = disk.FindKey(p.Keys, p.file(r.Name))
		if err != nil {
			return none, err
		}
	}
	if err := p.API.CreateDir(ctx, client.CreateDirRequest{User: p.User, File: p.Dir}); err != nil {
		return none, err
	}
	draft := p.draft(r.Name)
	err = p.fill(ctx, wanted, draft, key)
	if isOtherDraft(err) {
		if p.awaitOtherMachine(ctx, r.Name) {
			return none, nil
		}
		if err = p.discard(ctx, draft); err == nil {
			err = p.fill(ctx, wanted, draft, key)
		}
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

// fill creates a draft with the wanted content.
func (p *Plugin) fill(ctx context.Context, wanted options, draft, key string) error {
	switch {
	case wanted.from != "":
		return p.copy(ctx, wanted, draft)
	case wanted.image != "":
		return p.cloneImage(ctx, wanted, draft)
	}
	return p.format(ctx, wanted, draft, key)
}

// isOtherDraft reports whether fill has found a draft with other options, or with content that may be outdated.
func isOtherDraft(err error) bool {
	return client.Refused(err, client.Exists) || errors.Is(err, disk.ErrOtherFileSystem) || errors.Is(err, disk.ErrWrongKey)
}

// awaitOtherMachine reports whether a volume appears within draftGrace. Its draft may belong to another machine
// that is creating the same volume, and deleting the draft would make that request fail.
func (p *Plugin) awaitOtherMachine(ctx context.Context, name string) bool {
	ctx, cancel := context.WithTimeout(ctx, draftGrace)
	defer cancel()

	err := sleep.Until(ctx, draftGrace/20, func() (bool, error) {
		_, err := p.lookup(ctx, name, requestTimeout)
		return err == nil, nil
	})
	return err == nil
}

// flatten starts to make a clone independent of its source. It must be the last
// step, because a volume cannot be renamed or extended during a flatten.
func (p *Plugin) flatten(ctx context.Context, file string) error {
	return p.API.Flatten(ctx, client.FlattenRequest{User: p.User, File: file})
}

// format creates a draft with an empty file system.
func (p *Plugin) format(ctx context.Context, wanted options, draft, key string) error {
	size := client.WithHeader(uint64(cmp.Or(wanted.size, defaultSize)), wanted.encrypted)
	err := p.API.CreateFile(ctx, client.CreateFileRequest{User: p.User, File: draft, Bytes: size, PoolSet: wanted.pool, Encrypted: wanted.encrypted})
	if err != nil {
		return err
	}

	d, err := p.Disks.Attach(ctx, disk.Wish{Volume: draft, FileSystem: cmp.Or(wanted.fs, defaultFileSystem), Key: key, Purpose: "docker volume create", Fuse: p.Fuse})
	if err != nil {
		return err
	}
	return p.Disks.Detach(ctx, d.Name, false)
}

// copy creates a draft that is a clone of a volume or snapshot.
func (p *Plugin) copy(ctx context.Context, wanted options, draft string) error {
	source, content, err := p.source(ctx, wanted.from)
	if err != nil {
		return err
	}
	if err := wanted.checkSource(wanted.from, content); err != nil {
		return err
	}
	request := client.CopyRequest{User: p.User, Source: source, Destination: draft, Lazy: true, PoolSet: wanted.pool}
	if wanted.size > 0 {
		request.Bytes = client.WithHeader(uint64(wanted.size), content.Encrypted)
	}
	return p.frozen(ctx, wanted.from, func() error {
		_, err := p.API.Copy(ctx, request)
		return err
	})
}

// frozen calls do. If source is a volume that is mounted on this machine, its
// file system is flushed first and frozen during the call.
func (p *Plugin) frozen(ctx context.Context, source string, do func() error) error {
	if _, snapshot := chunk.SplitSnapshot(source); snapshot != "" {
		return do()
	}
	return p.Disks.Frozen(ctx, source, do)
}

// source resolves the from option to a volume's path or a snapshot's UUID, and
// returns its length and encryption.
func (p *Plugin) source(ctx context.Context, from string) (source string, content client.FileInfo, err error) {
	file, name := chunk.SplitSnapshot(from)
	if name == "" {
		found, err := p.API.ListFile(ctx, client.ListFileRequest{User: p.User, File: from})
		if err != nil || len(found.FileInfos) != 1 {
			return "", content, cmp.Or(err, fmt.Errorf("%s is not a volume", from))
		}
		return from, found.FileInfos[0], nil
	}
	found, err := p.API.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: p.User, File: file, Name: name})
	if err != nil || len(found.Snapshots) != 1 {
		return "", content, cmp.Or(err, fmt.Errorf("%s is not a snapshot", from))
	}
	s := found.Snapshots[0]
	return s.UUID, client.FileInfo{FileLength: s.FileLength, Encrypted: s.Encrypted}, nil
}

// discard detaches and deletes a draft.
func (p *Plugin) discard(ctx context.Context, draft string) error {
	if err := p.detach(ctx, disk.NameOf(draft)); err != nil {
		return err
	}
	return p.API.DeleteFile(ctx, client.DeleteFileRequest{User: p.User, File: draft})
}

// remove implements VolumeDriver.Remove. It moves the volume to /RecycleBin.
func (p *Plugin) remove(ctx context.Context, r request) (none response, err error) {
	unlock, err := p.lock(ctx, r.Name)
	if err != nil {
		return none, err
	}
	defer unlock()
	if err := p.detachIfUnused(ctx, r.Name); err != nil {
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
	return map[string]any{"volume": f.File, "size": bytesize.Text(f.Usable()), "pool": cmp.Or(f.Poolset, "default"), "encrypted": f.Encrypted}
}
