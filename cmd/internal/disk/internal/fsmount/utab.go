package fsmount

import (
	"context"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/internal/flock"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// utab is the file in which mount(8) records the options that the kernel does not know, such as _netdev.
	utab = "/run/mount/utab"
	// utabTimeout limits the wait for the lock of utab.
	utabTimeout = 2 * time.Second
)

var utabEscapes = strings.NewReplacer(" ", `\040`, "\t", `\011`, "\n", `\012`, `\`, `\134`)

// Undo unmounts a file system that Mount has mounted, and removes its line from utab, as umount(8) would.
func Undo(dir string, flags int) error {
	table, err := OwnTable()
	if err != nil {
		return err
	}
	if err := Unmount(dir, flags); err != nil {
		return err
	}

	if mount := table.At(dir); mount != nil {
		_ = removeFromUtab(mount.Source, dir) // a stale line costs only space
	}
	return nil
}

// removeFromUtab follows the protocol of libmount: it locks a second file, and replaces utab with a rename.
func removeFromUtab(source, dir string) error {
	lock, err := os.OpenFile(utab+".lock", os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer flock.Close(lock)

	ctx, cancel := context.WithTimeout(context.Background(), utabTimeout)
	defer cancel()
	for flock.Try(lock) != nil {
		if err := sleep.For(ctx, flock.Pause); err != nil {
			return err
		}
	}

	text, err := os.ReadFile(utab)
	if err != nil {
		return err
	}
	sourceField, targetField := "SRC="+utabEscapes.Replace(source), "TARGET="+utabEscapes.Replace(dir)
	var kept []byte
	for line := range strings.Lines(string(text)) {
		fields := strings.Split(line, " ")
		if !slices.Contains(fields, sourceField) || !slices.Contains(fields, targetField) {
			kept = append(kept, line...)
		}
	}

	const replacement = utab + ".localsnap"
	defer os.Remove(replacement)
	if err := os.WriteFile(replacement, kept, 0o644); err != nil {
		return err
	}
	if err := os.Chmod(replacement, 0o644); err != nil { // overrides the umask
		return err
	}
	return os.Rename(replacement, utab)
}
