package transfer

import (
	"fmt"
	"maps"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// goldenBlocks is the size of the image that newGolden writes.
const goldenBlocks = 200

// newGolden returns a family whose volume has the snapshots v0 and v1, which differ in a quarter of their blocks.
func newGolden(t *testing.T, s *site, dir string) *family {
	f := &family{site: s, ctx: t.Context(), dir: dir, g: dir + "/g"}
	f.newVolume(f.g, 1)
	for version := range int64(2) {
		f.write(f.g, 0, goldenBlocks>>(2*version), byte(100+version))
		f.must(failed(f.API.CreateSnapshot(f.ctx, client.CreateSnapshotRequest{User: "ann", File: f.g, Name: fmt.Sprint("v", version)})))
	}
	return f
}

// addFlattened adds clone i of alternating snapshots. It writes one block before its flatten, and one after it.
func (f *family) addFlattened(i int64) (path string) {
	path = fmt.Sprint(f.dir, "/c", i)
	f.must(failed(f.API.Clone(f.ctx, client.CloneRequest{User: "ann", File: f.g, Name: fmt.Sprint("v", i%2), Destination: path, Lazy: true})))
	f.write(path, i, 1, byte(1+i))
	f.flattenNow(path)
	f.write(path, goldenBlocks-1-i, 1, byte(50+i))
	return path
}

func (f *family) flattenNow(path string) {
	f.must(f.API.Flatten(f.ctx, client.FlattenRequest{User: "ann", File: path}))
	polltest.Await(f.t, "the flatten", func() bool { return f.info(path).Status == client.FileDone })
}

// expectRead checks that an operation reads at most so many blocks, and ends with a progress of 100%.
func (f *family) expectRead(what string, limit uint64, do func(*backup.Work) error) {
	f.t.Helper()
	w := new(backup.Work)
	f.must(do(w))
	if total, read, _ := w.Progress(); read > limit*4096 || total != read {
		f.t.Errorf("%s has read %d blocks of %d, want at most %d", what, read/4096, total/4096, limit)
	}
}

func testFlattenedClonesAreReadOnce(t *testing.T, a, b *site) {
	const clones, differing = 10, 4 // blocks between two clones of one snapshot
	f := newGolden(t, a, "/flattened")
	all := func(w *backup.Work) error { return failed(a.BackupAll(f.ctx, f.dir, a.repo, w)) }
	var paths []string
	for i := range int64(clones) {
		paths = append(paths, f.addFlattened(i))
	}
	f.expectRead("the first run", goldenBlocks*5/4+clones*differing, all)

	paths = append(paths, f.addFlattened(clones), f.addFlattened(clones+1))
	f.deferVolume()
	f.expectRead("a run with two new clones", 2*differing, all)

	var notes []string
	b.Note = func(text string) { notes = append(notes, text) }
	defer func() { b.Note = nil }()
	f.restoreTo(b, RestoreAllOptions{Directory: f.dir})
	const need = "restoring 12 new volumes needs at least 9.4 MiB per replica in pool default, which has "
	if len(notes) != 1 || !strings.HasPrefix(notes[0], need) {
		t.Errorf("the restore has stated %q", notes)
	}
	for _, path := range paths {
		if got, want := b.read(path), a.read(path); !maps.Equal(got, want) {
			t.Errorf("%s is restored as %v, want %v", path, got, want)
		}
	}
}

func testFlattenedGroupIsReadOnce(t *testing.T, a, _ *site) {
	const clones, differing = 4, 4
	f, path := newGolden(t, a, "/flatgroup"), ""
	for i := range int64(clones) {
		path = f.addFlattened(2 * i)
		a.must(a.API.GroupFile(f.ctx, client.GroupFileRequest{User: "ann", File: path, Group: "flat"}))
	}

	f.expectRead("the group's backup", goldenBlocks+clones*differing, func(w *backup.Work) error {
		return failed(a.Backup(f.ctx, path, "", a.repo, w))
	})
}

func testFlattenDuringRun(t *testing.T, a, _ *site) {
	f := newGolden(t, a, "/midflatten")
	f.clone("c", client.CloneRequest{File: f.g, Name: "v1"})
	var once sync.Once
	a.observe(func(query url.Values) {
		if query.Get("Action") == "CreateSnapshot" {
			once.Do(func() { f.flattenNow(f.dir + "/c") })
		}
	})

	f.expectRead("the run", goldenBlocks+1, func(w *backup.Work) error { return failed(a.BackupAll(f.ctx, f.dir, a.repo, w)) })
}
