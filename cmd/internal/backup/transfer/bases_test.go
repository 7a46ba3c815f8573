package transfer

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// backupsOf returns the backups of a path, oldest first.
func (s *site) backupsOf(volume string) []backup.Backup {
	all, err := s.repo.List(s.t.Context())
	s.must(err)
	return slices.DeleteFunc(all, func(b backup.Backup) bool { return b.Volume != volume })
}

// A volume is damaged after its backup, and is then cloned and shared.
func testClonesDisplaceNothing(t *testing.T, a, b *site) {
	f := &family{site: a, ctx: t.Context(), dir: "/looked", g: "/looked/g"}
	f.newVolume(f.g, 1)
	f.fill(f.g, 2)
	f.backUp(f.dir)
	good := a.read(f.g)

	f.fill(f.g, 2)
	f.clone("a", client.CloneRequest{Source: f.g})
	f.clone("b", client.CloneRequest{Source: f.g})
	f.takeSnapshot("shared")
	f.share("shared")
	beforeRun := time.Now()
	f.backUp(f.dir)
	wantBases := func(want ...bool) {
		t.Helper()
		var got []bool
		for _, made := range a.backupsOf(f.g) {
			got = append(got, made.IsBase())
		}
		if !slices.Equal(got, want) {
			t.Fatalf("the backups are bases: %v, want %v", got, want)
		}
	}
	wantBases(false, true, true, false)

	keepTwo := func(times []time.Time) []bool {
		kept := make([]bool, len(times))
		copy(kept, []bool{true, true})
		return kept
	}
	a.must(failed(a.repo.Prune(f.ctx, keepTwo)))
	f.restoreTo(b, RestoreAllOptions{At: beforeRun})
	if got := b.read(f.g); !maps.Equal(got, good) {
		t.Errorf("the restore to an earlier time has %v, want %v", got, good)
	}

	a.must(failed(a.Backup(f.ctx, f.g, "shared", a.repo, new(backup.Work))))
	f.backUp(f.dir)
	wantBases(false, true, false, false, false)

	// Without their pins, the catalog alone keeps the bases.
	catalogs, err := readCatalogs(f.ctx, a.repo, "")
	a.must(err)
	for _, made := range a.backupsOf(f.g) {
		a.repo.Unretain(f.ctx, made, catalogs[0].holder())
	}
	a.prune()
	wantBases(true, false, false)

	// The deletion ends the share. The backup of the deleted volume does not push out the last one of the live volume.
	lastLive := a.backupsOf(f.g)[2]
	f.deferVolume()
	f.backUp(f.dir)
	a.prune()
	wantBases(true, false, false)
	if left := a.backupsOf(f.g); !left[1].Time.Equal(lastLive.Time) {
		t.Errorf("%v remain, without %v", left, lastLive)
	}
}

// A live volume changes between its clones. A run reads each change a few times, however many clones there are. That
// also holds for an owner's run, which cannot save the hidden snapshots.
func testClonesGrowLinearly(t *testing.T, a, _ *site) {
	const clones, blocksEach = 12, 4
	for _, user := range []string{root, "ann"} {
		dir := "/linear/" + user
		f := &family{site: a, ctx: t.Context(), dir: dir, g: dir + "/g"}
		a.must(a.API.CreateDir(f.ctx, client.CreateDirRequest{User: "ann", File: dir}))
		f.newVolume(f.g, 1)
		f.fill(f.g, 200)
		f.backUp(dir)
		for i := range int64(clones) {
			a.must(failed(a.API.Clone(f.ctx, client.CloneRequest{User: "ann", Source: f.g, Destination: fmt.Sprint(dir, "/c", i), Lazy: true})))
			a.write(f.g, i*blocksEach, blocksEach, byte(i+1))
		}

		caller, w := *a.Cluster, new(backup.Work)
		caller.User = user
		a.must(failed(caller.BackupAll(f.ctx, dir, a.repo, w)))
		if _, read, _ := w.Progress(); read > 3*clones*blocksEach*4096 {
			t.Errorf("the run of %s has read %d blocks for %d changed ones", user, read/4096, clones*blocksEach)
		}
	}
}
