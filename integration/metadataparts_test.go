package integration

import (
	"bytes"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/backup"
	"github.com/localsnap/localsnap/chunkserver/backup/place"
	"github.com/localsnap/localsnap/internal/backuplimit"
)

// TestMetadataPartsWithPreviousVersion shows that the previous version neither lists, deletes nor blames a copy of the
// metadata in parts. A job prunes only the copies that it lists.
func TestMetadataPartsWithPreviousVersion(t *testing.T) {
	if *previous == "" {
		t.Skip("runs with make chaos")
	}
	t.Parallel()
	ctx, dir, oldBinary := testContext(t, 10*time.Minute), t.TempDir(), filepath.Join(t.TempDir(), "previous")
	old := imageSite{start(t, t.TempDir()), t, oldBinary}
	old.check(BuildCommit(*previous, oldBinary))
	old.must(t, "volume", "create", "/db", "1G")
	old.backup("create", "--all", dir, "--init")

	backend, err := place.Open(dir, os.Getenv)
	old.check(err)
	repository, err := backup.Open(ctx, backend, nil, time.Minute, slog.New(slog.DiscardHandler))
	old.check(err)
	content := make([]byte, backuplimit.Metadata+1)
	rand.NewChaCha8([32]byte{1}).Read(content)
	job := backup.Job{Cluster: uuid.NewString(), Name: "nightly"}
	old.check(repository.PutMetadata(ctx, job, time.Now().AddDate(0, -1, 0), content))

	for _, args := range [][]string{{"prune", dir, "--keep", "1"}, {"verify", dir}, {"metadata", dir}} {
		if out := old.backup(args...); strings.Contains(out, job.Cluster) {
			t.Errorf("the previous version's %s names the copy: %s", args[0], out)
		}
	}

	all, err := repository.ListMetadata(ctx)
	if err != nil || len(all) != 1 {
		t.Fatalf("%d copies are left (%v), want 1", len(all), err)
	}
	if got, err := repository.GetMetadata(ctx, all[0]); err != nil || !bytes.Equal(got, content) {
		t.Errorf("the copy has changed: %v", err)
	}
}
