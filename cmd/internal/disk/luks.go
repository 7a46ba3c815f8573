package disk

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/disktool"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/signature"
	"github.com/localsnap/localsnap/internal/program"
)

// An encrypted volume is an ordinary LUKS2 image, which cryptsetup formats and opens. Its header is
// written only to a volume without allocated blocks, under the mark Formatting that also covers mkfs.
// Once a header has a key, nothing replaces it, not even after an interruption.

// Exit codes of cryptsetup.
const (
	cryptsetupInvalid  = 1 // the header is missing or has no key
	cryptsetupWrongKey = 2
)

// checkEncryptable returns an error unless a volume has a LUKS header or may get one, and this machine
// can open it.
func checkEncryptable(w Wish, reserved client.Reservation, found signature.Content, key string) error {
	needsHeader := found.Empty || reserved.Mark == client.Formatting
	switch {
	case !needsHeader && !found.LUKS:
		return fmt.Errorf("%s %w, and no LUKS header: refusing to encrypt it; copy its data to a new encrypted volume", w.Volume, ErrHasData)
	case !needsHeader:
	case w.ReadOnly || reserved.Peer != "":
		return fmt.Errorf("%s is empty and has no LUKS header yet: first attach the volume writable, on one machine", w.Volume)
	case found.Size <= client.EncryptionHeader:
		return fmt.Errorf("%s has no room for a LUKS header of %d MiB: extend it", w.Volume, client.EncryptionHeader>>20)
	case len(key) < minKey:
		return fmt.Errorf("the key for %s has %d bytes: use at least %d random bytes", w.Volume, len(key), minKey)
	}
	if _, err := program.Find("cryptsetup"); err != nil {
		return fmt.Errorf("%w: encrypted volumes need the Debian package cryptsetup-bin", err)
	}
	if _, err := os.Stat(mapperControl); err != nil {
		return fmt.Errorf("encrypted volumes need %s: run modprobe dm-crypt", mapperControl)
	}
	return nil
}

// unlock opens the LUKS image on a disk that was just connected, and replaces its device with the
// mapping. It first writes the header if the volume is being formatted.
func (m *Machine) unlock(ctx context.Context, r *record, w Wish, key string, mark client.Mark) error {
	if mark == client.Formatting {
		if err := m.ensureHeader(ctx, r, w, key); err != nil {
			return err
		}
	}
	// Without the keyring, a resize needs no key.
	args := []string{"open", "--type", "luks", "--allow-discards", "--disable-keyring", r.disk.Device, r.disk.mapping()}
	if r.disk.ReadOnly {
		args = append(args, "--readonly")
	}
	if err := m.cryptsetup(ctx, r, key, args...); err != nil {
		return err
	}
	return r.find()
}

// ensureHeader writes a LUKS header, unless an interrupted attach has left a complete one.
func (m *Machine) ensureHeader(ctx context.Context, r *record, w Wish, key string) error {
	if !r.blank {
		err := m.cryptsetup(ctx, r, key, "open", "--test-passphrase", r.disk.Device)
		if !program.ExitedWith(err, cryptsetupInvalid) {
			return err
		}
		if err := r.erase(ctx); err != nil {
			return err
		}
	}
	// Large sectors are faster, but guests assume small ones.
	sector := cmp.Or(w.SectorSize, blockdevice.SmallSector)
	if w.SectorSize == 0 && w.FileSystem != "" {
		sector = blockdevice.LargeSector
	}
	r.blank = false
	// A random key needs no stretching. Argon2 would take up to 1 GiB of memory for each open.
	err := m.cryptsetup(ctx, r, key, "luksFormat", "--batch-mode", "--type", "luks2", "--cipher", "aes-xts-plain64", "--key-size", "512",
		"--pbkdf", "pbkdf2", "--pbkdf-force-iterations", "1000", "--sector-size", strconv.Itoa(sector),
		"--offset", strconv.Itoa(client.EncryptionHeader/blockdevice.SmallSector), r.disk.Device)
	r.blank = err == nil
	return err
}

// checkKey returns ErrWrongKey unless key opens a disk that is already attached.
func (m *Machine) checkKey(ctx context.Context, r *record, key string) error {
	below, err := r.disk.transport().find(r.disk)
	if err != nil {
		return err
	}
	return m.cryptsetup(ctx, r, key, "open", "--test-passphrase", below)
}

// recordEncryption records in the cluster that a disk's volume is encrypted, as an imported or empty one
// may not be yet.
func (m *Machine) recordEncryption(ctx context.Context, d Disk, reserved client.Reservation) error {
	if !d.Encrypted || reserved.Encrypted || d.ReadOnly {
		return nil
	}
	return callNoReply(ctx, m, m.API.SetEncrypted, client.SetEncryptedRequest{User: m.User, File: reserved.File, Encrypted: true})
}

// cryptsetup runs that program on a disk. The key, if any, goes through a pipe, and never into a file or argument.
func (m *Machine) cryptsetup(ctx context.Context, r *record, key string, args ...string) error {
	if key != "" {
		args = append(args, "--key-file=-")
	}
	cmd, err := disktool.Command(ctx, "cryptsetup", args...)
	if err != nil {
		return err
	}
	cmd.Stdin = strings.NewReader(key)
	if m.Container { // it would wait for udev on a semaphore of the container's IPC namespace
		cmd.Env = append(cmd.Env, "DM_DISABLE_UDEV=1")
	}
	_, err = disktool.Output(cmd, r.dir)
	if key != "" && program.ExitedWith(err, cryptsetupWrongKey) {
		return fmt.Errorf("%s %w: use the key that it was first attached with, or for a clone that of its source", r.disk.Volume, ErrWrongKey)
	}
	return err
}
