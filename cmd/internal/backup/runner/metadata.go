package runner

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/metafile"
	"github.com/localsnap/localsnap/fsm"
)

// saveMetadata stores a copy of the cluster's metadata. It verifies the copy first, because the way from the leader can corrupt it.
func (t *task) saveMetadata(ctx context.Context, job backup.Job) error {
	t.enter("it is saving the metadata in the repository")
	api := t.cluster.API
	file, err := client.CollectBackup(
		func(r client.GetBackupPartRequest) (client.BackupPartReply, error) {
			return ask(ctx, api.GetBackupPart, r)
		},
		func() (client.BackupReply, error) { return ask(ctx, api.GetBackup, client.GetBackupRequest{}) },
	)
	if err != nil {
		return fmt.Errorf("save the metadata: %w", err)
	}

	summary := "saved the metadata"
	switch rejection := metafile.Verify(file); {
	case errors.Is(rejection, fsm.ErrNewerFormat): // the newer server has verified it
		summary += ", but cannot check its newer format: upgrade this runner"
	case rejection != nil:
		return fmt.Errorf("the metadata was not saved: %w; check the metadata servers with localsnap doctor", rejection)
	}

	if err := t.repository.PutMetadata(ctx, job, time.Now(), file); err != nil {
		return fmt.Errorf("save the metadata: %w", err)
	}
	t.done = append(t.done, summary)
	return nil
}

// pruneMetadata applies a retention policy to the job's copies. It reads the copies that stay, because an older runner
// may have saved a bad one, and a stored one can decay.
func (t *task) pruneMetadata(ctx context.Context, job backup.Job, keep func([]time.Time) []bool) error {
	rejected := 0
	err := t.repository.PruneVerifiedMetadata(ctx, job, keep, func(m backup.Metadata) error {
		err := t.repository.VerifyMetadata(ctx, m, metafile.Verify, t.work)
		if err != nil {
			t.log.Warn("a copy of the metadata does not count toward the retention", "err", err)
			rejected++
		}
		return err
	})

	if rejected > 0 {
		t.done = append(t.done, fmt.Sprintf("%s of the metadata did not pass the check: run localsnap backup verify", english.Plural(rejected, "copy", "copies")))
	}
	return err
}
