package actions

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math"

	"github.com/klauspost/compress/gzip"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/internal/handout"
)

// deskKey is the context key of the executor's *handout.Desk.
type deskKey struct{}

// writeBackup writes a compressed copy of the metadata.
func writeBackup(ctx context.Context, m Metadata, w io.Writer) error {
	compressed, err := gzip.NewWriterLevel(w, gzip.BestSpeed)
	if err != nil {
		return err
	}
	return errors.Join(m.Backup(ctx, compressed), compressed.Close())
}

// getBackup returns a copy of the metadata in one reply. It buffers the copy, so that nothing waits for a slow client.
func getBackup(*params) operation {
	return func(ctx context.Context, m Metadata) (reply, error) {
		var file bytes.Buffer
		if err := writeBackup(ctx, m, &file); err != nil {
			return nil, err
		}
		return &client.BackupReply{File: file.Bytes()}, nil
	}
}

// getBackupPart returns a part of a copy of the metadata, which may be of any size.
func getBackupPart(p *params) operation {
	id := p.requiredUUID("ID")
	number := int(p.number("Part", math.MaxInt32, 0))

	return func(ctx context.Context, m Metadata) (reply, error) {
		desk := ctx.Value(deskKey{}).(*handout.Desk)
		source := func(ctx context.Context, w io.Writer) error { return writeBackup(ctx, m, w) }
		part, total, err := desk.Part(ctx, id, number, source)

		switch {
		case errors.Is(err, handout.ErrGone):
			return nil, apierror.New(client.NotExist, "the leader has no backup %s, because it has changed or has waited too long for this request: begin again with a new ID", id)
		case errors.Is(err, handout.ErrBeyondEnd):
			return nil, apierror.New(client.InvalidArgument, "backup %s has no part %d", id, number)
		case err != nil:
			return nil, err
		}
		return &client.BackupPartReply{Data: part, Parts: total}, nil
	}
}
