package localdisk

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/overlay"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

var seeds = flag.Uint64("seeds", 3, "the number of histories in each model test")

// Jobs on two runners read, write, trim, grow and save one volume. Connections break, and local files are damaged.
// Each read and each saved image must equal the model. Only a job whose own writes were hit may fail.
func TestModel(t *testing.T) {
	runHistories(t, []string{t.TempDir(), t.TempDir()}, (*modelJob).damageWrites)
}

func TestModelOnAFullDrive(t *testing.T) {
	runHistories(t, []string{smallDrive(t)}, (*modelJob).fillDrive)
}

// smallDrive returns a directory on a file system that a test may fill.
func smallDrive(t *testing.T) string {
	testneed.Root(t)
	dir := t.TempDir()
	must(t, unix.Mount("tmpfs", dir, "tmpfs", 0, "size=48m"))
	t.Cleanup(func() { must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	return dir
}

// runHistories lets hit strike every third job. The runners keep their caches from one history to the next, where the
// same volume name has unrelated content.
func runHistories(t *testing.T, runners []string, hit func(*modelJob)) {
	buffer.Spoil(true)
	for seed := range testseed.Range(t, *seeds) {
		random := rand.New(rand.NewPCG(seed, 0))
		image := append(randomBytes(random, 2<<20), make([]byte, 1<<20)...)

		for number := range 9 {
			t.Run(fmt.Sprintf("seed %d job %d", seed, number), func(t *testing.T) {
				grown := slices.Concat(image, make([]byte, random.IntN(40)*overlay.BlockSize))
				j := &modelJob{t: t, random: random, dir: runners[random.IntN(len(runners))], model: grown}
				if number%3 == 2 {
					j.hit = hit
				}
				if j.run() {
					image = j.model
				}
			})
			if t.Failed() {
				t.Fatalf("seed %d: the history has failed", seed)
			}
		}
	}
}

func randomBytes(random *rand.Rand, n int) []byte {
	data := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{byte(random.Int()), byte(random.Int()), byte(random.Int())}).Read(data)
	return data
}

type modelJob struct {
	t      *testing.T
	random *rand.Rand
	dir    string
	model  []byte
	hit    func(*modelJob) // a fault that may fail the job, or nil

	cluster *fakeCluster
	disk    *Disk
	failed  atomic.Bool // a request has failed
}

// run reports whether the job has saved its model.
func (j *modelJob) run() (saved bool) {
	j.cluster = startCluster(j.t, j.model)
	var changes atomic.Int64
	cutAt := 1 + j.random.Int64N(20)
	j.cluster.beforeChange = func() error {
		if changes.Add(1) == cutAt {
			j.cluster.cut()
			return nbd.ErrShutdown
		}
		return nil
	}
	j.disk = j.cluster.openDisk(j.t, j.dir, time.Minute)

	const rounds = 5
	hitAfter := j.random.IntN(rounds)
	for round := range rounds {
		j.playRound()
		j.compare(0, len(j.model))
		if j.hit != nil && round == hitAfter {
			j.hit(j)
		}
	}
	if changes.Load() > 0 {
		j.t.Error("the cluster has got a change before the save")
	}
	return j.random.IntN(4) > 0 && j.save()
}

// playRound divides the disk among concurrent clients, and causes harmless faults meanwhile. Some clients get only a
// few bytes, so that several share a block.
func (j *modelJob) playRound() {
	bounds := []int{0, len(j.model)}
	for range 3 {
		at := j.random.IntN(len(j.model) - 300)
		bounds = append(bounds, at, at+100, at+200, at+300)
	}
	slices.Sort(bounds)
	bounds = slices.Compact(bounds)

	var clients sync.WaitGroup
	defer clients.Wait()
	for i := range bounds[1:] {
		random := rand.New(rand.NewPCG(j.random.Uint64(), 0))
		clients.Go(func() {
			for range 6 {
				j.request(random, bounds[i], bounds[i+1])
			}
		})
	}

	if j.random.IntN(3) == 0 {
		j.cluster.cut()
	}
	j.damageCache()
}

func (j *modelJob) request(random *rand.Rand, start, limit int) {
	off := start + random.IntN(limit-start)
	end := min(limit, off+1+random.IntN(1<<(8+random.IntN(13))))
	if aligned := off - off%overlay.BlockSize; aligned >= start && random.IntN(2) == 0 {
		off, end = aligned, max(aligned+1, end-end%overlay.BlockSize)
	}

	switch part := j.model[off:end]; random.IntN(5) {
	case 0, 1:
		copy(part, randomBytes(random, len(part)))
		j.succeeded(j.disk.WriteAt(part, int64(off)))
	case 2:
		clear(part)
		j.succeeded(j.disk.Zero(int64(off), int64(len(part))))
	default:
		j.compare(off, end)
	}
}

func (j *modelJob) compare(off, end int) {
	device := export{j.disk}
	got, err := device.Read(j.t.Context(), int64(off), int64(end-off))
	if j.succeeded(err) && !bytes.Equal(got, j.model[off:end]) {
		j.t.Errorf("the bytes from %d to %d differ from the model", off, end)
	}

	extents, err := device.Extents(j.t.Context(), int64(off), int64(end-off), nbd.MaxExtents)
	if !j.succeeded(err) {
		return
	}
	for _, e := range extents {
		if e.Zero && !isZero(j.model[off:][:e.Length]) {
			j.t.Errorf("the data at %d is reported as zeros", off)
		}
		off += int(e.Length)
	}
}

func (j *modelJob) succeeded(err error) bool {
	if err == nil {
		return true
	}

	j.failed.Store(true)
	if _, ofDrive := errors.AsType[*overlay.DriveError](err); j.hit == nil || !ofDrive {
		j.t.Errorf("a request has failed: %v", err)
	}
	return false
}

func (j *modelJob) save() bool {
	hasFailed := j.failed.Load()
	os.Remove(filepath.Join(j.dir, "filler")) // the disk must remember its failure without this
	var reading sync.WaitGroup
	reading.Go(func() { j.compare(0, len(j.model)) })
	err := j.disk.Upload(j.t.Context(), func(int64, int64) {})
	reading.Wait()
	if !j.succeeded(err) {
		return false
	}

	j.cluster.stop()
	if hasFailed || !bytes.Equal(j.cluster.content, j.model) {
		j.t.Errorf("the upload has succeeded, but the image differs, or a request had failed (%v)", hasFailed)
	}
	return true
}

// damageCache changes, truncates or deletes some files. It ignores errors, because the cache is in use.
func (j *modelJob) damageCache() {
	random := rand.New(rand.NewPCG(j.random.Uint64(), 0)) // the number of files must not affect the later history
	_ = filepath.WalkDir(j.dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || entry.Name() == "filler" {
			return nil
		}

		switch random.IntN(16) {
		case 0:
			os.Remove(path)
		case 1:
			_ = os.Truncate(path, random.Int64N(100_000))
		case 2:
			scribble(random, path, 1)
		}
		return nil
	})
}

// scribble overwrites random bytes of a file.
func scribble(random *rand.Rand, path string, count int) {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return
	}
	defer f.Close()

	size, _ := f.Seek(0, io.SeekEnd)
	for range count {
		_, _ = f.WriteAt([]byte{byte(random.Int())}, random.Int64N(size+1))
	}
}

// damageWrites scribbles in the files of the overlay, which only this process's descriptors name.
func (j *modelJob) damageWrites() {
	random := rand.New(rand.NewPCG(j.random.Uint64(), 0))
	descriptors, _ := filepath.Glob("/proc/self/fd/*")
	for _, descriptor := range descriptors {
		handle, err := os.OpenFile(descriptor, unix.O_PATH, 0) // the number could be reused meanwhile
		if err != nil {
			continue
		}

		path := fmt.Sprint("/proc/self/fd/", handle.Fd())
		if target, _ := os.Readlink(path); strings.HasPrefix(target, j.dir) && strings.HasSuffix(target, "(deleted)") {
			scribble(random, path, 20)
		}
		handle.Close()
	}
}

// fillDrive takes all free space. Half of the time, it first takes away the cache that the disk could evict.
func (j *modelJob) fillDrive() {
	if j.random.IntN(2) == 0 {
		deleteCache(j.dir)
	}
	fill(j.t, j.dir)
}

func deleteCache(dir string) {
	files, _ := filepath.Glob(dir + "/*/*/*")
	for _, file := range files {
		os.Remove(file)
	}
}

func fill(t *testing.T, dir string) {
	filler := filepath.Join(dir, "filler")
	t.Cleanup(func() { os.Remove(filler) })
	if err := os.WriteFile(filler, make([]byte, 64<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("the drive is not full: %v", err)
	}
}
