package proxmox

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// All volumes of a storage with a KeyFile are encrypted. That key opens their headers, each of which
// holds a key of its own for the data.

func (s *Storage) encrypted() bool { return s.KeyFile != "" }

// key returns the storage's key, or "" if it is not encrypted.
func (s *Storage) key() (string, error) {
	if !s.encrypted() {
		return "", nil
	}
	key, err := disk.ReadKey(s.KeyFile)
	if errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("the key of this encrypted storage is missing: restore %s from your copy", s.KeyFile)
	}
	return key, err
}

// prepareKey checks that a new storage matches the volumes in its directory, and creates the key of an
// encrypted one that has neither.
func (s *Storage) prepareKey(ctx context.Context) error {
	files, err := s.files(ctx, s.Dir)
	if err != nil {
		return err
	}
	files = slices.DeleteFunc(files, func(f client.FileInfo) bool { return f.Type != client.Volume })
	for _, f := range files {
		if f.Encrypted != s.encrypted() {
			return fmt.Errorf("%s and this storage differ in encryption: change localsnap-encrypted, or choose another directory", f.File)
		}
	}
	if !s.encrypted() {
		return nil
	}
	if _, err := os.Stat(s.KeyFile); len(files) > 0 || !errors.Is(err, fs.ErrNotExist) {
		_, err := s.key()
		return err
	}
	if err := os.MkdirAll(filepath.Dir(s.KeyFile), 0o700); err != nil {
		return err
	}
	if err := writeKey(s.KeyFile); err != nil {
		return err
	}
	fmt.Fprintf(s.Notes, "created the key %s: keep a copy elsewhere, or all volumes and their backups are lost with it\n", s.KeyFile)
	return nil
}

// writeKey creates a file with a random key. Proxmox's file system has no links and no chmod.
func writeKey(file string) error {
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(rand.Text() + rand.Text())
	return errors.Join(err, f.Sync(), f.Close())
}

// writeHeader gives a new volume its LUKS header, without which its snapshots could not be opened.
// After an interruption, the first activation does that.
func (s *Storage) writeHeader(ctx context.Context, v volume, key string) error {
	n, err := readNode(s.Config)
	if err != nil {
		return err
	}
	d, err := s.Disks.Attach(ctx, disk.Wish{Volume: v.path, Key: key, SectorSize: guestSector, Purpose: n.purpose(), Fuse: s.Fuse})
	if err != nil {
		return fmt.Errorf("%w; %s was created, and is unused", err, v.path)
	}
	return retry(ctx, closeTime, inUse, func() error { return s.Disks.Detach(ctx, d.Name, false) })
}
