package signature

import (
	"context"
	"errors"
	"os"
	"os/exec"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/disktool"
	"github.com/localsnap/localsnap/internal/program"
)

// Exit codes of blkid.
const (
	blkidNotFound   = 2
	blkidAmbivalent = 8
)

// ErrAmbivalent means that the type of the content is unclear.
var ErrAmbivalent = errors.New("it has several signatures")

// Probe returns a blkid tag of a device's file system, or "" if there is no signature. Without blkid,
// it knows only the TYPE of the common ones.
func Probe(ctx context.Context, device, tag string) (string, error) {
	value, err := disktool.Run(ctx, nil, "blkid", "--probe", "--output=value", "--match-tag="+tag, device)
	switch {
	case errors.Is(err, exec.ErrNotFound) && tag == "TYPE":
		value, err = readType(device)
	case program.ExitedWith(err, blkidNotFound):
		// The blkid of Debian 13 exits so for several signatures too. A single one that it has rejected does not count.
		_, err = readType(device)
	case program.ExitedWith(err, blkidAmbivalent):
		err = ErrAmbivalent
	}
	return value, err
}

// readType returns the type of the content of a device, as blkid names it, or "". It knows only the
// signatures that have a kind.
func readType(device string) (string, error) {
	head, err := readHead(device)
	if err != nil {
		return "", err
	}
	return typeOf(head)
}

// PlainFileSystem returns "ext4", "xfs" or "btrfs" if the start of a device shows that file system and nothing else.
// It takes one read, and Probe takes dozens. The result "" proves nothing, so the caller must then use Probe.
func PlainFileSystem(device string) string {
	const bootArea = 1024 // ext4 and btrfs leave these bytes to other formats

	head, err := readHead(device)
	if err != nil {
		return ""
	}

	kind, _ := typeOf(head) // empty for several signatures
	skipsBootArea := kind == "ext4" || kind == "btrfs"
	if kind == "xfs" || skipsBootArea && isZero(head[:bootArea]) {
		return kind
	}
	return ""
}

func readHead(device string) ([]byte, error) {
	f, err := os.Open(device)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_RANDOM) // turns the read-ahead off
	head := make([]byte, signatureRange)
	n, err := f.Read(head) // short only at the end of a small device
	return head[:n], err
}

func typeOf(head []byte) (kind string, err error) {
	for _, s := range patterns {
		if s.kind == "" || !hasMagic(head, s.offset, s.magic) {
			continue
		}
		if kind != "" {
			return "", ErrAmbivalent
		}
		kind = s.kind
	}
	return kind, nil
}
