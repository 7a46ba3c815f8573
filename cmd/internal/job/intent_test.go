package job

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// abandon leaves an intent as a killed holder does: written, and unlocked.
func abandon(t *testing.T, dir intentDir, in intent) {
	text, err := json.Marshal(in)
	must(t, err)
	must(t, os.WriteFile(filepath.Join(string(dir), in.Name), text, 0o600))
}

func TestOnlyAbandonedCopiesAreRemoved(t *testing.T) {
	tier.Full(t)
	api, _ := apitest.Cluster(t)
	ctx, dir := t.Context(), intentDir(t.TempDir())
	must(t, api.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/golden", Size: 1}))
	_, err := api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "ann", File: "/golden", Name: "v1"})
	must(t, err)
	must(t, api.ShareSnapshot(ctx, client.ShareSnapshotRequest{User: "ann", File: "/golden", Name: "v1", With: []string{"ci"}}))

	h := &Holder{Machine: &disk.Machine{API: api, User: "ci", Timeout: time.Minute}, spec: Spec{Volume: "/golden", Patience: time.Hour}}
	for _, name := range []string{"reserved", "adopted", "live", "foreign"} {
		_, err := h.claimCopy(ctx, name)
		must(t, err)
	}
	_, err = api.CloneVolume(ctx, client.CloneRequest{
		User: "ci", File: "/golden", Image: true, Destination: "/unreserved", ExpiresIn: 3600, Disposable: true, Private: true,
	})
	must(t, err)
	must(t, api.RemoveExpiry(ctx, client.RemoveExpiryRequest{User: "ci", File: "/adopted"}))

	for _, name := range []string{"reserved", "unreserved", "adopted", "never-cloned"} {
		abandon(t, dir, h.intentOf(name))
	}
	abandon(t, dir, intent{Servers: []string{"https://other.test"}, User: "ci", Volume: "/golden", Name: "foreign"})
	abandon(t, dir, intent{Servers: api.URLs(), User: "ci", Volume: "no/../path", Name: "mistyped"})
	must(t, os.WriteFile(filepath.Join(string(dir), "unwritten"), nil, 0o600))
	end, err := dir.begin(h.intentOf("live"))
	must(t, err)
	defer end(true)

	must(t, dir.endAbandoned(ctx, h))

	for name, stays := range map[string]bool{"reserved": false, "unreserved": false, "adopted": true, "live": true, "foreign": true} {
		_, err := api.ListFile(ctx, client.ListFileRequest{User: "ci", File: pathOfCopy(name)})
		if isGone := client.Refused(err, client.NotExist); isGone == stays {
			t.Errorf("the copy %s: %v; want it to stay: %t", name, err, stays)
		}
	}
	if left, err := os.ReadDir(string(dir)); len(left) != 3 {
		t.Errorf("the intents %v are left, %v; want foreign, live and unwritten", left, err)
	}
}

// Another job can open the file of an intent just before its holder has mounted the disk and ends the intent.
func TestEndedIntentIsNotAbandoned(t *testing.T) {
	dir := intentDir(t.TempDir())
	end, err := dir.begin(intent{Name: "job"})
	must(t, err)
	f, err := os.Open(filepath.Join(string(dir), "job"))
	must(t, err)
	defer f.Close()

	end(true)
	if lockAbandoned(f) {
		t.Error("the intent of a running job counts as abandoned")
	}
}
