package transfer

import (
	"context"
	"maps"
	"net/url"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

// A standby follows volumes that are not whole GiB to their last block, while they grow and shrink. It is a
// scenario of TestRecovery.
func testExactSizes(t *testing.T, a, b *site) {
	const efi, striped, blocks = "/exact/efi", "/exact/striped", 1<<18 + 3
	ctx, follow := t.Context(), RestoreAllOptions{Follow: true, Directory: "/exact"}
	both := map[string]Outcome{efi: Updated, striped: Updated}
	a.must(a.API.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: efi, Bytes: 132 * 4096}),
		a.API.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: striped, Bytes: blocks * 4096, StripeUnit: 8192, StripeCount: 4}))
	a.write(efi, 130, 2, 1)
	a.write(striped, blocks-5, 5, 2)
	a.must(failed(a.API.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: root, File: efi, Name: "small"})))
	a.backUp("/exact")
	b.restore(follow, map[string]Outcome{efi: Restored, striped: Restored})
	wantSame(a, b, "/exact")

	a.must(a.API.Extend(ctx, client.ExtendRequest{User: root, File: efi, Bytes: 200 * 4096}))
	a.write(efi, 131, 69, 3)
	a.backUp("/exact")
	for n := int64(5); b.killedAt(n, func(ctx context.Context) error { return failed(b.RestoreAll(ctx, b.repo, follow, new(backup.Work))) }); n += 3 {
	}
	wantSame(a, b, "/exact")

	a.must(a.whileOccupied(ctx, func() error {
		return failed(a.API.Recover(ctx, client.RecoverRequest{User: root, File: efi, Name: "small"}))
	}))
	a.backUp("/exact")
	b.restore(follow, both)
	wantSame(a, b, "/exact")
	a.must(a.API.Extend(ctx, client.ExtendRequest{User: root, File: efi, Size: 1}))
	a.backUp("/exact")
	b.restore(follow, both)
	wantSame(a, b, "/exact")

	// The second restore leaves nothing of an abandoned one, which was of a larger volume.
	made, err := a.repo.Latest(ctx, a.info(striped).ID)
	b.must(err)
	smaller, err := a.repo.Latest(ctx, a.info(efi).ID)
	b.must(err)
	b.reject(func(query url.Values) bool { return query.Get("Action") == "MarkFile" && query.Get("Mark") == "" })
	err = b.Restore(ctx, made, b.repo, "/exact/copy", new(backup.Work))
	b.intercept.Store(nil)
	left, again := b.API.GetReservations(ctx, client.ReservationsRequest{User: root, File: "/exact/copy"})
	if err == nil || again != nil || len(left.Reservations) != 1 {
		t.Fatalf("the interrupted restore: %v; reservations %+v, %v", err, left, again)
	}
	b.must(b.unreserve(ctx, left.Reservations[0]), b.whileOccupied(ctx, func() error { return b.Restore(ctx, smaller, b.repo, "/exact/copy", new(backup.Work)) }))
	if got := b.read("/exact/copy"); b.info("/exact/copy").FileLength != smaller.Size || !maps.Equal(got, a.read(efi)) {
		t.Errorf("the copy has %d bytes and the blocks %v", b.info("/exact/copy").FileLength, got)
	}

	// A repository of format 1 still gets the other volumes.
	at := new(placetest.Memory)
	a.must(at.Put(ctx, "localsnap-backups", []byte("localsnap backups, format 1\n"+uuid.NewString()+"\n")))
	old, err := backup.Open(ctx, at, nil, time.Minute, a.Log)
	a.must(err)
	results, err := a.BackupAll(ctx, "/exact", old, new(backup.Work))
	if want := map[string]Outcome{efi: BackedUp, striped: Failed}; err == nil || !maps.Equal(outcomes(results), want) {
		t.Errorf("BackupAll = %+v, %v; want %v", results, err, want)
	}
}
