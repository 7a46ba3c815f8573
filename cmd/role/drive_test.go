package role

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
	"github.com/localsnap/localsnap/cmd/role/scrape"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// A driveRig is a node that a test stops and starts.
type driveRig struct {
	*Node
	t      *testing.T
	reload chan os.Signal
	stop   func()
}

// newDriveRig returns a stopped node that has only chunkservers, and a cluster that never replies.
func newDriveRig(t *testing.T, count int) *driveRig {
	t.Parallel()
	r := &driveRig{Node: newNode(t, "m1", count), t: t, reload: make(chan os.Signal), stop: func() {}}
	r.Servers = []address.Server{r.Server.Members[0].At}
	r.Server, r.Gateway, r.Reload = nil, nil, r.reload
	return r
}

// restart stops the node, calls change, and starts the node.
func (r *driveRig) restart(change func() error) {
	r.t.Helper()
	r.stop()
	if err := change(); err != nil {
		r.t.Fatal(err)
	}
	r.stop = launch.Ready(r.t, &r.Ready, r.Run)
}

func unchanged() error { return nil }

// expect waits until the drives are as described, such as "1 chunkserver0 serving".
func (r *driveRig) expect(want ...string) []inventory.Drive {
	r.t.Helper()
	var reports []inventory.Drive
	var last string
	polltest.Await(r.t, fmt.Sprint(want), func() bool {
		var got []string
		reports = r.driveReports()
		for _, d := range reports {
			got = append(got, fmt.Sprint(d.Number, " ", filepath.Base(d.Dir), " ", d.State))
			if d.State == inventory.Serving && d.Store == "" {
				r.t.Errorf("drive %d serves without a store", d.Number)
			}
		}
		if now := fmt.Sprint(reports); now != last {
			r.t.Log(now)
			last = now
		}
		return fmt.Sprint(got) == fmt.Sprint(want)
	})
	return reports
}

// expectReload sends a reload, and waits until the first drive has been checked after it.
func (r *driveRig) expectReload() {
	r.t.Helper()
	r.reload <- syscall.SIGHUP
	r.reload <- syscall.SIGHUP // the first has been passed on
	d := r.drives.all()[0]
	failures := d.current().Failures
	polltest.Await(r.t, "the reload", func() bool { return d.current().Failures > failures+1 || d.current().State == inventory.Serving })
}

func bindMount(t *testing.T, from, to string) error {
	t.Helper()
	tier.Full(t)
	if err := os.MkdirAll(to, 0o700); err != nil {
		return err
	}
	err := unix.Mount(from, to, "", unix.MS_BIND, "")
	if errors.Is(err, unix.EPERM) {
		testneed.Missing(t, "the right to mount")
	}
	t.Cleanup(func() { unix.Unmount(to, unix.MNT_DETACH) })
	return err
}

// A node that starts without its drive creates nothing below the mount point, not even after a reload, and
// uses the drive once it is mounted.
func TestNodeWaitsForItsDrive(t *testing.T) {
	tier.Full(t)
	r, device := newDriveRig(t, 1), t.TempDir()
	dir := r.Chunkservers[0].Dir
	r.restart(func() error { return bindMount(t, device, dir) })
	before := r.expect("1 chunkserver0 serving")[0]

	r.restart(func() error { return unix.Unmount(dir, unix.MNT_DETACH) })
	r.expectReload()
	if d := r.expect("1 chunkserver0 missing")[0]; !isEmpty(dir) || !strings.Contains(d.Error, "nothing is mounted at") {
		t.Fatalf("the directory is not empty, or the error is wrong: %s", d.Error)
	}
	if err := bindMount(t, device, dir); err != nil {
		t.Fatal(err)
	}
	datedWithoutAdvice := regexp.MustCompile(`^at \d{4}-.* UTC: the drive of .* nothing is mounted at \S+$`)
	if after := r.expect("1 chunkserver0 serving")[0]; after.Store != before.Store || !datedWithoutAdvice.MatchString(after.Error) {
		t.Errorf("before: %+v, after: %+v", before, after)
	}
}

// A directory that has lost its store gets a new one only by a reload, and is then another drive.
func TestNodeReplacesStoreOnReload(t *testing.T) {
	tier.Full(t)
	r := newDriveRig(t, 2)
	dir := r.Chunkservers[0].Dir
	r.restart(unchanged)
	r.expect("1 chunkserver0 serving", "2 chunkserver1 serving")
	r.restart(func() error { return os.RemoveAll(dir) })
	r.expect("1 chunkserver0 missing", "2 chunkserver1 serving")
	if _, err := os.Stat(dir); err == nil {
		t.Error("the node has created the directory")
	}
	r.reload <- syscall.SIGHUP
	r.expect("2 chunkserver1 serving", "3 chunkserver0 serving")
}

// Numbers follow the stores. A copy of a store does not displace the original.
func TestNodeRecognizesMovedStores(t *testing.T) {
	tier.Full(t)
	r := newDriveRig(t, 2)
	a, b := r.Chunkservers[0].Dir, r.Chunkservers[1].Dir
	r.restart(unchanged)
	r.expect("1 chunkserver0 serving", "2 chunkserver1 serving")
	r.restart(func() error { return unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, b, unix.RENAME_EXCHANGE) })
	r.expect("1 chunkserver1 serving", "2 chunkserver0 serving")
	r.restart(func() error { return errors.Join(os.RemoveAll(a), os.CopyFS(a, os.DirFS(b))) })
	r.expect("1 chunkserver1 serving", "2 chunkserver0 missing")
}

// A removal erases nothing, and overrides the drive's flag.
func TestNodeForgetsDrive(t *testing.T) {
	tier.Full(t)
	r := newDriveRig(t, 2)
	r.restart(unchanged)
	d := r.expect("1 chunkserver0 serving", "2 chunkserver1 serving")[0]
	if err := r.forgetDrive(2, d.Store); err != nil || len(r.driveReports()) != 2 {
		t.Fatalf("forgot a drive with another store, or %v", err)
	}
	if err := errors.Join(r.forgetDrive(1, d.Store), r.forgetDrive(1, d.Store)); err != nil {
		t.Fatal(err)
	}
	polltest.Await(t, "the chunkserver to stop", func() bool { return r.localServer(d.Address) == nil })
	r.restart(unchanged)
	r.expect("2 chunkserver1 serving")
	if isEmpty(d.Dir) {
		t.Error("the store is gone")
	}
}

// On a node of a version without records, an empty directory is new only if the leader knows no
// chunkserver at its port.
func TestNodeAsksLeaderAboutUnrecordedDrive(t *testing.T) {
	tier.Full(t)
	r := newDriveRig(t, 2)
	leader := newNode(t, "m2", 0)
	leader.Bootstrap = true
	r.Servers = []address.Server{leader.Server.Members[0].At}
	runNode(t, leader)
	all := r.Chunkservers
	r.Chunkservers = all[:1]
	r.restart(unchanged)
	polltest.Await(t, "the chunkserver to register", func() bool { return r.drives.all()[0].current().Joined })
	r.restart(func() error {
		r.Chunkservers = all
		return errors.Join(os.Remove(filepath.Join(r.Dir, drives.File)), os.RemoveAll(all[0].Dir))
	})
	r.expect("1 chunkserver0 missing", "2 chunkserver1 serving")
	polltest.Await(t, "the reason", func() bool { return strings.Contains(r.driveReports()[0].Error, "expects chunkserver 1") })
}

// hangingFS blocks each Open until resume is closed.
type hangingFS struct {
	vfs.FS
	resume chan struct{}
}

func (h hangingFS) Open(name string) (vfs.File, error) {
	<-h.resume
	return h.FS.Open(name)
}

// A hanging drive delays neither readiness, nor the other drives, nor the report, nor its own removal, nor
// the node's exit.
func TestNodeRunsWithHangingDrive(t *testing.T) {
	tier.Full(t)
	r := newDriveRig(t, 3)
	resume := make(chan struct{})
	defer close(resume)
	for _, c := range r.Chunkservers[:2] {
		c.Store.FS = hangingFS{vfs.Dir(c.Dir), resume}
	}
	r.restart(unchanged)
	polltest.Await(t, "the third drive", func() bool { return r.driveReports()[2].State == inventory.Serving })
	if err := r.forgetDrive(1, ""); err != nil || len(r.driveReports()) != 2 {
		t.Errorf("the hanging drive remains: %v", err)
	}
	r.stop()
}

func TestKeepFree(t *testing.T) {
	t.Parallel()
	for available, want := range map[uint64]uint64{90: 20, 24: 20, 23: 0, 0: 0} {
		if got := keepFree(100<<30, available<<30) >> 30; got != want {
			t.Errorf("with %d of 100 GiB available, %d are kept free, want %d", available, got, want)
		}
	}
}

// A store does not offer the space that its record keeps free.
func TestNodeKeepsSpaceFree(t *testing.T) {
	tier.Full(t)
	r := newDriveRig(t, 1)
	r.restart(unchanged)
	if !r.expect("1 chunkserver0 serving")[0].System {
		r.stop()
		t.Log("the temporary directory is not on the system's file system, so nothing is kept free")
		return
	}
	r.restart(func() error {
		table, err := drives.Load(r.Dir)
		table.Drives[0].KeepFree = 1 << 60
		return errors.Join(err, table.Save(r.Dir))
	})
	r.expect("1 chunkserver0 serving")
	m, err := scrape.Role(t.Context(), AdminClient(r.Chunkservers[0].Dir), "http://admin")
	if free := m.Sum("localsnap_store_free_bytes"); err != nil || free != 0 {
		t.Errorf("%v bytes are free, or %v", free, err)
	}
}

// A drive is added while the node runs, and returns after a restart. A flag that takes its port moves it.
func TestNodeAddsDrive(t *testing.T) {
	tier.Full(t)
	r := newDriveRig(t, 2)
	all, admin, dir := r.Chunkservers, drives.Client{HTTP: AdminClient(r.Dir)}, filepath.Join(t.TempDir(), "added")
	r.Chunkservers = all[:1]
	r.NewChunkserver = func(int) *Chunkserver { return &Chunkserver{Listen: all[0].Listen, Store: fleetStore} }
	r.restart(unchanged)
	for range 2 {
		if _, err := admin.Add(t.Context(), drives.Record{Dir: dir, Class: "hdd"}); err != nil {
			t.Fatal(err)
		}
	}
	before := r.expect("1 chunkserver0 serving", "2 added serving")[1]
	for _, bad := range []drives.Record{{Dir: "relative"}, {Dir: dir + "2", Class: "a b"}, {Dir: dir + "2", Store: before.Store}} {
		if _, err := admin.Add(t.Context(), bad); err == nil {
			t.Errorf("added %+v", bad)
		}
	}
	r.restart(func() error {
		r.Chunkservers = all
		return nil
	})
	after := r.expect("1 chunkserver0 serving", "2 added serving", "3 chunkserver1 missing")[1]
	if after.Store != before.Store || after.Class != "hdd" || after.Address == before.Address {
		t.Errorf("before: %+v, after: %+v", before, after)
	}
}

func TestRunningDriveSharesCacheWithNewOne(t *testing.T) {
	tier.Full(t)
	const total = 64 << 20
	r := newDriveRig(t, 1)
	r.NewChunkserver = func(drives int) *Chunkserver {
		c := &Chunkserver{Listen: r.Chunkservers[0].Listen, Store: fleetStore}
		c.Store.CacheBytes = total / int64(drives)
		return c
	}
	r.restart(unchanged)
	r.expect("1 chunkserver0 serving")
	cacheBytes := r.drives.all()[0].storeOptions(t.Context(), claim{}).CurrentCacheBytes

	admin := drives.Client{HTTP: AdminClient(r.Dir)}
	if _, err := admin.Add(t.Context(), drives.Record{Dir: filepath.Join(t.TempDir(), "added")}); err != nil {
		t.Fatal(err)
	}
	added := r.expect("1 chunkserver0 serving", "2 added serving")[1]
	if got := cacheBytes(); got != total/2 {
		t.Errorf("one of two drives has a cache of %d bytes", got)
	}

	if err := r.forgetDrive(added.Number, added.Store); err != nil {
		t.Fatal(err)
	}
	if got := cacheBytes(); got != total {
		t.Errorf("the remaining drive has a cache of %d bytes", got)
	}
}

func TestKubeletShare(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if shared, apart := kubeletShare(dir, t.TempDir()), kubeletShare(dir, "/proc/self"); shared == 0 || apart != 0 {
		t.Errorf("a drive leaves %d bytes of the kubelet's file system, and %d of its own", shared, apart)
	}
}
