package store

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// A deviceRig is a store on a machine. Entry n writes stamp n to block n%deviceBlocks of chunk ref10.
type deviceRig struct {
	client
	*machine
	t      *testing.T
	opts   Options
	commit chunk.LSN
	struck bool // a planned fault has struck before a crash
}

const deviceBlocks = 16

// newDeviceRig returns a store whose journal is in dir.
func newDeviceRig(t *testing.T, dir string, tune ...func(*Options)) *deviceRig {
	t.Helper()
	r := &deviceRig{t: t, machine: newMachine(vfstest.NewDisk())}
	r.opts = onDisk(r.disks[""])
	r.opts.SegmentBytes, r.opts.PinJournal, r.opts.ReserveBytes = 32<<10, r.pin, 16<<20
	for _, change := range tune {
		change(&r.opts)
	}
	r.Store = mustOpen(t, "", r.opts)
	r.move(dir)
	return r
}

func (r *deviceRig) move(dir string) {
	r.t.Helper()
	must(r.t, r.MoveJournal(r.t.Context(), dir, 0))
}

func (r *deviceRig) writeNext() error {
	next := r.lsn + 1
	return r.do(writeOp(ref10, 1, int(next%deviceBlocks), stamped(uint64(next), 1)))
}

// write appends n entries, and commits all but the last three.
func (r *deviceRig) write(n int) {
	r.t.Helper()
	for range n {
		must(r.t, r.writeNext())
		r.commit = r.lsn - min(r.lsn, 3)
		r.Committed(0, r.commit)
	}
}

// crash ends the process, and lets each disk lose its unsynced data.
func (r *deviceRig) crash(rng *rand.Rand) {
	for _, d := range r.disks {
		r.struck = r.struck || d.Struck() != ""
	}
	r.disks[""].CutAfter(1)
	_ = r.disks[""].SyncDir(".") // meets the power failure
	r.Close()
	r.disks[""].Crash(rng)
	r.crashDevices(rng)
}

// open opens the store, and checks that it has all entries, and can resend the uncommitted ones.
func (r *deviceRig) open() {
	r.t.Helper()
	r.Store = mustOpen(r.t, "", r.opts)
	state := lastOf(r.Store, 0)
	if state.Last != r.lsn || state.Commit > r.commit || state.Corrupt != 0 || chunk.HasGap(state.Tokens) {
		r.t.Fatalf("the history ends at %d, is committed to %d and corrupt to %d, with tokens %v; want %d and %d",
			state.Last, state.Commit, state.Corrupt, state.Tokens, r.lsn, r.commit)
	}
	for i, e := range state.Tail {
		if lsn := state.Commit + 1 + chunk.LSN(i); e.LSN != lsn || stampOf(e.Op.Data) != uint64(lsn) {
			r.t.Fatalf("the tail lacks entry %d", lsn)
		}
	}
	r.expectData()
}

func (r *deviceRig) expectData() {
	r.t.Helper()
	must(r.t, r.checkData())
}

// checkData returns an error unless each block has the stamp of its last entry.
func (r *deviceRig) checkData() error {
	block := make([]byte, chunk.BlockSize)
	for lsn := r.lsn; lsn > r.lsn-min(r.lsn, deviceBlocks); lsn-- {
		if err := r.ReadAt(head(1), ref10, block, uint32(lsn%deviceBlocks)*chunk.BlockSize); err != nil {
			return fmt.Errorf("read the block of entry %d: %w", lsn, err)
		}
		if got := stampOf(block); got != uint64(lsn) {
			return fmt.Errorf("the block of entry %d has stamp %d", lsn, got)
		}
	}
	return nil
}

// expectAt checks that the journal is in dir and nowhere else, with all its files.
func (r *deviceRig) expectAt(dir string) {
	r.t.Helper()
	status := r.JournalStatus()
	if status.Dir != dir || strings.Join(status.Needs, ",") != dir || status.Fault != nil || status.Moving {
		r.t.Fatalf("status %+v, want the journal in %q", status, dir)
	}
	for _, other := range deviceDirs {
		// A crash can leave the temporary owner file of a move that has not begun.
		if names := slices.DeleteFunc(r.disks[other].Names("."), func(name string) bool { return name == ownerFile+".tmp" }); other != dir && len(names) > 0 {
			r.t.Fatalf("%s still has %q", other, names)
		}
	}
	f, err := layout.ParseFormat(r.disks[""])
	must(r.t, err)
	if (f.FileVersion() == deviceFormat) != (dir != "") {
		r.t.Fatalf("format %d with the journal in %q", f.FileVersion(), dir)
	}
	if dir == "" {
		return
	}
	if n := len(r.disks[dir].Names(journal.Dir)); n < journal.DeviceSegments {
		r.t.Fatalf("%s has %d files", dir, n)
	}
	if names := r.disks[""].Names(journal.Dir); len(names) < journal.ReservedSegments {
		r.t.Fatalf("the drive has reserved only %q", names)
	}
}

func (r *deviceRig) saved() JournalStatus {
	r.t.Helper()
	status, err := ReadJournalStatus(r.disks[""])
	must(r.t, err)
	return status
}

// contentOf returns the files of a disk, without its database.
func contentOf(d *vfstest.Disk) map[string]string {
	files := make(map[string]string)
	for name, pages := range d.Unshared() {
		files[name] = string(d.Peek(name, 0, int(slices.Max(append(pages, 0))+1)*chunk.BlockSize))
	}
	return files
}

// image returns a copy of a device. It must run in virtual time.
func (r *deviceRig) image(dir string) *vfstest.Disk {
	r.t.Helper()
	synctest.Wait() // for the preparation of the next segment
	copied := vfstest.NewDisk()
	must(r.t, copied.Mkdir(journal.Dir))
	for name, content := range contentOf(r.disks[dir]) {
		if name == ownerFile {
			content = content[:ownerLen]
		}
		file, err := copied.Create(name)
		must(r.t, err)
		must(r.t, errors.Join(file.WriteAt([]byte(content), 0), file.Sync()))
	}
	must(r.t, errors.Join(copied.SyncDir("."), copied.SyncDir(journal.Dir)))
	return copied
}

func expectFault(t *testing.T, err error, dir string, kind JournalFault) {
	t.Helper()
	if fault, ok := errors.AsType[*JournalError](err); !ok || fault.Dir != dir || fault.Kind != kind {
		t.Fatalf("error %v, want a fault of kind %d in %s", err, kind, dir)
	}
}
