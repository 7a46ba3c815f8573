package localdir

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestEvictsLeastRecentlyUsed(t *testing.T) {
	const count, hot = 2 * sampleSize, 100
	path := t.TempDir()
	d := open(t, path, count*fileSize)
	fill(t, d, 0, count)
	for i := range count {
		check(t, os.Chtimes(pathOf(d, nameOf(i)), time.Time{}, time.Unix(int64(1+i), 0)))
	}
	for i := range hot {
		d.Touch(nameOf(i))
	}

	fill(t, d, count, count*3/2)
	for i := range hot {
		if d.Touch(nameOf(i)) == 0 || d.Touch(nameOf(hot+i)) != 0 {
			t.Fatalf("file %d is gone, or the older file %d is not", i, hot+i)
		}
	}
	if size := stored(t, path); size > d.limit || size < d.limit*3/4 {
		t.Errorf("size %d with limit %d", size, d.limit)
	}
}

func TestLimitAfterChanges(t *testing.T) {
	tier.Full(t)
	for name, change := range map[string]func(d *Dir) error{
		"lower limit":    func(d *Dir) error { d.limit /= 4; return nil },
		"deleted ledger": func(d *Dir) error { return removeAt(d.own, ledgerName) },
		"corrupt ledger": func(d *Dir) error { return os.WriteFile(d.own.Name()+"/"+ledgerName, make([]byte, 500), 0) },
		"deleted shards": func(d *Dir) error { return exec.Command("sh", "-c", `rm -r "$0"/cache-??`, d.own.Name()).Run() },
	} {
		t.Run(name, func(t *testing.T) {
			path := t.TempDir()
			d := open(t, path, 64*fileSize)
			fill(t, d, 0, 64)
			check(t, change(d))

			fill(t, d, 100, 160)
			if size := stored(t, path); size > d.limit || size < d.limit*3/4 {
				t.Errorf("size %d with limit %d", size, d.limit)
			}
		})
	}
}

func TestLastSpaceGoesToOneWriter(t *testing.T) {
	d := open(t, t.TempDir(), 2*fileSize)
	ledger, err := d.openLedger()
	check(t, err)
	defer ledger.close()

	check(t, d.makeCapacity(ledger, fileSize, time.Now().Add(time.Hour)))
	fill(t, d, 0, 2)
	if err := d.putIfFits(ledger, nameOf(2), make([]byte, fileSize)); err != errOverCapacity {
		t.Fatalf("the slower writer gets %v", err)
	}
}

func TestHeldLocksBlockNoEviction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := t.TempDir()
		d := open(t, path, 1<<20)
		fill(t, d, 0, 10)
		shard, err := d.lockShard(nameOf(0).shard())
		check(t, err)
		defer shard.Close()

		if put(d, 0) == nil {
			t.Error("Put has ignored the lock")
		}
		check(t, put(d, 1))
		if !d.Evict(1<<30) || stored(t, path) != 0 {
			t.Error("files remain")
		}
	})
}

func TestDefaultLimitAndReserve(t *testing.T) {
	path := mountTmpfs(t, t.TempDir(), "size=10m")
	fill(t, open(t, path, 0), 0, 300)
	if size := stored(t, path); size > 2560<<10 || size < 2<<20 {
		t.Errorf("the default allows %d", size)
	}

	d := open(t, path, 1<<40)
	if d.MakeRoom(0) {
		t.Error("MakeRoom has evicted from a drive with space")
	}
	fill(t, d, 0, 700)
	if size := stored(t, path); size > 9<<20 || size < 7<<20 {
		t.Errorf("the reserve allows %d", size)
	}

	if !d.MakeRoom(4<<20) || stored(t, path) > 5<<20 {
		t.Error("MakeRoom has freed too little")
	}
	fill(t, d, 1000, 1200)
	if stored(t, path) > 5<<20 {
		t.Error("the cache has refilled the space")
	}
}

func TestTempGetsAllSpace(t *testing.T) {
	path := mountTmpfs(t, t.TempDir(), "size=4m")
	d := open(t, path, 1<<40)
	fill(t, d, 0, 200)
	file, err := d.CreateTemp()
	check(t, err)
	defer file.Close()
	exhaust := func() {
		if _, err := file.Write(make([]byte, 4<<20)); !isFull(err) {
			t.Fatal(err)
		}
	}

	exhaust()
	open(t, path, 0)
	for d.Evict(fileSize) {
		exhaust()
	}
	if size, _ := file.Seek(0, io.SeekEnd); size < 4<<20-64<<10 {
		t.Errorf("the file has size %d", size)
	}
	if _, err := Open(path, 0, nil); !isFull(err) {
		t.Errorf("Open on a full drive: %v", err)
	}
}

func TestExhaustedInodes(t *testing.T) {
	d := open(t, mountTmpfs(t, t.TempDir(), "size=100m,nr_inodes=100"), 0)
	fill(t, d, 0, 200)
	for range 20 {
		file, err := d.CreateTemp()
		check(t, err)
		defer file.Close()
	}
}

func TestNoProcessRefillsAfterEvict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := t.TempDir()
		d, other := open(t, path, 1<<20), open(t, path, 1<<20)
		d.Evict(1)
		if put(d, 0) == nil || put(other, 0) == nil {
			t.Error("Put has succeeded")
		}

		time.Sleep(refillDelay)
		check(t, put(d, 0))
	})
}

const (
	writerVariable = "LOCALDIR_TEST_WRITER"
	writersLimit   = 100 * fileSize
)

func TestMain(m *testing.M) {
	if path := os.Getenv(writerVariable); path != "" {
		runWriter(path)
		return
	}
	m.Run()
}

// runWriter stores files, and prints a byte for each. It ends with the reader of its output.
func runWriter(path string) {
	d, err := Open(path, writersLimit, nil)
	if err != nil {
		panic(err)
	}

	var writers sync.WaitGroup
	for writer := range 2 {
		writers.Go(func() {
			for i := range 100_000 {
				if put(d, (2*i+writer)%500) == nil {
					os.Stdout.WriteString(".")
				}
			}
		})
	}
	writers.Wait()
}

func TestLimitWithKilledProcesses(t *testing.T) {
	tier.Full(t)
	path, random := t.TempDir(), testseed.Rand(t, 0)
	d := open(t, path, writersLimit)
	ledger, err := d.openLedger()
	check(t, err)
	defer ledger.close()

	for range 20 {
		progress, output, err := os.Pipe()
		check(t, err)
		var writers []*exec.Cmd
		for range 4 {
			writer := exec.CommandContext(t.Context(), os.Args[0])
			writer.Env = append(os.Environ(), writerVariable+"="+path)
			writer.Stdout, writer.Stderr = output, os.Stderr
			check(t, writer.Start())
			writers = append(writers, writer)
		}
		output.Close()

		for _, writer := range writers {
			_, err = io.CopyN(io.Discard, progress, 1+random.Int64N(100))
			check(t, err)
			check(t, writer.Process.Signal(unix.SIGKILL))
			_ = writer.Wait()
		}
		progress.Close()

		if size, recorded := stored(t, path), ledger.read().total(); size > min(writersLimit, recorded) {
			t.Fatalf("size %d, recorded %d, limit %d", size, recorded, writersLimit)
		}
	}

	d.Evict(1 << 30)
	if files, _ := filepath.Glob(ownPath(path) + "/*/*"); len(files) > 0 || ledger.read().total() > 0 {
		t.Errorf("%v remain, and the ledger records %d", files, ledger.read().total())
	}
}
