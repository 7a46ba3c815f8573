package unitcache

import (
	"context"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

const modelUnits = 16

func TestModel(t *testing.T) {
	tier.Full(t)
	playModel(t, newRunner(t, 0), func(*rand.Rand) {})
}

func TestModelOnFullDrive(t *testing.T) {
	tier.Full(t)
	r := newRunner(t, 0)
	if err := unix.Mount("tmpfs", r.path, "tmpfs", 0, "size=6m"); err != nil {
		testneed.Missing(t, "the right to mount a tmpfs")
	}
	t.Cleanup(func() { check(t, unix.Unmount(r.path, unix.MNT_DETACH)) })
	r.openDir(0)
	ballast, err := r.dir.CreateTemp()
	check(t, err)
	defer ballast.Close()

	playModel(t, r, func(random *rand.Rand) {
		_ = ballast.Truncate(0)
		if random != nil {
			_, _ = ballast.WriteAt(make([]byte, random.IntN(6<<20)), 0)
		}
	})
}

// playModel runs pairs of concurrent jobs on a changing volume, with faults, and compares each byte that they read.
// It calls fillDrive at random during the jobs, and with nil before each pair.
func playModel(t *testing.T, r *runner, fillDrive func(*rand.Rand)) {
	random := testseed.Rand(t, 0)
	for generation := range 60 {
		fillDrive(nil)
		r.openDir((1 + random.Int64N(8*modelUnits)) * unitSize)
		r.options.Size = modelUnits*unitSize - random.Int64N(2)*random.Int64N(3*unitSize)
		r.options.Striped = random.IntN(5) == 0
		r.isOld = random.IntN(5) == 0
		r.fault = failEach(2 + random.Int64N(20))

		caches := []*Cache{r.open(), r.open()}
		var readers sync.WaitGroup
		for i := range 4 {
			random := rand.New(rand.NewPCG(random.Uint64(), 0))
			readers.Go(func() { r.playReader(caches[i%2], random, fillDrive) })
		}
		readers.Wait()
		caches[0].Close()
		caches[1].Close()

		// A save changes the volume.
		for range 3 {
			r.versions[random.Int64N(modelUnits)] = random.IntN(5) - 1
		}
		r.read(caches[0], 0, r.options.Size)
		r.corrupt(random)
		if t.Failed() {
			t.Fatalf("seed %d: wrong read in generation %d", testseed.Seed(), generation)
		}
	}
}

func failEach(period int64) func(context.Context, int64) error {
	var count atomic.Int64
	return func(context.Context, int64) error {
		if count.Add(1)%period == 0 {
			return io.ErrUnexpectedEOF
		}
		return nil
	}
}

func (r *runner) playReader(c *Cache, random *rand.Rand, fillDrive func(*rand.Rand)) {
	for range 40 {
		alignment := []int64{1, 4096, blockSize}[random.IntN(3)]
		off := random.Int64N(r.options.Size) / alignment * alignment
		n := random.Int64N(4096<<random.IntN(10)) / alignment * alignment
		r.read(c, off, min(n, r.options.Size-off))

		switch event := random.IntN(2000); {
		case event < 1:
			dirs, _ := filepath.Glob(r.path + "/*")
			for _, dir := range dirs {
				_ = os.RemoveAll(dir)
			}
		case event < 4:
			c.Close()
		case event < 20:
			fillDrive(random)
		case event < 100:
			r.corrupt(random)
		}
	}
}

// corrupt changes a random file. It ignores errors, because the jobs change the files too.
func (r *runner) corrupt(random *rand.Rand) {
	files := r.files()
	if len(files) == 0 {
		return
	}
	path, other := files[random.IntN(len(files))], files[random.IntN(len(files))]

	replacements := []func() error{
		func() error { return nil },
		func() error { return unix.Mkfifo(path, 0o600) },
		func() error { return os.Mkdir(path, 0o700) },
		func() error { return os.Symlink(other, path) },
		func() error { return os.Link(other, path) },
		func() error { return os.Rename(other, path) },
	}
	switch choice := random.IntN(16); {
	case choice < len(replacements):
		_ = os.Remove(path)
		_ = replacements[choice]()
	case choice < 8:
		_ = os.Truncate(path, random.Int64N(1<<random.IntN(40)))
	default:
		if file, err := os.OpenFile(path, os.O_RDWR, 0); err == nil {
			size, _ := file.Seek(0, io.SeekEnd)
			_, _ = file.WriteAt([]byte{byte(random.Uint32())}, random.Int64N(max(size, 1)))
			file.Close()
		}
	}
}
