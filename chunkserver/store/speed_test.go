package store

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// These tests show that a store supplies its meter with measurements. They rely on these values of package speed.
const (
	probeReads      = 8
	probePause      = 100 * time.Millisecond
	minProbeBlocks  = 16 * mib
	stepRequests    = 128
	confirmations   = 3
	diskAccess      = 5 * time.Millisecond
	syncProbeFile   = "probe"
	syncProbePeriod = time.Second
)

// seekingFS delays each read of the data file.
type seekingFS struct {
	vfs.FS
	seek time.Duration
}

type seekingFile struct {
	vfs.File
	seek time.Duration
}

func (fs seekingFS) Open(name string) (vfs.File, error) {
	file, err := fs.FS.Open(name)
	if err == nil && name == files.SlotFile {
		file = seekingFile{file, fs.seek}
	}
	return file, err
}

func (f seekingFile) ReadAt(p []byte, off int64) error {
	time.Sleep(f.seek)
	return f.File.ReadAt(p, off)
}

// newProbedRig returns a store whose data file is long enough for a probe.
func newProbedRig(t *testing.T, flush, seek time.Duration) *rig {
	r := newRig(t, func(o *Options) { o.Medium, o.latency, o.FS = "", fixedLatency(flush), seekingFS{o.FS, seek} })
	data := filled(mib, 1)
	for i := range minProbeBlocks/mib + 1 {
		r.apply(writeOp(chunk.Ref{Volume: 1, Index: uint32(i)}, 1, 0, data))
	}
	r.save()
	r.reads.Store(0)
	return r
}

// trickle writes a block ten times per second of virtual time.
func (r *rig) trickle(d time.Duration) {
	for range d / probePause {
		time.Sleep(probePause)
		synctest.Wait()
		r.apply(writeOp(chunk.Ref{Volume: 2}, 1, 0, filled(1, 1)))
	}
}

// The steps of a write-back reveal a hard disk whose reads all hit a cache.
func TestWriteBackRevealsSeeks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(turn.Isolate())
		r := newProbedRig(t, hardDisk, 0)
		r.trickle(time.Second)
		if r.speed.Drive().Seeks() {
			t.Fatal("the drive seeks before any scattered write")
		}
		r.disk.Interrupt(func(op, name string) {
			if op == "sync" && name == files.SlotFile {
				time.Sleep(stepRequests * diskAccess)
			}
		})
		for i := range 4 * confirmations * stepRequests { // the first and the last step of a batch may be too short
			const perChunk = mib / 2
			r.apply(writeOp(chunk.Ref{Volume: 1, Index: uint32(i / perChunk)}, 1, i%perChunk*2, filled(1, 2)))
		}
		r.save()
		if !r.speed.Drive().Seeks() {
			t.Errorf("after slow scattered writes, the drive is %+v", r.speed.Drive())
		}
	})
}

func TestPowerLossDuringProbe(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(turn.Isolate())
		r := newProbedRig(t, fastSSD, hardDisk)
		r.trickle(probePause)
		time.Sleep(probeReads / 2 * hardDisk)
		if n := r.reads.Load(); n == 0 || n >= probeReads {
			t.Fatalf("the probe has made %d reads", n)
		}
		r.losePower(1)
		r.trickle(time.Second)
		if !r.speed.Drive().Seeks() {
			t.Error("the store has not measured its drive again")
		}
		r.expect(head(2), 0, 0, filled(1, 1))
	})
}

// With a journal device, the store measures its drive separately, but only while clients write.
func TestDriveIsMeasuredBehindDevice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newDeviceRig(t, ssd, func(o *Options) { o.Medium, o.latency, o.driveLatency = "", nil, 0 })
		drive := r.disks[""]
		drive.Interrupt(func(string, string) { time.Sleep(hardDisk) })
		r.disks[ssd].Interrupt(func(string, string) { time.Sleep(fastSSD) })
		for range 50 {
			r.write(1)
			time.Sleep(50 * time.Millisecond)
		}
		status, d := r.JournalStatus(), r.speed.Drive()
		if status.JournalSync > fastSSD || status.JournalSync == 0 || d.Latency() != hardDisk {
			t.Errorf("status %+v, drive %+v", status, d)
		}
		if !d.Slow() || !d.Seeks() || !d.PrefersJournal(chunk.MaxOp) || d.WriteBackPace().Requests == 0 {
			t.Errorf("%+v does not count as a hard disk", d)
		}
		if d.AwaitsRecords() || (journalDrive{r.Store}).Seeks() {
			t.Error("the journal counts as being on the hard disk")
		}

		time.Sleep(2 * syncProbePeriod)
		before := drive.Count("sync " + syncProbeFile)
		time.Sleep(time.Minute)
		if n := drive.Count("sync "+syncProbeFile) - before; n > 0 {
			t.Errorf("an idle store has probed %d times", n)
		}

		drive.Interrupt(func(string, string) { time.Sleep(time.Minute) })
		r.write(1)
		time.Sleep(10 * time.Second)
		if waiting := r.JournalStatus().DriveWaiting; waiting < 10*time.Second {
			t.Errorf("the probe of a hanging drive has waited for %v", waiting)
		}
		drive.Interrupt(nil)
	})
}

// A journal device is of no use if each small write still causes a write to the drive.
func TestWritesAreBatchedBehindDevice(t *testing.T) {
	r := newDeviceRig(t, ssd)
	r.write(10)
	if n := r.buffer.Len(); n != 10 {
		t.Errorf("the open batch has %d of 10 blocks", n)
	}
}
