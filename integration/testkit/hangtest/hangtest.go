// Package hangtest gives tests a drive that can hang. It needs root and loop devices.
package hangtest

import (
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// A Drive is a loop device with ext4. Its file is on an outer file system, which can be frozen.
type Drive struct {
	t    *testing.T
	work string // holds the outer image, and both mount points
}

// Mount returns a Drive of 64 MiB that exists until the test ends.
func Mount(t *testing.T) *Drive {
	testneed.Devices(t, "/dev/loop-control")
	testneed.Programs(t, "mkfs.ext4")
	d := &Drive{t: t, work: t.TempDir()}
	d.run(`truncate -s 128M outer.image; mkfs.ext4 -q outer.image; mkdir outer; mount -o loop outer.image outer`)
	t.Cleanup(func() { d.run(`umount --lazy outer`) })
	d.run(`truncate -s 64M outer/image; mkfs.ext4 -q -b 4096 outer/image; mkdir inner; mount -o loop outer/image inner`)
	t.Cleanup(func() { d.run(`umount inner`) })
	return d
}

// Dir returns the mount point.
func (d *Drive) Dir() string { return filepath.Join(d.work, "inner") }

func (d *Drive) command(script string) *exec.Cmd {
	cmd := exec.Command("sh", "-ec", "PATH=$PATH:/usr/sbin:/sbin; "+script)
	cmd.Dir = d.work
	return cmd
}

func (d *Drive) run(script string) {
	d.t.Helper()
	if out, err := d.command(script).CombinedOutput(); err != nil {
		d.t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

func (d *Drive) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

// settleTime is enough for a command or a goroutine to reach the drive. If it is not, a test passes without proof.
const settleTime = 200 * time.Millisecond

// WhileHanging makes the drive hang while ext4 commits the inodes of all files in Dir. It then calls start, and
// runs the garbage collector. The test fails if either waits for the drive. The drive works again afterward.
func (d *Drive) WhileHanging(start func()) {
	d.run(`touch inner/*`)
	commit := d.command(`sync inner/*`)
	d.whileFrozen("outer", func() {
		d.must(commit.Start())
		time.Sleep(settleTime)
		start()
	})
	d.must(commit.Wait())
}

// WhileFrozen is like WhileHanging, but freezes the drive's file system, as backup software does.
func (d *Drive) WhileFrozen(start func()) { d.whileFrozen("inner", start) }

func (d *Drive) whileFrozen(mountPoint string, start func()) {
	// A process that is stuck cannot thaw the drive. So another one does that when its input ends, or after 20 s.
	thaw := d.command(`timeout 20 cat || stuck=yes; fsfreeze --unfreeze ` + mountPoint + `; test -z "$stuck"`)
	input, err := thaw.StdinPipe()
	d.must(err)
	d.must(thaw.Start())
	d.run(`fsfreeze --freeze ` + mountPoint)

	start()
	time.Sleep(settleTime)
	runtime.GC()

	input.Close()
	if err := thaw.Wait(); err != nil {
		d.t.Errorf("the process was stuck until the drive returned: %v", err)
	}
}
