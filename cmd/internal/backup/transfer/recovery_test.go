package transfer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// site is a cluster under test, used by root.
type site struct {
	*Cluster
	t    *testing.T
	repo *backup.Repository

	// intercept may replace the reply to an API request. Next sends the request.
	intercept atomic.Pointer[func(r *http.Request, next http.RoundTripper) (*http.Response, error)]
	next      http.RoundTripper
}

func (s *site) RoundTrip(r *http.Request) (*http.Response, error) {
	if intercept := s.intercept.Load(); intercept != nil {
		return (*intercept)(r, s.next)
	}
	return s.next.RoundTrip(r)
}

func newSite(t *testing.T) *site {
	api, gateway := apitest.Cluster(t)
	s := &site{t: t, next: api.HTTP.Transport, Cluster: &Cluster{
		API: api, User: root, Gateway: nbd.Client{Address: gateway}, Patience: 2 * time.Minute, Log: slog.New(slog.DiscardHandler),
		Frozen: func(_ context.Context, _ string, take func() error) error { return take() },
	}}
	api.HTTP.Transport = s
	return s
}

func (s *site) must(errs ...error) {
	s.t.Helper()
	if err := errors.Join(errs...); err != nil {
		s.t.Fatal(err)
	}
}

// failed drops the value of a call.
func failed[T any](_ T, err error) error { return err }

// blocks is the content of a volume: the byte that fills each nonzero block, by block number.
type blocks map[int64]byte

// write fills blocks with a value, or discards them if that is 0. It returns once the volume is idle.
func (s *site) write(volume string, at, count int64, value byte) {
	s.t.Helper()
	d := s.open(volume)
	err := d.do(s.t.Context(), func(r *nbd.Remote) error {
		if value == 0 {
			return r.Discard(s.t.Context(), at*4096, count*4096)
		}
		return r.WriteAt(s.t.Context(), bytes.Repeat([]byte{value}, int(count)*4096), at*4096)
	})
	d.close(true)
	s.must(err, s.awaitIdle(volume))
}

// writeToStandby fills a block of a standby volume, as any client could before metadata format 18.
func (s *site) writeToStandby(volume string, at int64, value byte) {
	s.t.Helper()
	held, err := s.API.CreateReservation(s.t.Context(), client.CreateReservationRequest{User: root, File: volume, Machine: "m", Device: "d", Mark: client.Restoring})
	s.must(err)
	s.write(held.Export(), at, 1, value)
	s.must(s.unreserve(s.t.Context(), held), s.awaitIdle(volume))
}

func (s *site) awaitIdle(volume string) error {
	if strings.Contains(volume, "@") {
		return nil
	}
	return s.whileOccupied(s.t.Context(), func() error {
		found, err := s.API.ListAttachments(s.t.Context(), client.ListAttachmentsRequest{})
		if slices.ContainsFunc(found.Attachments, func(a client.Attachment) bool { return a.File == volume }) {
			return &client.Error{Code: client.Occupied}
		}
		return err
	})
}

func (s *site) read(export string) blocks {
	s.t.Helper()
	ctx, d, content := s.t.Context(), s.open(export), make(blocks)
	var size int64
	s.must(d.do(ctx, func(r *nbd.Remote) error { size = r.Info().Size; return nil }))
	ranges, err := d.extents(ctx, 0, size)
	for _, one := range ranges {
		s.must(d.do(ctx, func(r *nbd.Remote) error {
			data, err := r.Read(ctx, one.Offset, one.Length)
			for i := 0; i < len(data); i += 4096 {
				if data[i] != 0 {
					content[(one.Offset+int64(i))/4096] = data[i]
				}
			}
			return err
		}))
	}
	d.close(true)
	s.must(err, s.awaitIdle(export))
	return content
}

func (s *site) info(volume string) client.FileInfo {
	s.t.Helper()
	f, err := s.volume(s.t.Context(), volume)
	s.must(err)
	return f
}

func (s *site) backUp(dir string) {
	s.t.Helper()
	s.must(failed(s.BackupAll(s.t.Context(), dir, s.repo, new(backup.Work))))
}

// outcomes returns the outcomes other than Unchanged, by volume.
func outcomes(results []Result) map[string]Outcome {
	all := make(map[string]Outcome)
	for _, r := range results {
		if r.Outcome != Unchanged {
			all[r.Volume] = r.Outcome
		}
	}
	return all
}

// reject makes the server appear to reject the requests that match.
func (s *site) reject(matches func(query url.Values) bool) {
	intercept := func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		return rejecting{next, func(r *http.Request) bool { return matches(r.URL.Query()) }}.RoundTrip(r)
	}
	s.intercept.Store(&intercept)
}

// restore calls RestoreAll, and checks the outcomes. A volume that want does not mention must be unchanged.
// It returns the results as text, and the bytes applied.
func (s *site) restore(o RestoreAllOptions, want map[string]Outcome) (string, uint64) {
	s.t.Helper()
	w := new(backup.Work)
	results, err := s.RestoreAll(s.t.Context(), s.repo, o, w)
	got := outcomes(results)
	if !maps.Equal(got, want) || (err != nil) != slices.Contains(slices.Collect(maps.Values(want)), Failed) {
		s.t.Fatalf("RestoreAll(%+v) = %+v, %v; want %v", o, results, err, want)
	}
	_, done, _ := w.Progress()
	return fmt.Sprint(results), done
}

// killedAt runs do as a process that dies after its nth request is applied, before the reply arrives. It
// reports whether the process got that far.
func (s *site) killedAt(n int64, do func(context.Context) error) (killed bool) {
	s.t.Helper()
	ctx, kill := context.WithCancel(s.t.Context())
	defer kill()
	var requests atomic.Int64
	intercept := func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		i := requests.Add(1)
		if i <= n {
			reply, err := next.RoundTrip(r)
			if i < n || err != nil {
				return reply, err
			}
			reply.Body.Close()
		}
		kill()
		return fakeServer(func(string) string { return `{"Code": "-1", "Message": "killed"}` }).RoundTrip(r)
	}
	s.intercept.Store(&intercept)
	err := do(ctx)
	s.intercept.Store(nil)
	killed = requests.Load() >= n
	if !killed {
		s.must(err)
	}
	return killed
}

// wantSame compares the directories, volumes and settings below dir in two clusters.
func wantSame(a, b *site, dir string, options ...cmp.Option) {
	a.t.Helper()
	describe := func(s *site) (all []any) {
		files, err := s.walk(s.t.Context(), dir, nil)
		s.must(err)
		for _, f := range files {
			v := describeVolume(f)
			v.ID, v.Source = "", ""
			all = append(all, v, f.Mark, f.FileLength, f.Status, f.Encrypted)
			if f.Type == client.Volume {
				all = append(all, s.read(f.File))
			}
		}
		return all
	}
	if diff := cmp.Diff(describe(a), describe(b), cmp.AllowUnexported(volumeEntry{}), cmp.Options(options)); diff != "" {
		a.t.Fatalf("%s differs (-source +restored):\n%s", dir, diff)
	}
}

// The scenarios share two clusters, which are slow to start. Each has its own repository and directory.
func TestRecovery(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	a, b := newSite(t), newSite(t)
	for _, scenario := range []struct {
		name string
		run  func(t *testing.T, a, b *site)
	}{
		{"all", testRestoreAll}, {"follow", testFollow}, {"killed", testKilledUpdate}, {"failures", testFailingVolume}, {"single", testSingleRestore},
		{"healing", testHealing}, {"meddled", testMeddling}, {"member", testDeletedMember}, {"sparse", testSparseAndLimited}, {"encrypted", testEncrypted},
		{"pools", testPools}, {"sites", testFailoverAndBack}, {"uncataloged", testUncataloged}, {"unlisted", testUnlisted},
		{"quota", testQuotaOfRoot}, {"gateway", testNoGateway}, {"exact", testExactSizes}, {"group", testGroup},
		{"noset", testGroupWithoutSet}, {"kin", testGroupClones}, {"resumed", testResumedSet}, {"space", testLackOfSpace},
		{"deletion", testMassDeletion}, {"rewind", testRewoundGroup}, {"listings", testStandbyListings}, {"setlistings", testStandbySetListings},
		{"hidden", testKilledWithHiddenBase}, {"looked", testClonesDisplaceNothing}, {"linear", testClonesGrowLinearly},
		{"shares", testStandbyFollowsShares}, {"unshared", testRewindAddsNoShare}, {"refresh", testRefreshDuringBackup}, {"retired", testStandbyDropsOldImages},
		{"protection", testStandbyFollowsProtection}, {"protectedlater", testRewindKeepsProtection},
		{"images", testImageVolume}, {"badimage", testDeletedImageIsNotRestored}, {"noimages", testStandbyFollowsTheEndOfImages},
		{"kept", testBackupNamesKeptContent}, {"flattened", testFlattenedClonesAreReadOnce}, {"flatgroup", testFlattenedGroupIsReadOnce},
		{"midflatten", testFlattenDuringRun}, {"neverupdated", testNeverUpdated},
		{"sameimage", testEachBackupOfAnImageCounts}, {"deadimages", testDeletedImageVolume}, {"midsave", testSaveDuringRun}, {"guests", testGuestsOfBackups},
		{"copies", testStandbyDropsImagesOfJobs}, {"wayback", testWayBackWithImages}, {"repeated", testRepeatedRestoreOfImages},
		{"withdrawn", testStandbyWithdrawsImage}, {"writtenimage", testFailoverKeepsWritesAsImage}, {"healedimage", testHealedImage}, {"v010", testImagesOfVersion0100},
		{"unsureimage", testFailoverKeepsUnknownWritesAsImage}, {"v011", testImagesOfVersion0110}, {"timeofday", testStandbyFollowsTimeOfDay},
		{"decay", testRunRepairsBase}, {"skipped", testRunReadsSkippedVolume}, {"listed", testRestoreListsShares}, {"heirs", testStandbyFollowsHeirs},
		{"gone", testFailoverLeavesDeleted}, {"moved", testAbsenceIsNoDeletion}, {"lost", testLostManifest}, {"readers", testStandbyRefusesWriters},
		{"refused", testCatalogWithRefusedInput},
		{"badpiece", restoreWithDamagedBase("/badpiece", decaying.basePiece)}, {"badmanifest", restoreWithDamagedBase("/badmanifest", decaying.baseManifest)},
	} {
		t.Run(scenario.name, func(t *testing.T) {
			if tier.Short() && scenario.name != "failures" { // which handles two volumes concurrently
				t.Skip("long")
			}
			at := new(placetest.Memory)
			a.t, b.t = t, t
			a.must(backup.Init(t.Context(), at, nil), a.API.CreateDir(t.Context(), client.CreateDirRequest{User: "ann", File: "/" + scenario.name}))
			repo, err := backup.Open(t.Context(), at, nil, time.Minute, a.Log)
			a.must(err)
			a.repo, b.repo = repo, repo
			scenario.run(t, a, b)
		})
	}
}

func (s *site) newVolume(path string, gib uint64) {
	s.t.Helper()
	s.must(s.API.CreateFile(s.t.Context(), client.CreateFileRequest{User: "ann", File: path, Size: gib}))
}

// remove deletes a volume, once the gateway has closed the snapshot of its last backup.
func (s *site) remove(volume string) {
	s.t.Helper()
	s.must(s.whileOccupied(s.t.Context(), func() error {
		return s.API.DeleteFile(s.t.Context(), client.DeleteFileRequest{User: root, File: volume})
	}))
}

func (s *site) prune() backup.Pruned {
	s.t.Helper()
	done, err := s.repo.Prune(s.t.Context(), func(times []time.Time) []bool { return make([]bool, len(times)) })
	s.must(err)
	return done
}

// A restore that is killed again and again ends with the source's content, settings and clones.
func testRestoreAll(t *testing.T, a, b *site) {
	ctx, api, used := t.Context(), a.API, uint64(7)
	a.must(api.CreateDir(ctx, client.CreateDirRequest{User: "bob", File: "/empty"}),
		api.CreateFile(ctx, client.CreateFileRequest{User: "bob", File: "/gold", Size: 1, StripeUnit: 8192, StripeCount: 2}))
	a.write("/gold", 0, 100, 1)
	a.must(failed(api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "bob", File: "/gold", Name: "v1"})))
	a.write("/gold", 0, 60, 2)
	a.must(failed(api.Clone(ctx, client.CloneRequest{User: root, File: "/gold", Name: "v1", Destination: "/all/vm"})),
		failed(api.Clone(ctx, client.CloneRequest{User: root, File: "/gold", Name: "v1", Destination: "/all/frozen", Readonly: true})),
		failed(api.Clone(ctx, client.CloneRequest{User: root, Source: "/gold", Lazy: true, Destination: "/all/direct"})),
		api.ChangeOwner(ctx, client.ChangeOwnerRequest{File: "/all/vm", Owner: "eve"}),
		api.Extend(ctx, client.ExtendRequest{User: "eve", File: "/all/vm", Size: 2}),
		api.SetSchedule(ctx, client.SetScheduleRequest{User: "eve", File: "/all/vm", Every: 3600, Keep: "24h"}),
		api.SetPersistentVolume(ctx, client.SetPersistentVolumeRequest{User: "eve", File: "/all/vm", PersistentVolume: client.PersistentVolume{Claim: "web", AccessModes: []string{"ReadWriteOnce"}}}),
		api.LabelFile(ctx, client.LabelFileRequest{User: "eve", File: "/all/vm", Label: "web"}),
		api.ExpectBackup(ctx, client.ExpectBackupRequest{User: "eve", File: "/all/vm", MaxAge: 600}),
		api.LimitFile(ctx, client.LimitFileRequest{User: root, File: "/gold", Limit: client.Limit{IOPS: 90000}}),
		api.SetQuota(ctx, client.SetQuotaRequest{For: "eve", Size: 1, Used: &used})) // which eve exceeds
	a.write("/all/vm", 10, 3, 3)
	a.write("/all/vm", 20, 2, 0)
	a.write("/all/vm", 1<<18, 1, 4)
	a.backUp("/")
	a.backUp("/")
	a.prune()
	b.backUp("/") // an empty cluster's catalog replaces nothing
	for n := int64(5); b.killedAt(n, func(ctx context.Context) error {
		return failed(b.RestoreAll(ctx, b.repo, RestoreAllOptions{}, new(backup.Work)))
	}); n++ {
	}
	b.restore(RestoreAllOptions{}, nil)
	wantSame(a, b, "/")
	for clone, want := range map[string]uint64{"/all/vm": 6, "/all/frozen": 0} {
		found, err := b.API.GetChangedRanges(ctx, client.ChangedRangesRequest{User: root, File: clone, Base: snapshotUUID(b, "/gold", "v1")})
		var own uint64
		for _, r := range found.Ranges {
			own += r.Length / 4096
		}
		if err != nil || own != want {
			t.Errorf("%s has %d blocks of its own, want %d: %v", clone, own, want, err)
		}
	}
	if q, err := b.API.GetQuota(ctx, client.QuotaRequest{User: "eve"}); err != nil || q.Quota.MaxSize != 1<<30 || q.Quota.MaxUsed != 7<<30 {
		t.Errorf("quota %+v, %v", q.Quota, err)
	}
	if left, err := b.API.GetReservations(ctx, client.ReservationsRequest{User: root}); err != nil || left.TotalCount > 0 {
		t.Errorf("reservations are left: %+v, %v", left.Reservations, err)
	}
	if f := a.info("/gold"); f.Backup == nil || f.Backup.Time != b.info("/gold").Backup.Time || stateOf(b.info("/gold")) != client.Active {
		t.Errorf("source %+v, restored %+v", f, b.info("/gold"))
	}
	a.write("/all/direct", 0, 1, 5)
	a.backUp("/all")
	b.write("/all/vm", 0, 1, 6)
	b.restore(RestoreAllOptions{}, map[string]Outcome{"/all/direct": Updated, "/all/vm": Failed})
	if got := b.read("/all/direct"); !maps.Equal(got, a.read("/all/direct")) {
		t.Errorf("after a repeated restore: %v", got)
	}
	b.backUp("/")
	if _, err := b.RestoreAll(ctx, b.repo, RestoreAllOptions{}, new(backup.Work)); err == nil || !strings.Contains(err.Error(), "--from") {
		t.Errorf("with the catalogs of two clusters: %v", err)
	}
}

func snapshotUUID(s *site, volume, name string) string {
	s.t.Helper()
	found, err := s.API.GetFileSnapshotInfo(s.t.Context(), client.SnapshotInfoRequest{User: root, File: volume, Name: name})
	s.must(err)
	return found.Snapshots[0].UUID
}

func testFollow(t *testing.T, a, b *site) {
	const db, log = "/follow/db", "/follow/log"
	ctx, follow := t.Context(), RestoreAllOptions{Follow: true, Directory: "/follow"}
	overwrite := follow
	overwrite.Overwrite = true
	a.newVolume(db, 1)
	a.newVolume(log, 1)
	a.write(db, 0, 50, 1)
	a.write(log, 0, 1, 9)
	a.must(failed(a.API.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: root, File: db, Name: "small"})),
		a.API.SetSchedule(ctx, client.SetScheduleRequest{User: root, File: db, Every: 3600, Keep: "1"}))
	a.backUp("/follow")
	b.restore(follow, map[string]Outcome{db: Restored, log: Restored})
	b.restore(follow, nil)
	both := map[string]Outcome{db: Updated, log: Updated}

	// Only changes are applied, although prune ran: the base is pinned.
	a.must(a.API.Extend(ctx, client.ExtendRequest{User: root, File: db, Size: 2}))
	a.write(db, 1<<18, 2, 2)
	a.write(db, 5, 10, 0)
	a.backUp("/follow")
	if done := a.prune(); len(done.Pinned) != 2 {
		t.Errorf("prune: %+v, want 2 pinned", done)
	}
	if _, applied := b.restore(follow, both); applied != 2*4096 {
		t.Errorf("%d bytes applied, want two blocks", applied)
	}
	if done := a.prune(); len(done.Deleted) != 2 {
		t.Errorf("prune: %+v, want the former bases deleted", done)
	}
	wantSame(a, b, "/follow")

	// The source shrinks, and the base is gone.
	base, err := a.repo.Latest(ctx, a.info(db).ID)
	a.must(err, a.repo.Delete(ctx, base), a.whileOccupied(ctx, func() error {
		return failed(a.API.Recover(ctx, client.RecoverRequest{User: root, File: db, Name: "small"}))
	}))
	a.write(db, 30, 5, 0)
	a.backUp("/follow")
	if text, _ := b.restore(follow, both); !strings.Contains(text, "compared in full") {
		t.Errorf("results: %s", text)
	}
	wantSame(a, b, "/follow")
	if all, err := b.snapshots(ctx, db); err != nil || len(all) != 1 {
		t.Errorf("the standby volume has the snapshots %+v, %v; want only its last update", all, err)
	}

	// Local writes are overwritten only on request, and survive in a snapshot.
	b.writeToStandby(db, 70, 7)
	written := b.read(db)
	b.restore(follow, map[string]Outcome{db: Failed})
	text, _ := b.restore(overwrite, map[string]Outcome{db: Updated})
	name := text[strings.Index(text, "before-overwrite-"):][:len("before-overwrite-20060102-150405.000")]
	if got := b.read(db + "@" + name); !maps.Equal(got, written) {
		t.Errorf("snapshot %s has %v, want %v", name, got, written)
	}
	wantSame(a, b, "/follow")

	// Renames and new owners are repeated. The standby of a deleted volume makes room, but stays.
	old := b.info(log)
	a.must(a.API.DeleteFile(ctx, client.DeleteFileRequest{User: root, File: log}), a.API.Rename(ctx, client.RenameRequest{User: root, File: db, Destination: log}),
		a.API.ChangeOwner(ctx, client.ChangeOwnerRequest{File: log, Owner: "bob"}))
	a.backUp("/follow")
	aside := log + ".replaced-" + old.ID[:strings.IndexByte(old.ID, '-')]
	b.restore(follow, map[string]Outcome{log: Updated, aside: Skipped})
	if got := b.read(aside); !maps.Equal(got, blocks{0: 9}) {
		t.Errorf("%s has %v", aside, got)
	}
	b.must(b.API.DeleteFile(ctx, client.DeleteFileRequest{User: root, File: aside}))

	// A failover fences an update that is about to complete.
	applied := b.read(log)
	a.write(log, 0, 3, 6)
	a.backUp("/follow")
	failOver := func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		if r.URL.Query().Get("Action") == "CommitUpdate" {
			if _, err := b.Failover(ctx, "/follow"); err != nil {
				t.Error(err)
			}
		}
		return next.RoundTrip(r)
	}
	b.intercept.Store(&failOver)
	b.restore(follow, map[string]Outcome{log: Failed})
	b.intercept.Store(nil)
	if got := b.read(log); !maps.Equal(got, applied) || b.info(log).User != "bob" {
		t.Errorf("after the failover: %+v with %v, want %v", b.info(log), got, applied)
	}

	// The way back.
	b.restore(follow, map[string]Outcome{log: Failed})
	b.write(log, 80, 1, 8)
	b.backUp("/follow")
	a.restore(follow, map[string]Outcome{log: Failed})
	if text, _ := a.restore(overwrite, map[string]Outcome{log: Updated}); strings.Contains(text, "compared in full") {
		t.Errorf("the way back does not start from the volume's own last backup: %s", text)
	}
	a.must(failed(a.Failover(ctx, "/follow")))
	a.write(log, 81, 1, 8)
	a.backUp("/follow")
	b.restore(overwrite, map[string]Outcome{log: Updated})
	wantSame(a, b, "/follow")
}

// After an update that is killed at any request, a failover yields the old or the new content, and
// a repeated update the new one.
func testKilledUpdate(t *testing.T, a, b *site) {
	const db = "/killed/db"
	follow := RestoreAllOptions{Follow: true, Directory: "/killed", Overwrite: true}
	update := func(ctx context.Context) error { return failed(b.RestoreAll(ctx, b.repo, follow, new(backup.Work))) }
	a.newVolume(db, 1)
	a.backUp("/killed")
	b.must(update(t.Context()))
	before, discarded := a.read(db), 0
	for n, killed := int64(8), true; killed; n++ {
		a.write(db, 2*n, 4, byte(n))
		a.write(db, 2*n-2, 1, 0)
		a.backUp("/killed")
		after := a.read(db)
		killed = b.killedAt(n, update)
		results, err := b.Failover(t.Context(), "/killed")
		b.must(err)
		want := before
		if results[0].Time.Equal(micros(a.info(db).Backup.Time)) {
			want = after
		} else if strings.Contains(results[0].Note, "discarded") {
			discarded++
		}
		if got := b.read(db); !maps.Equal(got, want) {
			t.Fatalf("killed at request %d: the failover (%+v) yields %v, want %v", n, results, got, want)
		}
		b.must(update(t.Context()))
		before = after
	}
	if discarded == 0 {
		t.Error("no update was interrupted after it had begun")
	}
	wantSame(a, b, "/killed")
}

// One volume does not stop the others.
func testFailingVolume(t *testing.T, a, b *site) {
	ctx := t.Context()
	for _, name := range []string{"bad", "good"} {
		a.newVolume("/failures/"+name, 1)
	}
	a.reject(func(query url.Values) bool {
		return query.Get("Action") == "CreateSnapshot" && query.Get("File") == "/failures/bad"
	})
	results, err := a.BackupAll(ctx, "/failures", a.repo, new(backup.Work))
	a.intercept.Store(nil)
	if err == nil || len(results) != 2 || results[0].Outcome != Failed || results[1].Outcome != BackedUp {
		t.Fatalf("BackupAll = %+v, %v", results, err)
	}
	b.restore(RestoreAllOptions{Directory: "/failures"}, map[string]Outcome{"/failures/bad": Failed, "/failures/good": Restored})
}

// A pool is mapped on request, and otherwise created.
func testPools(t *testing.T, a, b *site) {
	ctx := t.Context()
	for _, pool := range []string{"mapped", "scratch"} {
		a.must(a.API.CreatePool(ctx, client.CreatePoolRequest{Name: pool, Replicas: 1}),
			a.API.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/pools/" + pool, Size: 1, PoolSet: pool}))
	}
	a.write("/pools/scratch", 0, 1, 1)
	a.backUp("/pools")
	all, err := readCatalogs(ctx, a.repo, "")
	a.must(err)
	all[0].Pools[0].Class = "nvme" // of the pool "mapped"
	a.must(all[0].write(ctx, a.repo))
	if results, err := b.RestoreAll(ctx, b.repo, RestoreAllOptions{}, new(backup.Work)); len(results) > 0 || err == nil || !strings.Contains(err.Error(), "--pool mapped=default") {
		t.Errorf("without chunkservers of the pool's class: %+v, %v", results, err)
	}
	b.restore(RestoreAllOptions{Directory: "/pools", Pools: map[string]string{"mapped": "default"}}, map[string]Outcome{"/pools/mapped": Restored, "/pools/scratch": Restored})
	made, err := a.repo.Latest(ctx, a.info("/pools/mapped").ID)
	b.must(err, failed(b.RestoreWith(ctx, made, b.repo, "/pools/single", RestoreOptions{Pool: "scratch"}, new(backup.Work))))
	found, err := b.API.ListPools(ctx, client.ListPoolsRequest{})
	if err != nil || len(found.Pools) != 2 || found.Pools[1].Name != "scratch" || found.Pools[1].Replicas != 1 {
		t.Errorf("pools %+v, %v", found.Pools, err)
	}
	for volume, want := range map[string]string{"mapped": "default", "scratch": "scratch", "single": "scratch"} {
		if got := poolOf(b.info("/pools/" + volume)); got != want {
			t.Errorf("%s is in pool %s, want %s", volume, got, want)
		}
	}
	if made.Pool != "mapped" {
		t.Errorf("the backup records pool %q", made.Pool)
	}

	// A mapping for a pool that the source has deleted does not stop a site that follows.
	a.must(a.API.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: "/followed"}), a.API.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/followed/v", Size: 1}))
	for _, pools := range []map[string]string{nil, {"deleted": "default"}} {
		a.write("/followed/v", 0, 1, byte(1+len(pools)))
		a.backUp("/followed")
		_, err := b.RestoreAll(ctx, b.repo, RestoreAllOptions{Directory: "/followed", Pools: pools, Follow: true, Overwrite: true}, new(backup.Work))
		b.must(err)
	}
}

func testSingleRestore(t *testing.T, a, b *site) {
	const db = "/single/db"
	ctx := t.Context()
	b.must(b.API.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: "/single"}))
	for i, s := range []*site{a, b} {
		s.newVolume(db, 1)
		s.write(db, 0, 1, byte(1+i))
		s.must(failed(s.API.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: root, File: db, Name: "s"})))
	}
	a.backUp("/single")
	made, err := a.repo.Latest(ctx, a.info(db).ID)
	a.must(err)

	// The other cluster's gateway has the same paths, but is never used.
	mixed := *b.Cluster
	mixed.Gateway = a.Gateway
	for what, err := range map[string]error{
		"backup of a snapshot": failed(mixed.Backup(ctx, db, "s", a.repo, new(backup.Work))),
		"export":               mixed.Export(ctx, db, "s", func(*Disk) error { return nil }),
		"backup":               failed(mixed.BackupAll(ctx, "/single", a.repo, new(backup.Work))),
		"restore":              mixed.Restore(ctx, made, a.repo, "/single/copy", new(backup.Work)),
		"overwrite":            failed(mixed.RestoreAll(ctx, a.repo, RestoreAllOptions{Follow: true, Overwrite: true}, new(backup.Work))),
	} {
		if !errors.Is(err, errWrongGateway) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if files, err := b.walk(ctx, "/single", nil); err != nil || len(files) != 1 || !maps.Equal(b.read(db), blocks{0: 2}) {
		t.Errorf("after the attempts: %+v, %v", files, err)
	}

	for n := int64(1); b.killedAt(n, func(ctx context.Context) error { return b.Restore(ctx, made, a.repo, "/single/copy", new(backup.Work)) }); n++ {
		if f, err := b.volume(ctx, "/single/copy"); err == nil && f.User != "ann" {
			t.Fatalf("killed at request %d: %+v", n, f)
		} else if err == nil && f.Mark == "" {
			break
		}
	}
	if f := b.info("/single/copy"); f.User != "ann" || f.Mark != "" {
		t.Errorf("restored by root: %+v", f)
	}
}

// A volume whose reads never complete fails, so that it does not occupy a worker of BackupAll forever.
func TestReadTimeout(t *testing.T) {
	t.Parallel()
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	c := &Cluster{Gateway: nbd.Client{Address: silent.Addr().String()}, Patience: time.Minute, Log: slog.New(slog.DiscardHandler), readTimeout: time.Millisecond}
	if _, err := (&snapshot{device: c.open("/v@s"), cluster: c}).Read(t.Context(), 0, 4096); err == nil || !strings.Contains(err.Error(), "did not complete") {
		t.Errorf("Read: %v", err)
	}
}

func TestMergeCatalogs(t *testing.T) {
	t.Parallel()
	volumes := func(all ...string) (list entries[volumeEntry]) {
		for _, text := range all {
			f := strings.Fields(text)
			list = append(list, volumeEntry{Path: f[0], ID: f[1], Owner: f[2]})
		}
		return list
	}
	merged := mergeCatalogs([]*catalog{
		{Directory: "/", User: "bob", Volumes: volumes("/taken 5 bob")},
		{Directory: "/team", User: root, Volumes: volumes("/team/moved 1 ann")},
		{Directory: "/", User: root, Volumes: volumes("/moved 1 ann", "/team/deleted 2 ann", "/teams 3 ann", "/taken 4 ann", "/deleted 6 bob")},
	})
	if diff := cmp.Diff(volumes("/taken 5 bob", "/team/moved 1 ann", "/teams 3 ann"), merged.Volumes, cmp.AllowUnexported(volumeEntry{})); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}
