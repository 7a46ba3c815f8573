package store

import (
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// discarding is a disk that takes long to free the file of a layer. As Linux does, it frees one when
// that has neither a name nor is open.
type discarding struct {
	*vfstest.Disk
	free func()

	mu    sync.Mutex
	named map[string]*discarded
}

// discarded is a file of a layer.
type discarded struct {
	users int // its name, and who has it open
}

type discardedFile struct {
	vfs.File
	leave func()
}

func (d *discarding) Open(name string) (vfs.File, error) { return d.opened(name, d.Disk.Open) }

func (d *discarding) Create(name string) (vfs.File, error) { return d.opened(name, d.Disk.Create) }

func (d *discarding) opened(name string, open func(string) (vfs.File, error)) (vfs.File, error) {
	file, err := open(name)
	if err != nil || !strings.HasPrefix(name, files.Dir+"/") {
		return file, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.named[name] == nil {
		d.named[name] = &discarded{users: 1}
	}
	node := d.named[name]
	node.users++
	return discardedFile{file, func() { d.leave(node) }}, nil
}

func (f discardedFile) Close() error {
	f.leave()
	return f.File.Close()
}

func (d *discarding) Remove(name string) error {
	d.mu.Lock()
	node := d.named[name]
	delete(d.named, name)
	d.mu.Unlock()
	if node != nil {
		d.leave(node)
	}
	return d.Disk.Remove(name)
}

func (d *discarding) leave(node *discarded) {
	d.mu.Lock()
	node.users--
	last := node.users == 0
	d.mu.Unlock()
	if last {
		d.free()
	}
}

// purgedOn opens a store on a discarding disk, in which the files of n chunks have yet to be freed.
func purgedOn(t *testing.T, checkpointBytes int64, n uint32, free func()) (*client, *discarding) {
	d := &discarding{Disk: vfstest.NewDisk(), free: free, named: make(map[string]*discarded)}
	opts := small
	opts.FS, opts.CheckpointBytes, opts.OpenFiles = d, checkpointBytes, 4*int(n)
	c := &client{Store: mustOpen(t, "", opts)}
	for _, op := range []func(chunk.Ref) chunk.Op{
		func(ref chunk.Ref) chunk.Op { return writeOp(ref, 1, 0, filled(1, 1)) },
		func(ref chunk.Ref) chunk.Op { return chunk.Op{Kind: chunk.OpPurge, Ref: ref, UpTo: chunk.MaxSeq} },
	} {
		must(t, c.Checkpoint(t.Context()))
		for index := range n {
			c.must(t, op(chunk.Ref{Volume: 2, Index: index}))
		}
	}
	return c, d
}

// Reads and writes continue while a file is being freed, even on chunks that share its lock.
func TestFreeingHoldsNoLock(t *testing.T) {
	t.Parallel()
	frees, goOn := make(chan struct{}), make(chan struct{})
	c, _ := purgedOn(t, -1, 1, func() {
		close(frees)
		<-goOn
	})
	var running sync.WaitGroup
	defer running.Wait()
	defer close(goOn)
	running.Go(func() { c.Checkpoint(t.Context()) })
	<-frees
	written := make(chan error, 1)
	running.Go(func() { written <- c.do(writeOp(ref10, 1, 0, filled(1, 7))) })
	select {
	case err := <-written:
		must(t, err)
		c.mustRead(t, head(1), 0, 0, 1)
	case <-time.After(20 * time.Second):
		t.Error("a write waits for the file")
	}
}

// Checkpoints continue during a long free, and the free still completes.
func TestFreeingGivesWayToCheckpoints(t *testing.T) { // not parallel: the bubble would end the turns of other tests
	synctest.Test(t, func(t *testing.T) {
		const layers, each = 40, time.Second
		c, d := purgedOn(t, 1<<20, layers, func() { time.Sleep(each) })
		defer c.Close()
		var longest time.Duration
		for began := time.Now(); time.Since(began) < 2*layers*each; time.Sleep(each / 10) {
			asked := time.Now()
			c.must(t, writeOp(ref10, 1, 0, filled(8, 7)))
			c.Committed(0, c.lsn)
			longest = max(longest, time.Since(asked))
		}
		if left := d.Names(files.Dir); longest > each || len(left) != 1 {
			t.Errorf("a write took %v, and volumes %v have files", longest, left)
		}
	})
}
