package transfer

import (
	"maps"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// backUpWithoutChanges is backUp while the cluster wrongly reports that no block has changed.
func (s *site) backUpWithoutChanges(dir string) {
	lie := func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		if r.URL.Query().Get("Action") == "GetChangedRanges" {
			next = fakeServer(func(string) string { return `{"Code": "0", "Message": "Exec success."}` })
		}
		return next.RoundTrip(r)
	}
	s.intercept.Store(&lie)
	s.backUp(dir)
	s.intercept.Store(nil)
}

// The cluster reports no changes once. A later backup heals that, also on the standby site, and the
// cluster names the doubtful backups.
func testHealing(t *testing.T, a, b *site) {
	ctx, follow := t.Context(), RestoreAllOptions{Directory: "/healing", Follow: true}
	a.must(a.API.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/healing/db", Bytes: 16 << 20}))
	a.write("/healing/db", 0, 20, 1)
	a.backUp("/healing")
	a.write("/healing/db", 5, 1, 2)
	a.write("/healing/db", 3000, 1, 3)
	a.backUpWithoutChanges("/healing")
	a.backUp("/healing")
	b.restore(follow, map[string]Outcome{"/healing/db": Restored})
	if maps.Equal(a.read("/healing/db"), b.read("/healing/db")) {
		t.Fatal("the wrong answer had no effect")
	}

	results, err := a.BackupAll(ctx, "/healing", a.repo, &backup.Work{CheckPeriod: time.Microsecond})
	if err != nil || len(results) != 1 || !strings.Contains(results[0].Note, "doubtful") {
		t.Fatalf("BackupAll = %+v, %v", results, err)
	}
	b.restore(follow, map[string]Outcome{"/healing/db": Updated})
	wantSame(a, b, "/healing")
	found, err := a.API.ListOverdueBackups(ctx, client.OverdueBackupsRequest{})
	if want := "/healing/db before " + results[0].Time.Format(time.RFC3339); err != nil || found.DoubtfulText() != want {
		t.Errorf("doubtful backups: %q, %v; want %q", found.DoubtfulText(), err, want)
	}
}
