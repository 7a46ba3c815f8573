package drivesetup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/cmd/internal/node/blockdev"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// releaseWait is how long a chunkserver that is stopping may take to close its files.
	releaseWait = 30 * time.Second
	// releasePoll is the interval at which that is checked.
	releasePoll = 100 * time.Millisecond
)

// Apply prepares the drive, and returns the record that the node must add. The caller holds the machine's lock.
func (p *Plan) Apply(ctx context.Context, progress io.Writer) (r drives.Record, err error) {
	now, err := p.surveyAgain(ctx)
	if err != nil {
		return r, err
	}
	m, e := p.machine, now.entry
	switch {
	case now.device != nil && p.formats():
		fmt.Fprintf(progress, "formatting %v\n", p)
		e, err = m.format(ctx, now, false)
	case p.Action == Erase:
		fmt.Fprintf(progress, "erasing %v\n", p)
		err = eraseStore(ctx, now.path)
	}
	if err != nil {
		return r, err
	}
	r.Dir = now.dir
	if e.id != "" {
		r.Dir, r.MountPoint = m.mountPoint(e), m.resolved(e)
		if err := m.install(ctx, e, now.device, p.Action == Keep); err != nil {
			return r, err
		}
		fmt.Fprintf(progress, "mounted %s at %s\n", now.path, r.Dir)
	}
	if p.Action == Keep {
		return r, nil
	}
	if p.Action == Adopt {
		r.Store = p.Stores[0].ID
	}
	// Only the mount has replayed the file system's journal.
	if id, _, err := store.Identify(vfs.Dir(r.Dir)); err != nil || id != r.Store {
		return r, errors.Join(fmt.Errorf("%s has another store than it seemed to: repeat the command", now.path), err)
	}
	return r, m.handOver(r.Dir)
}

// surveyAgain returns an error if the device or directory has changed. The operator may have taken long to reply.
func (p *Plan) surveyAgain(ctx context.Context) (survey, error) {
	now, err := p.machine.survey(ctx, p.request.Path, p.journal)
	if err == nil && !now.matches(p.found) {
		err = fmt.Errorf("%s has changed since it was checked: repeat the command", p.found.path)
	}
	return now, err
}

// matches reports whether two surveys have found the same thing. The files of a store may differ, because
// its chunkserver may have stopped in between.
func (s survey) matches(o survey) bool {
	sameDevice := s.device == nil && o.device == nil || s.device != nil && o.device != nil && s.device.Fingerprint() == o.device.Fingerprint()
	filesMayDiffer := len(s.stores) > 0 || s.marked && o.marked
	sameContents := s.contents == o.contents || filesMayDiffer
	return sameDevice && sameContents && s.path == o.path && s.entry == o.entry && slices.Equal(s.stores, o.stores)
}

// format creates a new file system for a drive or a journal device, and returns its entry.
func (m Machine) format(ctx context.Context, s survey, journal bool) (entry, error) {
	e := s.entry
	if e.Formatting == "" {
		if s.recorded {
			if err := m.uninstall(ctx, e); err != nil {
				return e, err
			}
		}
		e = m.unusedEntry()
	}
	if err := s.device.CheckUnused(ctx); err != nil {
		return e, err
	}
	e.Formatting, e.Journal = s.device.Fingerprint(), journal
	if err := m.save(e); err != nil {
		return e, err
	}
	err := s.device.Format(ctx, e.UUID)
	e.Formatting = ""
	return e, err
}

// unusedEntry returns the entry for a new file system.
func (m Machine) unusedEntry() entry {
	for {
		e := deviceEntry(uuid.New())
		if _, err := os.Lstat(m.entryFile(e)); err != nil {
			return e
		}
	}
}

// install saves an entry and mounts it. Unless the drive is in use, it replaces the bind mount of a
// directory that has been exchanged.
func (m Machine) install(ctx context.Context, e entry, d *blockdev.Device, inUse bool) error {
	if d == nil && !inUse && !sameFile(e.Source, m.mountPoint(e)) {
		if err := m.unmount(ctx, e); err != nil {
			return err
		}
	}
	if err := m.save(e); err != nil {
		return err
	}
	if d == nil {
		return m.bind(e)
	}
	return m.mountDevice(ctx, e, *d)
}

func sameFile(a, b string) bool {
	one, errA := os.Stat(a)
	other, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(one, other)
}

// uninstall unmounts an entry and deletes it.
func (m Machine) uninstall(ctx context.Context, e entry) error {
	if err := m.unmount(ctx, e); err != nil {
		return err
	}
	return os.Remove(m.entryFile(e))
}

// awaitRelease calls try until it succeeds or releaseWait has passed, and returns its last error.
func awaitRelease(ctx context.Context, try func() error) (err error) {
	ctx, cancel := context.WithTimeout(ctx, releaseWait)
	defer cancel()
	_ = sleep.Until(ctx, releasePoll, func() (bool, error) { // err has the result
		err = try()
		return err == nil, nil
	})
	return err
}

// eraseStore empties a directory. The format file goes last, so that a repeated command still finds a store.
func eraseStore(ctx context.Context, dir string) error {
	if err := awaitRelease(ctx, func() error { return checkStopped(dir) }); err != nil {
		return err
	}
	names, err := namesIn(dir)
	if err != nil {
		return err
	}
	for _, name := range append(slices.DeleteFunc(names, func(name string) bool { return name == formatFile }), formatFile) {
		if err := errors.Join(os.RemoveAll(filepath.Join(dir, name)), vfs.Dir(dir).SyncDir(".")); err != nil {
			return err
		}
	}
	return nil
}

// handOver gives a directory and its files to the node's user, whose ID differs between machines.
func (m Machine) handOver(dir string) error {
	root, err := os.OpenRoot(dir) // follows no link out of it
	if err != nil {
		return err
	}
	defer root.Close()
	if err := root.Chmod(".", 0o700); err != nil {
		return err
	}
	if uid, gid := m.owner(); uid != 0 && os.Geteuid() == 0 {
		err = fs.WalkDir(root.FS(), ".", func(name string, _ fs.DirEntry, err error) error {
			if err == nil {
				err = root.Lchown(name, uid, gid)
			}
			if errors.Is(err, fs.ErrNotExist) { // a journal in use renames its files
				return nil
			}
			return err
		})
	}
	return errors.Join(err, vfs.Dir(dir).SyncDir("."))
}

// owner returns the owner of the node's directory or, before the node's first start, the package's user.
func (m Machine) owner() (uid, gid int) {
	var stat syscall.Stat_t
	if syscall.Stat(m.NodeDir(), &stat) == nil && stat.Uid != 0 {
		return int(stat.Uid), int(stat.Gid)
	}
	if u, err := user.Lookup("localsnap"); err == nil {
		uid, _ = strconv.Atoi(u.Uid) // always a number on Linux
		gid, _ = strconv.Atoi(u.Gid)
	}
	return uid, gid
}

// NodeDir returns the node's own directory.
func (m Machine) NodeDir() string { return filepath.Join(m.DataDir, "node") }
