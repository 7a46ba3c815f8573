package disk

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/sys/unix"
)

// links holds the stable device paths. The udev rule creates the same links, so that systemd
// knows them.
const links = "/dev/disk/by-localsnap"

// NameOf returns the disk name for PATH or PATH@SNAPSHOT: the path without its leading slash.
// Characters that udev would replace are hex-escaped, as in /dev/disk/by-label. A name that is
// too long for a file name is shortened and ends in a hash.
func NameOf(volume string) string {
	parts := strings.Split(strings.TrimPrefix(volume, "/"), "/")
	for i, part := range parts {
		var name strings.Builder
		for _, r := range part {
			if plain(r) && part != "." && part != ".." {
				name.WriteRune(r)
				continue
			}
			for _, b := range utf8.AppendRune(nil, r) {
				fmt.Fprintf(&name, `\x%02x`, b)
			}
		}
		parts[i] = name.String()
	}
	return shorten(strings.Join(parts, "/"))
}

// maxName is the longest name that fits in a path below links and in a sysfs attribute.
const maxName = unix.PathMax - 28

// shorten returns name if it can be a path below links. Otherwise it returns the start of the
// last element followed by a hash of the full name.
func shorten(name string) string {
	if len(name) <= maxName && !slices.ContainsFunc(strings.Split(name, "/"), func(part string) bool { return len(part) > unix.NAME_MAX }) {
		return name
	}
	const keep = 200
	base := path.Base(name)
	if len(base) > keep {
		base = strings.ToValidUTF8(base[:keep], "")
		if i := strings.LastIndexByte(base, '\\'); i > len(base)-len(`\x00`) { // do not split an escape
			base = base[:i]
		}
	}
	sum := sha256.Sum256([]byte(name))
	return fmt.Sprintf("%s#%x", base, sum[:16])
}

// plain reports whether udev accepts r in a link name.
func plain(r rune) bool {
	return r > unicode.MaxASCII && unicode.IsPrint(r) ||
		'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || strings.ContainsRune("#+-.:=@_", r)
}

// linkPath returns the stable path of a disk. Version 0.2 recorded names without shortening them.
func linkPath(name string) string { return links + "/" + shorten(name) }

// link points the disk's stable path at its device, atomically.
func (d Disk) link() error {
	at := d.Path()
	target, err := filepath.Rel(filepath.Dir(at), d.Device)
	if err != nil || len(target) >= unix.PathMax {
		target = d.Device
	}
	if now, err := os.Readlink(at); err == nil && now == target {
		return nil
	}
	if err := os.MkdirAll(links, 0o755); err != nil {
		return err
	}
	os.Remove(d.tempLink()) // left by a killed process
	if err := os.Symlink(target, d.tempLink()); err != nil {
		return err
	}
	for range 3 { // a concurrent unlink may remove the directory while it is empty
		if err = os.MkdirAll(filepath.Dir(at), 0o755); err == nil {
			err = os.Rename(d.tempLink(), at)
		}
		if !errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	return err
}

// tempLink cannot be the path of a disk, because NameOf escapes the tilde.
func (d Disk) tempLink() string { return links + "/~" + d.ID }

// linkedDevice returns the name of the device, such as nbd0, that the disk's stable path points
// at, or "".
func (d Disk) linkedDevice() string {
	target, err := os.Readlink(d.Path())
	if err != nil {
		return ""
	}
	return filepath.Base(target)
}

// unlink removes the disk's stable path and the directories that this leaves empty. After a
// rename, the path or one of its parents can belong to another disk, and is then left alone.
func (d Disk) unlink() error {
	os.Remove(d.tempLink())
	err := unix.Unlink(d.Path())
	if err != nil && err != unix.ENOENT && err != unix.ENOTDIR && err != unix.EISDIR {
		return &fs.PathError{Op: "unlink", Path: d.Path(), Err: err}
	}
	for dir := filepath.Dir(d.Path()); dir != links && unix.Rmdir(dir) == nil; dir = filepath.Dir(dir) {
	}
	return nil
}
