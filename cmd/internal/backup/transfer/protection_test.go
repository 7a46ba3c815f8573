package transfer

import (
	"context"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

func (s *site) wantProtection(volume string, want client.Protection) {
	s.t.Helper()
	if got := s.info(volume).Protection; got != want {
		s.t.Errorf("%s has the protection %q, want %q", volume, got, want)
	}
}

func testStandbyFollowsProtection(t *testing.T, a, b *site) {
	f := newFamily(a, "/protection")
	for _, volume := range []string{f.g, f.a} {
		a.must(a.API.ProtectFile(f.ctx, client.ProtectFileRequest{File: volume}))
	}
	f.backUp(f.dir)
	f.restoreTo(b, RestoreAllOptions{Follow: true})
	b.wantProtection(f.a, client.ProtectionPending)

	a.must(a.API.UnprotectFile(f.ctx, client.ProtectFileRequest{File: f.a}))
	f.backUp(f.dir)
	f.restoreTo(b, RestoreAllOptions{Follow: true})
	b.must(failed(b.Failover(f.ctx, f.dir)))
	b.wantProtection(f.g, client.Protected)
	b.wantProtection(f.a, "")

	// The catalog is older than this protection.
	b.must(b.API.ProtectFile(f.ctx, client.ProtectFileRequest{File: f.a}))
	b.must(failed(b.RestoreAll(f.ctx, f.repo, RestoreAllOptions{Overwrite: true}, new(backup.Work))))
	b.wantProtection(f.a, client.Protected)
}

// The restore goes back to a time before the protection, and is killed again and again.
func testRewindKeepsProtection(t *testing.T, a, b *site) {
	const dir, db = "/protectedlater", "/protectedlater/db"
	a.newVolume(db, 1)
	a.backUp(dir)
	before := RestoreAllOptions{At: time.Now()}
	a.must(a.API.ProtectFile(t.Context(), client.ProtectFileRequest{File: db}))
	a.write(db, 0, 1, 7)
	a.backUp(dir)

	for _, to := range []*site{a, b} {
		restore := func(ctx context.Context) error { return failed(to.RestoreAll(ctx, to.repo, before, new(backup.Work))) }
		for n := int64(5); to.killedAt(n, restore); n++ {
		}
		to.wantProtection(db, client.Protected)
	}
}
