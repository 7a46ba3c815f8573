package disk

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"unicode"
	"unicode/utf8"
)

// links is where the stable names of disks are. udev's rule makes the same ones, so that
// systemd knows them.
const links = "/dev/disk/by-localsnap"

// NameOf is the name of the disk that a volume or PATH@SNAPSHOT becomes: its path without
// the first slash. What udev would replace is written as it writes labels.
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
	return strings.Join(parts, "/")
}

// plain reports whether udev takes a character as it is.
func plain(r rune) bool {
	return r > unicode.MaxASCII && unicode.IsPrint(r) ||
		'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || strings.ContainsRune("#+-.:=@_", r)
}

// SplitSnapshot takes PATH@SNAPSHOT apart; of a path alone snapshot is empty. An @ in the name of a directory
// means nothing.
func SplitSnapshot(volume string) (file, snapshot string) {
	if at := strings.LastIndexByte(volume, '@'); at > strings.LastIndexByte(volume, '/') {
		return volume[:at], volume[at+1:]
	}
	return volume, ""
}

func linkPath(name string) string { return links + "/" + name }

// link gives a disk's device its stable name.
func (d Disk) link() error {
	at := d.Path()
	if err := os.MkdirAll(filepath.Dir(at), 0o755); err != nil {
		return err
	}
	target, err := filepath.Rel(filepath.Dir(at), d.Device)
	if err != nil {
		return err
	}
	if now, err := os.Readlink(at); err == nil && now == target {
		return nil
	}
	tmp := at + ".new"
	os.Remove(tmp) // of a process that was killed here
	if err := os.Symlink(target, tmp); err != nil {
		return err
	}
	return os.Rename(tmp, at)
}

// unlink removes the stable name of a disk that has no device, and the directories that
// were made for it.
func unlink(d Disk) error {
	if err := os.Remove(d.Path()); err != nil && !os.IsNotExist(err) {
		return err
	}
	for dir := filepath.Dir(d.Path()); dir != links && os.Remove(dir) == nil; dir = filepath.Dir(dir) {
	}
	return nil
}
