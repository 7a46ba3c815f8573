package localdisk

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/overlay"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

func ignoreProgress(int64, int64) {}

func someImage(t *testing.T) []byte { return randomBytes(testseed.Rand(t, 0), 8<<20) }

func TestIdleDiskLearnsOfItsEnd(t *testing.T) {
	c := startCluster(t, someImage(t))
	d := c.openDisk(t, t.TempDir(), time.Minute)

	c.unknown.Store(true)
	c.cut()
	polltest.AwaitWithin(t, time.Minute, "repeated refusals", func() bool { return c.refusals.Load() > 2 })
	must(t, d.Zero(0, overlay.BlockSize)) // the leader has not confirmed them

	c.ended.Store(true)
	polltest.AwaitWithin(t, time.Minute, "the disk to end", func() bool { return d.Life().Err() != nil })
	if err := d.Zero(0, overlay.BlockSize); err != errEnded {
		t.Errorf("a later trim has returned %v", err)
	}
}

func TestOutageFailsOnlyADiskThatWaitsForIt(t *testing.T) {
	c := startCluster(t, someImage(t))
	d := c.openDisk(t, t.TempDir(), 100*time.Millisecond)
	c.down.Store(true)
	c.cut()

	block := make([]byte, overlay.BlockSize)
	must(t, d.WriteAt(block, 0))
	must(t, d.ReadAt(t.Context(), block, 0))
	readErr := d.ReadAt(t.Context(), block, 1<<20)

	c.down.Store(false)
	for _, err := range []error{readErr, d.Upload(t.Context(), ignoreProgress)} {
		if err == nil || !strings.Contains(err.Error(), "has waited for more than 100ms") {
			t.Errorf("the error is %v", err)
		}
	}
}

func TestUploadIsInterrupted(t *testing.T) {
	for name, interrupt := range map[string]func(d *Disk, cancel func()) error{
		"by its caller": func(_ *Disk, cancel func()) error { cancel(); return nil },
		"by a refusal":  func(*Disk, func()) error { return nbd.ErrNoSpace },
		"by a write":    func(d *Disk, _ func()) error { _ = d.WriteAt([]byte{1}, 0); return nil },
	} {
		t.Run(name, func(t *testing.T) {
			c := startCluster(t, make([]byte, 8<<20))
			disks := make(chan *Disk, 1)
			ctx, cancel := context.WithCancel(t.Context())
			c.beforeChange = func() error {
				select {
				case d := <-disks:
					return interrupt(d, cancel)
				default:
					return nil
				}
			}

			d := c.openDisk(t, t.TempDir(), time.Minute)
			disks <- d
			must(t, d.WriteAt(someImage(t), 0))
			if err := d.Upload(ctx, ignoreProgress); err == nil {
				t.Error("the upload has succeeded")
			}
		})
	}
}

// The draft may still be discarded after its upload.
func TestUploadFlushesAndBypassesTheCache(t *testing.T) {
	c, dir := startCluster(t, someImage(t)), t.TempDir()
	d := c.openDisk(t, dir, time.Minute)
	secret := bytes.Repeat([]byte("unsaved "), overlay.BlockSize/8)
	must(t, d.WriteAt(secret, 0))

	var sent, total int64
	must(t, d.Upload(t.Context(), func(s, t int64) { sent, total = s, t }))
	if changes, unflushed := c.counts(); changes != 1 || unflushed != 0 || sent != total || total != overlay.BlockSize {
		t.Errorf("%d changes, of which %d are unflushed, with %d of %d bytes", changes, unflushed, sent, total)
	}

	must(t, d.ReadAt(t.Context(), make([]byte, d.Size()), 0))
	d.Close()
	files, _ := filepath.Glob(dir + "/*/*/*")
	for _, file := range files {
		if content, _ := os.ReadFile(file); bytes.Contains(content, secret) {
			t.Errorf("%s has a write of the job", file)
		}
	}
}

func TestFullDriveEvictsFirst(t *testing.T) {
	image, dir := someImage(t), smallDrive(t)
	c := startCluster(t, image)
	earlier := c.openDisk(t, dir, time.Minute)
	must(t, earlier.ReadAt(t.Context(), make([]byte, len(image)), 0))
	earlier.Close()

	d := c.openDisk(t, dir, time.Minute)
	fill(t, dir)
	must(t, d.WriteAt(image[:2<<20], 0))

	deleteCache(dir)
	fill(t, dir)
	writeErr := d.WriteAt(image, 0)
	must(t, os.Remove(filepath.Join(dir, "filler")))
	for _, err := range []error{writeErr, d.Upload(t.Context(), ignoreProgress)} {
		if failure, ok := errors.AsType[*overlay.DriveError](err); !ok || !failure.IsFull() {
			t.Errorf("the error is %v", err)
		}
	}
}
