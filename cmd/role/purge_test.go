package role

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

const mib = 1 << 20

// fill writes the first MiB of each of n chunks, from the first on, with one
// byte.
func (v *views) fill(path string, from, n int, with byte) {
	v.t.Helper()
	data := bytes.Repeat([]byte{with}, mib)
	w := v.attach(path).writer
	for i := range n {
		v.must(w.WriteAt(v.ctx, data, uint64(from+i)*chunk.Size), "fill %s", path)
	}
}

// holds checks that a view contains the data that fill wrote.
func (v *views) holds(path, name string, from, n int, want byte) {
	v.t.Helper()
	view, err := v.session.Attach(v.ctx, wire.Open{Path: path, Snapshot: name})
	v.must(err, "attach %s@%s", path, name)
	for i := range n {
		got, err := view.Read(v.ctx, uint64(from+i)*chunk.Size, mib)
		v.must(err, "read %s@%s", path, name)
		if !bytes.Equal(got, bytes.Repeat([]byte{want}, mib)) {
			v.t.Fatalf("chunk %d of %s@%s holds %d..., want %d", from+i, path, name, got[0], want)
		}
	}
	v.must(view.Close(v.ctx), "detach %s@%s", path, name)
}

// taken waits until the layers on all chunkservers use the space expected for data MiB of user
// data, with a small allowance for file system extent maps.
func (v *views) taken(what string, data int) {
	v.t.Helper()
	least := int64(data) * mib * devChunkservers
	var got int64
	defer func() {
		if v.t.Failed() {
			v.t.Logf("%s: %d bytes are taken, want %d", what, got, least)
		}
	}()
	v.await(what, func() bool {
		got = v.blocks()
		return got >= least && got <= least+least/50
	})
	v.t.Logf("%s: %.1f MiB", what, float64(got)/mib)
}

// A deletion succeeds immediately, without chunkservers. The API shows its progress, and exactly
// the deleted space is freed.
func TestSpaceComesBack(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v := startViews(t)
		const n = 24
		v.taken("before the data", 0)
		v.create("/v", 1)
		v.fill("/v", 0, n, 1)
		v.snapshot("/v", "s")
		v.fill("/v", n/2, n/2, 2)
		v.fill("/v", n, 4, 3)
		v.detach("/v")
		v.clone("/v", "s", "/c")
		v.fill("/c", 0, 1, 4)
		v.detach("/c")
		v.taken("with the data", n+n/2+4+1)
		v.flatten("/c")
		v.flattened("/c")
		v.taken("with the clone flattened, which has its parent's data", n+n/2+4+1)
		v.holds("/v", "s", 0, n, 1)
		v.holds("/c", "", 1, n-1, 1)

		for i := range v.chunkservers {
			v.stop(&v.chunkservers[i])
		}
		began := time.Now()
		v.deleteSnapshot("/v", "s")
		t.Logf("DeleteSnapshot was answered after %v", time.Since(began))
		began = time.Now()
		v.delete("/c")
		t.Logf("DeleteFile was answered after %v", time.Since(began))
		query := client.SnapshotInfoRequest{User: "ann", File: "/v", Name: "s"}
		found, err := v.users.GetFileSnapshotInfo(v.ctx, query)
		v.must(err, "find what is being deleted")
		if got := found.Snapshots[0]; got.Status != client.SnapshotDeleting || got.Progress > 99 {
			t.Errorf("snapshot with a blocked purge = %+v, want deleting below 100%%", got)
		}
		for i := range v.chunkservers {
			v.startChunkserver(i)
		}
		last := 0
		v.await("the snapshot to go", func() bool {
			found, err := v.users.GetFileSnapshotInfo(v.ctx, query)
			if client.Refused(err, client.NotExist) {
				return true
			}
			v.must(err, "find what is being deleted")
			if got := found.Snapshots[0]; got.Progress < last {
				t.Errorf("progress %d after %d", got.Progress, last)
			} else {
				last = got.Progress
			}
			return false
		})
		clone := n/2 + 1 // what only the clone has, in the recycle bin
		v.taken("without the snapshot", n+4+clone)
		v.holds("/v", "", 0, n/2, 1)
		v.holds("/v", "", n/2, n/2, 2)

		// What a rollback leaves behind is deleted too, if it is not to be undone.
		v.undo = new(uint64)
		v.snapshot("/v", "t")
		v.fill("/v", 0, n, 5)
		v.taken("with the volume overwritten", n+4+clone+n)
		v.rollback("/v", "t", false)
		v.taken("after its rollback", n+4+clone)
		v.holds("/v", "", 0, n/2, 1)
		v.deleteSnapshot("/v", "t")
		v.gone("/v", "t")
		v.taken("without the snapshot that it went back to", n+4+clone)

		// What lies in the recycle bin is whole, and can be taken back.
		bin, err := v.users.ListFile(v.ctx, client.ListFileRequest{User: "ann", Dir: "/RecycleBin"})
		v.must(err, "list the recycle bin")
		v.must(v.users.RestoreFile(v.ctx, client.RestoreFileRequest{User: "ann", File: bin.FileInfos[0].File}), "restore /c")
		v.holds("/c", "", 0, 1, 4)
		v.holds("/c", "", 1, n-1, 1)
		v.volumes["/c"] = &modeled{}
		v.delete("/c")
		v.delete("/v")
		v.purgeTrash()
		v.taken("with nothing left", 0)
	})
}

// Rotating snapshots under writes adds no files, and leaves only visible blocks and identical replicas.
func TestRotationLeavesFewFiles(t *testing.T) {
	virtual(t, func(t *testing.T) {
		places := []uint64{0, 4096, 3 * 4096, 300 * 4096, chunk.Size - 4096}
		v := startViews(t, places...)
		v.create("/v", 1)
		v.write("/v", places...)
		before := v.files()
		const rotations, kept = 24, 2
		name := func(i int) string { return fmt.Sprint("s", i) }
		for i := range rotations {
			v.snapshot("/v", name(i))
			v.write("/v", places[i%len(places)])
			if i%7 == 6 {
				v.discard("/v", places[(i+2)%len(places)], 4096)
			}
			if i >= kept {
				v.deleteSnapshot("/v", name(i-kept))
			}
		}
		v.gone("/v", name(rotations-kept-1))
		v.compare()
		v.awaitIdentical()
		if after := v.files(); !slices.Equal(after, before) {
			t.Errorf("the files were %q, and are now %q", before, after)
		}
		// Each snapshot retains the one block that was overwritten after it.
		for i := range v.chunkservers {
			if got, most := v.stopAndCountBlocks(i), len(places)+kept; got == 0 || got > most {
				t.Errorf("chunkserver %d stores %d blocks, want 1 to %d", i, got, most)
			}
		}
	})
}

// files lists the files of all chunkservers, except journal segments. It fails if there are none.
func (f *fleet) files() (paths []string) {
	f.t.Helper()
	for i := range f.chunkservers {
		err := filepath.WalkDir(f.chunkserverDir(i), func(path string, d fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case d.Name() == "journal":
				return fs.SkipDir
			case !d.IsDir():
				paths = append(paths, path)
			}
			return nil
		})
		if err != nil {
			f.t.Fatal(err)
		}
	}
	if len(paths) == 0 {
		f.t.Fatal("the chunkservers have no files")
	}
	return paths
}

// stopAndCountBlocks stops a chunkserver, and returns the number of data blocks in its layers.
func (f *fleet) stopAndCountBlocks(i int) (blocks int) {
	f.t.Helper()
	f.stop(&f.chunkservers[i])
	found, err := store.Inspect(f.chunkserverDir(i))
	if err != nil {
		f.t.Fatal(err)
	}
	err = found.Layers(func(l store.LayerInfo) { blocks += l.Data })
	if err := errors.Join(err, found.Damage, found.Close()); err != nil {
		f.t.Fatal(err)
	}
	return blocks
}

// A deleted volume is purged when it has been in the recycle bin long enough.
func TestRetention(t *testing.T) {
	virtual(t, func(t *testing.T) {
		f := startFleet(t, func(s *fsm.Settings) { s.Retention = uint64(time.Second / time.Microsecond) })
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		v := f.views(ctx)
		v.create("/v", 1)
		v.fill("/v", 0, 2, 1)
		v.detach("/v")
		began := time.Now()
		v.delete("/v")
		v.taken("after the time in the recycle bin", 0)
		if took := time.Since(began); took < time.Second {
			t.Errorf("purged after %v", took)
		}
		bin, err := f.users.ListFile(ctx, client.ListFileRequest{User: "ann", Dir: "/RecycleBin"})
		v.must(err, "list the recycle bin")
		if len(bin.FileInfos) > 0 {
			t.Errorf("still in the recycle bin: %+v", bin.FileInfos)
		}
	})
}

var (
	depositions = flag.Int("depositions", 3, "leaders to depose amid flattening and purging")
	deposeSeed  = testseed.Flag("depose-seed", "seed of when they are")
)

// Leaders fail during flattens and purges. Their successors complete the jobs and leave no garbage.
func TestJobsOutliveLeaders(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		seed := *deposeSeed
		t.Logf("repeat with -depose-seed %d", seed)
		rng := rand.New(rand.NewPCG(seed, 0))
		f := startFleet(t, nil)
		ctx, cancel := context.WithTimeout(t.Context(), patience+time.Duration(*depositions)*10*time.Second)
		defer cancel()
		v := f.views(ctx)
		const n = 24
		v.create("/v", 1)
		v.fill("/v", 0, n, 1)
		v.snapshot("/v", "kept")
		for i := range *depositions {
			clone := fmt.Sprint("/c", i)
			v.snapshot("/v", "scrap")
			v.fill("/v", i%(n-1), 2, 2)
			v.clone("/v", "kept", clone)
			v.fill(clone, n, 1, 3)
			v.detach(clone)
			if i > 0 {
				v.delete(fmt.Sprint("/c", i-1))
				v.purgeTrash()
			}
			v.flatten(clone)
			v.deleteSnapshot("/v", "scrap")
			for range 1 + rng.IntN(2) {
				time.Sleep(time.Duration(rng.IntN(60)) * time.Millisecond)
				leader := f.leader()
				f.stop(&f.servers[leader])
				f.leader()
				f.startServer(leader)
			}
			v.flattened(clone)
			v.gone("/v", "scrap")
			v.holds(clone, "", 0, n, 1)
			v.holds(clone, "", n, 1, 3)
			v.holds("/v", "kept", 0, n, 1)
		}
		last := fmt.Sprint("/c", *depositions-1)
		v.taken("with the volume, its snapshot, and the last clone, which has the same data", n+min(*depositions+1, n)+1)
		v.delete(last)
		v.deleteSnapshot("/v", "kept")
		v.gone("/v", "kept")
		v.purgeTrash()
		v.taken("with the volume", n)
		v.delete("/v")
		v.purgeTrash()
		v.taken("with nothing left", 0)
	})
}
