package integration

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// An imageSite is a cluster with image volumes of ann, and the version of the commands that act on it.
type imageSite struct {
	*Cluster
	t       *testing.T
	program string
}

func (s imageSite) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// tryBackup runs a subcommand of localsnap backup.
func (s imageSite) tryBackup(args ...string) (string, error) {
	cmd := s.command(s.t.Context(), append([]string{"backup"}, args...)...)
	cmd.Path = s.program
	out, err := cmd.CombinedOutput()
	s.t.Logf("%s backup %s\n%s", filepath.Base(s.program), strings.Join(args, " "), out)
	return string(out), err
}

func (s imageSite) backup(args ...string) string {
	s.t.Helper()
	out, err := s.tryBackup(args...)
	s.check(err)
	return out
}

func (s imageSite) open(export string) *nbd.Remote {
	s.t.Helper()
	d, err := nbd.Client{Address: filepath.Join(s.dir, "nbd.sock")}.Open(s.t.Context(), export)
	s.check(err)
	return d
}

// save saves an image whose first block has a value, and shares it with web.
func (s imageSite) save(volume string, value byte) client.Snapshot {
	s.t.Helper()
	ctx, api := s.t.Context(), s.Client()
	request := client.BeginDraftRequest{User: "ann", File: volume, Bytes: 1 << 30, Machine: "m", Device: uuid.NewString(), ExpiresIn: 600, With: []string{"web"}}
	var draft client.Reservation
	var err error
	polltest.Await(s.t, "a draft", func() bool {
		draft, err = api.BeginDraft(ctx, request)
		return !client.Refused(err, client.Occupied)
	})
	s.check(err)

	d := s.open(draft.Export())
	s.check(d.WriteAt(ctx, bytes.Repeat([]byte{value}, 4096), 0))
	d.Close(true)
	saved, err := api.SaveDraft(ctx, client.SaveDraftRequest{User: "ann", UUID: draft.UUID})
	s.check(err)
	return saved.Snapshots[0]
}

// wantImage checks the image that the jobs of some users get.
func (s imageSite) wantImage(volume string, want byte, users ...string) {
	s.t.Helper()
	for _, user := range users {
		private := "/" + uuid.NewString()
		_, err := s.Client().Clone(s.t.Context(), client.CloneRequest{User: user, File: volume, Image: true, Destination: private, Disposable: true, Private: true, ExpiresIn: 600})
		s.check(err)

		d := s.open(private)
		got, err := d.Read(s.t.Context(), 0, 4096)
		d.Close(true)
		s.check(err)
		if got[0] != want {
			s.t.Errorf("a job of %s on %s gets image %d, want %d", user, volume, got[0], want)
		}
	}
}

// The previous version prunes, follows and restores the backups that this version makes of image volumes.
func TestImageBackupsWithPreviousVersion(t *testing.T) {
	if *previous == "" {
		t.Skip("runs with make chaos")
	}
	t.Parallel()
	const followed, restored, byHand = "/followed/db", "/restored/db", "/restored/by-hand"
	ctx, repo, oldBinary := testContext(t, 10*time.Minute), t.TempDir(), filepath.Join(t.TempDir(), "previous")
	source := imageSite{start(t, t.TempDir()), t, binary}
	source.check(BuildCommit(*previous, oldBinary))
	oldCluster, err := Start(ctx, oldBinary, t.TempDir())
	source.check(err)
	defer oldCluster.Kill()
	old := imageSite{oldCluster, t, oldBinary}

	runAndFollow := func(runner imageSite, want byte) {
		t.Helper()
		runner.backup("create", "--all", repo, "--init")
		old.backup("prune", repo, "--keep", "1")
		source.backup("prune", repo, "--keep", "1")
		old.backup("restore", "--all", "--follow", repo, "/followed")
		old.wantImage(followed, want, "ann", "web")
	}
	source.must(t, "volume", "mkdir", "/followed")
	source.must(t, "volume", "mkdir", "/restored")
	for _, volume := range []string{followed, restored, byHand} {
		source.save(volume, 1)
	}
	runAndFollow(imageSite{source.Cluster, t, oldBinary}, 1)
	runAndFollow(source, 1)

	source.save(restored, 2)
	source.save(followed, 2)
	runAndFollow(source, 2)
	bad := source.save(followed, 3)
	runAndFollow(source, 3)
	source.check(source.Client().DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: "ann", UUID: bad.UUID, Deferred: true}))
	runAndFollow(source, 2)

	// No catalog names this image, so only the pin of its base protects that from the previous version's prune.
	source.save(byHand, 4)
	source.backup("create", byHand, repo)
	old.backup("prune", repo, "--keep", "1")
	source.backup("verify", repo)
	old.backup("restore", "--all", "--shares", repo, "/restored")
	old.wantImage(restored, 2, "ann", "web")
	old.wantImage(byHand, 4, "ann")

	// This version's commands name what a cluster before format 14 cannot do, and do it in a later one.
	who, err := oldCluster.Client().GetCaller(ctx, client.CallerRequest{})
	source.check(err)
	limited := who.Format < 14
	mixed := imageSite{oldCluster, t, binary}
	old.must(t, "snapshot", "create", followed+"@local")
	source.backup("create", "--all", repo)
	if out := mixed.backup("restore", "--all", "--follow", repo, "/followed"); strings.Contains(out, "snapshot local instead") != limited {
		t.Errorf("in format %d, the update after a local snapshot prints: %s", who.Format, out)
	}
	old.must(t, "snapshot", "delete", followed+"@local")
	old.backup("failover")
	old.wantImage(followed, 2, "ann", "web")
	out, err := mixed.tryBackup("restore", "--all", "--overwrite", repo, "/followed")
	awaitsUpgrade := err != nil && strings.Contains(out, "upgrade")
	if limited && !awaitsUpgrade || !limited && err != nil {
		t.Errorf("in format %d, the overwrite of an image volume ends with %v: %s", who.Format, err, out)
	}
	mixed.backup("create", followed, repo)
}
