package runner

import (
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/allowlist"
)

// Another disk, with a repository of its own, may be mounted where the job's was.
func TestRunChecksRepository(t *testing.T) {
	t.Parallel()
	allowed := allowlist.Entry{Location: t.TempDir()}
	repository, err := allowed.Open(t.Context(), allowlist.OpenOptions{Create: true})
	if err != nil {
		t.Fatal(err)
	}
	repository.Close()
	r := &Runner{Log: slog.New(slog.DiscardHandler)}
	// The check precedes the work of every kind of run. An unknown kind needs no cluster.
	for id, want := range map[string]string{repository.ID(): "need a newer runner", "another": "is not the job's repository"} {
		claim := client.ClaimReply{Run: &client.BackupRun{Kind: "unknown"}, Plan: client.BackupPlan{RepositoryID: id}}
		if got := r.newTask(claim, allowed).execute(t.Context()); got.state != client.RunFailed || !strings.Contains(got.summary, want) {
			t.Errorf("repository %s: got %+v, want a failure with %q", id, got, want)
		}
	}
}

func TestJobWithoutRetentionChecksManifests(t *testing.T) {
	t.Parallel()
	task := taskWith(t, nil, "")
	receipts := task.allowed.Location + "/ledger/0123456789abcdef"
	must(t, os.MkdirAll(receipts, 0o700))
	must(t, os.WriteFile(receipts+"/2026-12-20t02-00-00.000000z", nil, 0o600))
	if err := task.prune(t.Context(), nightly); !errors.Is(err, backup.ErrVanished) {
		t.Errorf("got %v, want ErrVanished", err)
	}
}
