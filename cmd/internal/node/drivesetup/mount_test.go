package drivesetup

import (
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/cmd/internal/node/blockdev"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// At boot, each drive is mounted when it appears, under any device name. Absent and removed drives delay none.
func TestMountAll(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	lateImage := r.image("late")
	earlyDevice, removedDevice := r.plug(r.image("early")), r.plug(r.image("removed"))
	early, late := r.add(Request{Path: earlyDevice}, Create), r.add(Request{Path: r.plug(lateImage)}, Create)
	removed := r.add(Request{Path: removedDevice}, Create)
	r.sh("mkdir elsewhere; mount --bind elsewhere mnt")
	bound := r.add(Request{Path: filepath.Join(r.dir, "mnt")}, Create)
	r.remove(removed)
	r.unmountAll()

	var present atomic.Pointer[[]string]
	r.sh(`mkdir -p run/localsnap/disks/id; cp --sparse=always late run/localsnap/disks/id/volume`)
	impostor := r.plug(filepath.Join(r.dir, "run/localsnap/disks/id/volume"))
	present.Store(&[]string{impostor, earlyDevice, removedDevice})
	var scans atomic.Int32
	r.devices = func() (all []blockdev.Device) {
		scans.Add(1)
		for _, path := range *present.Load() {
			if d, err := blockdev.Find(path); err == nil {
				all = append(all, d)
			}
		}
		return all
	}
	var boot sync.WaitGroup
	t.Cleanup(boot.Wait)
	boot.Go(func() {
		if err := r.MountAll(t.Context(), slog.New(slog.NewTextHandler(t.Output(), nil))); err != nil {
			t.Error(err)
		}
	})
	polltest.Await(t, "the drive that is present", func() bool { return mounted(early.Dir) && scans.Load() > 2 })
	if mounted(late.Dir) || mounted(bound.Dir) {
		t.Fatal("mounted an attached volume, or the directory below a mount point")
	}
	present.Store(&[]string{r.plug(lateImage)})
	r.sh("mount --bind elsewhere mnt")
	boot.Wait()
	if r.openStore(late.Dir) != late.Store || r.openStore(bound.Dir) != bound.Store || mounted(removed.Dir) {
		t.Error("a drive has another store, or the removed one is mounted")
	}
	r.add(Request{Path: removedDevice, Wipe: true}, Erase)
}
