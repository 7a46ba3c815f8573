package localdir

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

const fileSize = 16 << 10

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func open(t *testing.T, path string, limit int64) *Dir {
	t.Helper()
	d, err := Open(path, limit, nil)
	check(t, err)
	t.Cleanup(func() { d.Close() })
	return d
}

func ownPath(path string) string { return fmt.Sprintf("%s/localsnap-%d", path, os.Geteuid()) }

func nameOf(i int) Name {
	return Name{Space: [16]byte{byte(i % 3)}, Hash: sha256.Sum256(fmt.Append(nil, i))}
}

func pathOf(d *Dir, n Name) string {
	return filepath.Join(d.own.Name(), shardName(n.shard()), n.file())
}

func put(d *Dir, i int) error { return d.Put(nameOf(i), make([]byte, fileSize)) }

func fill(t *testing.T, d *Dir, from, to int) {
	t.Helper()
	for i := from; i < to; i++ {
		check(t, put(d, i))
	}
}

// stored returns the size of all files in the shards.
func stored(t *testing.T, path string) (size int64) {
	t.Helper()
	files, err := filepath.Glob(ownPath(path) + "/*/*")
	check(t, err)
	for _, file := range files {
		info, err := os.Lstat(file)
		check(t, err)
		size += info.Size()
	}
	return size
}

func mountTmpfs(t *testing.T, path, options string) string {
	t.Helper()
	tier.Full(t)
	if err := unix.Mount("tmpfs", path, "tmpfs", 0, options); err != nil {
		testneed.Missing(t, "the right to mount a tmpfs")
	}
	t.Cleanup(func() { check(t, unix.Unmount(path, unix.MNT_DETACH)) })
	return path
}

func checkEmpty(t *testing.T, path string) {
	t.Helper()
	if entries, err := os.ReadDir(path); err != nil || len(entries) > 0 {
		t.Fatalf("%s has %v: %v", path, entries, err)
	}
}

func TestOpenRejectsUnsafeSubdirectories(t *testing.T) {
	for name, create := range map[string]func(t *testing.T, own string) error{
		"symlink": func(_ *testing.T, own string) error {
			return errors.Join(os.Mkdir(own+"x", 0o700), os.Symlink(own+"x", own))
		},
		"FIFO": func(_ *testing.T, own string) error { return unix.Mkfifo(own, 0o700) },
		"mode": func(_ *testing.T, own string) error { return errors.Join(os.Mkdir(own, 0o700), os.Chmod(own, 0o750)) },
		"owner": func(t *testing.T, own string) error {
			testneed.Root(t)
			return errors.Join(os.Mkdir(own, 0o700), os.Chown(own, 1234, 1234))
		},
	} {
		t.Run(name, func(t *testing.T) {
			path := t.TempDir()
			check(t, create(t, ownPath(path)))
			if _, err := Open(path, 0, nil); err == nil {
				t.Fatal("Open has succeeded")
			}
		})
	}
}

func TestOpenCreatesNothingInRejectedDirectory(t *testing.T) {
	parent := t.TempDir()
	path := parent + "/new"
	for _, rejected := range []string{parent, path, ownPath(path)} {
		_, err := Open(path, 0, func(dir *os.File) error {
			if dir.Name() == rejected {
				return fs.ErrInvalid
			}
			return nil
		})
		if err != fs.ErrInvalid {
			t.Fatalf("rejecting %s: %v", rejected, err)
		}
		checkEmpty(t, rejected)
	}
}

func TestCreatedPathBelongsToParentsOwner(t *testing.T) {
	testneed.Root(t)
	parent := t.TempDir()
	check(t, os.Chown(parent, 1234, 5678))
	check(t, unix.Chmod(parent, 0o1777))
	open(t, parent+"/new/", 0)

	var stat unix.Stat_t
	check(t, unix.Stat(parent+"/new", &stat))
	if stat.Uid != 1234 || stat.Gid != 5678 || stat.Mode&0o7777 != 0o1777 {
		t.Errorf("owner %d:%d, mode %o", stat.Uid, stat.Gid, stat.Mode)
	}
	if _, err := Open(parent+"/two/levels", 0, nil); err == nil {
		t.Error("Open has created two levels")
	}
}

func TestMountOverPath(t *testing.T) {
	path := t.TempDir()
	d := open(t, path, 1<<20)
	mountTmpfs(t, path, "size=1m")

	fill(t, d, 0, 100)
	check(t, d.ReadAt(nameOf(99), make([]byte, fileSize), 0))
	file, err := d.CreateTemp()
	check(t, err)
	check(t, writeAndClose(file, make([]byte, 2<<20)))
	checkEmpty(t, path)
}

func TestTempAfterDeletion(t *testing.T) {
	top := t.TempDir()
	check(t, os.Mkdir(top+"/work", 0o700))
	d := open(t, top+"/work/local", 0)
	check(t, os.RemoveAll(top+"/work"))

	file, err := d.CreateTemp()
	check(t, err)
	check(t, writeAndClose(file, []byte("data")))
	checkEmpty(t, top)
}

func TestNamedTempsLeaveNothing(t *testing.T) {
	path := t.TempDir()
	file, err := createAndUnlink(open(t, path, 0).own)
	check(t, err)
	check(t, writeAndClose(file, []byte("data")))
	checkEmpty(t, ownPath(path))

	check(t, os.WriteFile(ownPath(path)+"/"+tempPrefix+"0123456789abcdef", nil, 0o600))
	open(t, path, 0)
	checkEmpty(t, ownPath(path))
}

func TestForeignFilesStay(t *testing.T) {
	name := nameOf(0)
	shard := shardName(name.shard())
	for _, place := range []string{ledgerName, shard, shard + "/" + incompleteFile, shard + "/" + name.file()} {
		for kind, replace := range map[string]func(foreign, path string) error{
			"symlink":           os.Symlink,
			"directory symlink": func(foreign, path string) error { return os.Symlink(filepath.Dir(foreign), path) },
			"hard link":         os.Link,
			"FIFO":              func(_, path string) error { return unix.Mkfifo(path, 0o600) },
			"directory":         func(_, path string) error { return os.Mkdir(path, 0o700) },
		} {
			d := open(t, t.TempDir(), 1<<20)
			fill(t, d, 0, 1)
			outside := filepath.Join(t.TempDir(), name.file())
			inside := filepath.Join(d.own.Name(), shardName(name.shard()^1), "notes")
			check(t, os.WriteFile(outside, []byte("foreign"), 0o600))
			check(t, os.WriteFile(inside, []byte("foreign"), 0o600))
			check(t, os.RemoveAll(d.own.Name()+"/"+place))
			check(t, replace(outside, d.own.Name()+"/"+place))

			first := []byte{0}
			_ = d.ReadAt(name, first, 0)
			if first[0] != 0 && kind != "hard link" {
				t.Errorf("ReadAt has followed a %s at %s", kind, place)
			}
			fill(t, d, 0, 1)
			check(t, d.ReadAt(name, make([]byte, fileSize), 0))
			d.Evict(1 << 30)

			for _, foreign := range []string{outside, inside} {
				if data, _ := os.ReadFile(foreign); string(data) != "foreign" {
					t.Errorf("with a %s at %s, %s has changed", kind, place, foreign)
				}
			}
		}
	}
}
