package vfs

import (
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/integration/testkit/hangtest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mountDrive(t *testing.T) (*hangtest.Drive, FS) {
	d := hangtest.Mount(t)
	fs, release, err := Pin(d.Dir())
	must(t, err)
	t.Cleanup(func() { release() })
	return d, fs
}

// createUncached returns a file of 4 MiB that is on the drive, and not in the cache.
func createUncached(t *testing.T, fs FS, name string) File {
	file, err := fs.Create(name)
	must(t, err)
	t.Cleanup(func() { file.Close() })
	must(t, file.WriteAt(make([]byte, 4<<20), 0))
	must(t, file.Sync())
	file.Uncache(0, 0)
	return file
}

func TestHangingDriveStopsOnlyItsWriters(t *testing.T) {
	t.Run("the device hangs", func(t *testing.T) { testStopsOnlyWriters(t, (*hangtest.Drive).WhileHanging) })
	t.Run("the file system is frozen", func(t *testing.T) { testStopsOnlyWriters(t, (*hangtest.Drive).WhileFrozen) })
}

func testStopsOnlyWriters(t *testing.T, during func(*hangtest.Drive, func())) {
	d, fs := mountDrive(t)
	createUncached(t, fs, "log")
	log, err := fs.OpenLog("log")
	must(t, err)
	defer log.Close()
	slots, parts := createUncached(t, fs, "slots"), createUncached(t, fs, "parts") // or one write would update the timestamp for both
	slots.PassCache()
	parts.PassCache()
	block := Buffer(chunk.BlockSize)
	writeLog := func() {
		err := log.Begin(0, block)
		if err == nil {
			_, err = log.Await()
		}
		if err != nil {
			t.Error(err)
		}
	}
	writeLog() // the drive has responded once
	var writers sync.WaitGroup
	during(d, func() {
		writers.Go(writeLog)
		writers.Go(func() {
			if left := WriteBatch(slots, []Write{{Buffers: [][]byte{block}}}, func() {}); len(left) > 0 {
				t.Error("the batch was not written")
			}
		})
		writers.Go(func() {
			if err := parts.WriteThrough(block, 0); err != nil {
				t.Error(err)
			}
		})
	})
	writers.Wait()
	if n := queueOf(slots).requests.Load(); n != 0 {
		t.Errorf("the queue still counts %d requests", n)
	}
}

// Three connections together start more reads than the drive's queue holds.
func TestHangingDriveStopsNoReader(t *testing.T) {
	d, fs := mountDrive(t)
	file := createUncached(t, fs, "slots")
	rings := []*Ring{openRing(t), openRing(t), openRing(t)}
	const each = ringReads + 10
	var filled, ended atomic.Int32
	d.WhileHanging(func() {
		for i := range each * len(rings) {
			// The gaps and the order keep the kernel from reading ahead, and from merging the reads.
			off := int64(each*len(rings)-i) * 2 * chunk.BlockSize
			rings[i%len(rings)].Start(file, make([]byte, chunk.BlockSize), off, func(ok bool) {
				if ok {
					filled.Add(1)
				}
				ended.Add(1)
			})
			turn.End()
		}
	})
	for _, r := range rings {
		r.Close()
	}
	if int(ended.Load()) != each*len(rings) || int(filled.Load()) != ringReads*len(rings) {
		t.Errorf("of %d reads %d have ended, and %d were filled", each*len(rings), ended.Load(), filled.Load())
	}
	if n := queueOf(file).requests.Load(); n != 0 {
		t.Errorf("the queue still counts %d requests", n)
	}
}

func TestQueueLength(t *testing.T) {
	mounted := hangtest.Mount(t).Dir()
	out, err := exec.Command("sh", "-c", `lsblk --noheadings --output RQ-SIZE "$(findmnt --noheadings --output SOURCE "$0")"`, mounted).Output()
	must(t, err)
	length, err := strconv.Atoi(strings.TrimSpace(string(out)))
	must(t, err)
	for dir, want := range map[string]int{mounted: length, "/proc": sataQueue} {
		handle, err := os.Open(dir)
		must(t, err)
		if got := queueLength(handle); got != want {
			t.Errorf("the queue of %s has the length %d, want %d", dir, got, want)
		}
		handle.Close()
	}
}

// A large read of scattered blocks fills the drive's queue with prefetches.
func TestHangingDriveStopsOnlyThePrefetch(t *testing.T) {
	d, fs := mountDrive(t)
	file := createUncached(t, fs, "slots")
	var reader sync.WaitGroup
	d.WhileHanging(func() {
		reader.Go(func() {
			var prefetch Prefetch
			defer prefetch.End()
			for block := int64(1000); block > 0; block -= 2 {
				if !file.ReadCached(make([]byte, chunk.BlockSize), block*chunk.BlockSize) {
					prefetch.Start(file, block*chunk.BlockSize, chunk.BlockSize)
				}
			}
		})
	})
	reader.Wait()
	if n := queueOf(file).requests.Load(); n != 0 {
		t.Errorf("the queue still counts %d requests", n)
	}
}
