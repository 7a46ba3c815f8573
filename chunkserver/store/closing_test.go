package store

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// closings is a disk that counts how often each log is closed, which fails when it is broken.
type closings struct {
	*vfstest.Disk
	broken bool
	closed map[*closingLog]int
}

type closingLog struct {
	vfs.Log
	disk *closings
}

func (c *closings) OpenLog(name string) (vfs.Log, error) {
	log, err := c.Disk.OpenLog(name)
	return &closingLog{log, c}, err
}

func (l *closingLog) Close() error {
	l.disk.closed[l]++
	if l.disk.broken {
		return vfstest.ErrFault
	}
	return l.Log.Close()
}

// A log is closed only once, even if Close fails. Closing returns its AIO context to a pool, and
// two logs with the same context would receive each other's completions.
func TestLogsAreClosedOnce(t *testing.T) {
	d := &closings{vfstest.NewDisk(), false, make(map[*closingLog]int)}
	opts := small
	opts.FS = d
	c := &client{Store: mustOpen(t, "", opts)}
	d.broken = true
	for c.do(writeOp(ref10, 1, 0, filled(1, 1))) == nil { // until the next segment
	}
	c.Close()
	if len(d.closed) == 0 {
		t.Error("no log was closed")
	}
	for _, n := range d.closed {
		if n > 1 {
			t.Errorf("a log was closed %d times", n)
		}
	}
}

func TestCloseReportsFailedCheckpoint(t *testing.T) {
	for _, dir := range []string{"", ssd} {
		r := newDeviceRig(t, dir)
		r.write(5)
		r.disks[""].Fail("sync slots")
		if err := r.Close(); !errors.Is(err, vfstest.ErrFault) || r.saved().OnDevice() != (dir != "") {
			t.Errorf("with the journal in %q, Close returns %v and saves %+v", dir, err, r.saved())
		}
	}
}

// An open file would keep the drive from being unmounted.
func TestCloseLeavesNoFileOpen(t *testing.T) {
	dir := quickDir(t)
	openFiles := func() (names []string) {
		descriptors, _ := filepath.Glob("/proc/self/fd/*") // the pattern is valid
		for _, fd := range descriptors {
			if name, _ := os.Readlink(fd); strings.HasPrefix(name, dir+"/") {
				names = append(names, name)
			}
		}
		return names
	}
	s := mustOpen(t, dir, small)
	next := filepath.Join(dir, journal.SegmentName(2))
	polltest.Await(t, "the journal to open its next segment", func() bool { return slices.Contains(openFiles(), next) })

	must(t, s.Close())
	if names := openFiles(); len(names) > 0 {
		t.Errorf("%q are still open", names)
	}
}
