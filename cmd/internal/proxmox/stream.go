package proxmox

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup/image"
	"github.com/localsnap/localsnap/cmd/internal/backup/transfer"
	"github.com/localsnap/localsnap/internal/phrase"
)

// Offline and remote migrations use Proxmox's stream format raw+size: the length in 8 bytes, little-endian,
// and then the data.

func (s *Storage) export(ctx context.Context, r Request) (none Reply, err error) {
	v, err := s.parse(r.Volume)
	if err != nil {
		return none, err
	}
	brief, cancel := withTimeout(ctx, queryTime)
	defer cancel()
	if err := s.ensureBase(brief, v); err != nil {
		return none, err
	}
	return none, s.Transfer.Export(ctx, v.path, v.opened(r.Snapshot), func(from *transfer.Disk) error {
		if err := binary.Write(s.Out, binary.LittleEndian, from.Size()); err != nil {
			return err
		}
		return image.Stream(ctx, from, s.Out, new(image.Progress))
	})
}

// receive imports a stream. Proxmox holds no lock meanwhile, but an import never replaces a complete volume.
func (s *Storage) receive(ctx context.Context, r Request) (Reply, error) {
	v, err := s.importTarget(ctx, r)
	if err != nil {
		return Reply{}, err
	}
	var size uint64
	if err := binary.Read(s.In, binary.LittleEndian, &size); err != nil {
		return Reply{}, fmt.Errorf("read the size of %s from the stream: %w", v.name, err)
	}
	if _, err := exact(size); err != nil {
		return Reply{}, err
	}
	options := transfer.ImportOptions{Volume: v.path, Size: int64(size), Exact: true, Pool: s.Pool, Source: "a Proxmox VE disk"}
	err = s.Transfer.Import(ctx, options, func(to *transfer.Disk) error {
		got, err := image.CopyStream(ctx, io.LimitReader(s.In, options.Size), to, new(image.Progress))
		if err == nil && got < options.Size {
			err = fmt.Errorf("the stream of %s ended after %d of %d bytes: repeat the migration", v.name, got, size)
		}
		return err
	})
	if refused, ok := errors.AsType[*client.Error](err); ok && strings.Contains(err.Error(), phrase.Fill) { // Proxmox VE cannot pass --fill
		err = errors.New(strings.TrimSuffix(refused.Detail, phrase.Fill))
	}
	return Reply{Name: v.name}, err
}

// importTarget returns the volume that an import creates.
func (s *Storage) importTarget(ctx context.Context, r Request) (volume, error) {
	ctx, cancel := withTimeout(ctx, queryTime)
	defer cancel()
	v, f, err := s.find(ctx, r.Volume)
	switch {
	case missing(err), err == nil && f.Mark == client.Restoring: // Import replaces what a killed one has left
		return v, nil
	case err != nil:
		return v, err
	case !r.AllowRename:
		return v, fmt.Errorf("%s %w", v.path, errExists)
	}
	other, err := s.newDisk(ctx, v.guest, "")
	if err != nil || !v.template {
		return other, err
	}
	return s.parse(asTemplate(other.name))
}
