package drivesetup

import (
	"crypto/sha256"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/cmd/internal/node/blockdev"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// TestMain runs the tests in a mount namespace of their own. The namespaces that other programs create
// would otherwise inherit the mounts, and keep the devices busy.
func TestMain(m *testing.M) {
	const isolated = "LOCALSNAP_TEST_ISOLATED"
	if os.Getenv(isolated) == "" && os.Geteuid() == 0 {
		if unshare, err := exec.LookPath("unshare"); err == nil && exec.Command(unshare, "--mount", "true").Run() == nil {
			log.Fatal(unix.Exec(unshare, append([]string{unshare, "--mount"}, os.Args...), append(os.Environ(), isolated+"=1")))
		}
	}
	os.Exit(m.Run())
}

// A rig is a machine in a temporary directory, with loop devices of its own.
type rig struct {
	Machine
	t     *testing.T
	dir   string
	table drives.Table
}

func newRig(t *testing.T) *rig {
	t.Helper()
	testneed.Devices(t, "/dev/loop-control")
	dir := t.TempDir()
	r := &rig{Machine: Machine{ConfigDir: filepath.Join(dir, "etc/localsnap"), DataDir: filepath.Join(dir, "data")}, t: t, dir: dir}
	r.sh("mkdir -p etc/localsnap data/node mnt")
	t.Cleanup(r.unmountAll)
	return r
}

// unmountAll returns once the file systems have shut down, and write nothing more. A child that another
// test has forked keeps this process's files open until it executes its program.
func (r *rig) unmountAll() {
	mounts, _ := mountinfo.GetMounts(mountinfo.PrefixFilter(r.dir))
	for _, m := range slices.Backward(mounts) {
		polltest.Await(r.t, m.Mountpoint+" to be unused", func() bool { return unix.Unmount(m.Mountpoint, 0) != unix.EBUSY })
	}
}

// sh runs a script in the rig's directory, with its arguments as $1 and so on.
func (r *rig) sh(script string, args ...string) string {
	r.t.Helper()
	cmd := exec.Command("sh", append([]string{"-ec", "PATH=$PATH:/usr/sbin:/sbin\n" + script, "sh"}, args...)...)
	cmd.Dir = r.dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		r.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return strings.TrimSpace(string(out))
}

// image creates a sparse file that is large enough for a drive.
func (r *rig) image(name string) string {
	r.sh(`mkdir -p "$(dirname "$1")"; truncate -s 1300M "$1"`, name)
	return filepath.Join(r.dir, name)
}

// plug attaches a loop device until the test ends.
func (r *rig) plug(image string) string {
	device := r.sh(`losetup --find --show "$1"`, image)
	r.t.Cleanup(func() { r.sh(`losetup -d "$1"`, device) })
	return device
}

// digest returns a checksum of an image, without reading its holes.
func (r *rig) digest(image string) string {
	f, err := os.Open(image)
	if err != nil {
		r.t.Fatal(err)
	}
	defer f.Close()
	sum := sha256.New()
	var block, zeros [4096]byte
	for end := int64(0); ; {
		start, err := f.Seek(end, unix.SEEK_DATA)
		if err != nil {
			return fmt.Sprintf("%x", sum.Sum(nil))
		}
		end, _ = f.Seek(start, unix.SEEK_HOLE)
		for at := start; at < end; at += int64(len(block)) {
			if _, err := f.ReadAt(block[:], at); err != nil {
				r.t.Fatal(err)
			}
			if block != zeros { // reading can turn a hole into cached zeros
				fmt.Fprint(sum, at)
				sum.Write(block[:])
			}
		}
	}
}

// plan plans a request with the rig's table.
func (r *rig) plan(request Request) (*Plan, error) {
	request.Table = r.table.Clone()
	return r.Plan(r.t.Context(), request)
}

// add does what the command and the node do, and checks the action.
func (r *rig) add(request Request, want Action) drives.Record {
	r.t.Helper()
	p, err := r.plan(request)
	if err != nil || p.Action != want {
		r.t.Fatalf("%+v: planned %#v, %v; want action %d", request, p, err, want)
	}
	if p.Same {
		r.remove(*request.Replaces)
	}
	prepared, err := p.Apply(r.t.Context(), io.Discard)
	if err != nil {
		r.t.Fatal(err)
	}
	added, err := r.table.Add(prepared)
	if err != nil {
		r.t.Fatal(err)
	}
	r.table.Found(added, r.openStore(added.Dir))
	return *added
}

// remove records the removal of a drive, as the node does.
func (r *rig) remove(drive drives.Record) {
	r.table.Find(func(d drives.Record) bool { return d.Number == drive.Number }).Removed = true
	if err := r.table.Save(r.NodeDir()); err != nil {
		r.t.Fatal(err)
	}
}

// openStore opens or creates a store, and returns its UUID.
func (r *rig) openStore(dir string) string {
	r.t.Helper()
	s, err := store.Open(dir, store.Options{SegmentBytes: 2 << 20, CheckpointBytes: 4 << 20, ReserveBytes: 1 << 20})
	if err != nil {
		r.t.Fatal(err)
	}
	defer s.Close()
	if err := s.Admit(1 << 20); err != nil {
		r.t.Fatal(err)
	}
	return s.ID()
}

// refuses checks that a request fails with an error that contains a text.
func (r *rig) refuses(request Request, want string) {
	r.t.Helper()
	if _, err := r.plan(request); err == nil || !strings.Contains(err.Error(), want) {
		r.t.Errorf("%s with wipe=%t: got %v, want %q", request.Path, request.Wipe, err, want)
	}
}

func mounted(dir string) bool {
	yes, _ := blockdev.Mounted(dir)
	return yes
}
