package mounts

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
)

var frontends = map[string]func(*machine) frontend{
	"attach": func(m *machine) frontend { return commandLine{m} },
	"csi":    func(m *machine) frontend { return newKubelet(m) },
	"docker": func(m *machine) frontend { return newEngine(m) },
}

// TestMounts runs the life cycle of a volume with combinations of file system,
// frontend and path layout. By default it runs three, which contain each once.
func TestMounts(t *testing.T) {
	for i, fs := range []string{"ext4", "xfs", "btrfs"} {
		for j, name := range []string{"attach", "csi", "docker"} {
			for k, layout := range []string{"plain", "symlink", "shared"} {
				if (j != i || k != i) && !*all && !*withNBD {
					continue
				}
				t.Run(fs+"/"+name+"/"+layout, func(t *testing.T) {
					m := newMachine(t, fs, layout)
					lifeCycle(m, frontends[name](m))
				})
			}
		}
	}
}

func lifeCycle(m *machine, f frontend) {
	m.must(f.create("db"))
	dir := m.mount(f, "db", "1")

	// Mounting is idempotent, and a second user sees the same file system.
	m.writeSynced(filepath.Join(dir, "kept"), pattern("kept"))
	m.checkFile(filepath.Join(m.mount(f, "db", "2"), "kept"), pattern("kept"))

	// A clone includes writes that were only in the page cache.
	m.writeSynced(filepath.Join(dir, "deleted"), pattern("deleted"))
	m.must(os.Remove(filepath.Join(dir, "deleted")))
	m.must(os.WriteFile(filepath.Join(dir, "cached"), pattern("cached"), 0o600))
	m.must(f.clone("db", "clone"))

	// A volume with an open file is not detached, and remains writable.
	open, err := os.Create(filepath.Join(dir, "open"))
	m.must(err)
	defer open.Close()
	if err := f.unmount("db", "1", "2"); err == nil || !strings.Contains(err.Error(), "in use") {
		m.Fatalf(`unmount with an open file: got %v, want "in use"`, err)
	}
	_, err = open.WriteString("data")
	m.must(errors.Join(err, open.Sync(), open.Close()))
	m.unmount(f, "db", "1", "2")

	// The blocks of the deleted file were discarded.
	if found := m.search("db", "kept", "deleted"); found["kept"] == m.encrypted || found["deleted"] {
		m.Errorf("files with data in the volume: got %v, want only kept, and none if it is encrypted", found)
	}

	// The file system of a larger clone grows. If it cannot, it is still mounted.
	dir = m.mount(f, "clone", "1")
	m.checkFile(filepath.Join(dir, "cached"), pattern("cached"))
	if size := m.size(dir); size < 3*gib/2 && canGrow(m.fs) {
		m.Errorf("file system of the 2 GiB clone has %d bytes", size)
	}
	m.unmount(f, "clone", "1")
}

// TestLostDisk checks that a disk that has lost its reservation is never given
// to a new user, and is replaced as soon as its last user is gone.
func TestLostDisk(t *testing.T) {
	for _, name := range []string{"csi", "docker"} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, "ext4", "plain")
			f := frontends[name](m)
			m.must(f.create("db"))
			dir := m.mount(f, "db", "old")
			m.writeSynced(filepath.Join(dir, "file"), pattern("file"))
			open, err := os.Open(filepath.Join(dir, "file"))
			m.must(err)
			defer open.Close()
			m.must(api.DeleteReservation(t.Context(), client.DeleteReservationRequest{User: user, UUID: m.reservations("db")[0].UUID}))

			mount := func() (string, error) { return f.mount("db", "new") }
			k, isCSI := f.(*kubelet)
			if isCSI { // the kubelet does not stage again
				mount = func() (string, error) { return k.publish("db", "new", false) }
				reply, err := k.NodeGetVolumeHealth(t.Context(), &csi.NodeGetVolumeHealthRequest{VolumeId: m.volume("db")})
				if got := reply.GetVolumeHealth().GetHealthStatuses(); len(got) != 1 || got[0].Status != csi.VolumeHealthErrorType_INACCESSIBLE {
					t.Errorf("health of a lost disk: got %v, %v; want INACCESSIBLE", got, err)
				}
			}
			if _, err := mount(); err == nil || isCSI && status.Code(err) != codes.FailedPrecondition {
				t.Fatalf("mount of a lost disk: got %v, want an error (FailedPrecondition for CSI)", err)
			}
			open.Close()
			if isCSI {
				m.must(k.unpublish("db", "old"))
			}
			m.must(eventually(func() (err error) {
				dir, err = mount()
				return err
			}))
			m.checkFile(filepath.Join(dir, "file"), pattern("file"))
			m.writeSynced(filepath.Join(dir, "file"), pattern("new"))
			m.unmount(f, "db", "old", "new")
		})
	}
}

// TestEvictedNodeReturns checks that a node removes the disk of an evicted pod without writing to
// the volume or disturbing its new node, and can use the volume again later.
func TestEvictedNodeReturns(t *testing.T) {
	for _, fs := range []string{"ext4", "xfs"} {
		t.Run(fs, func(t *testing.T) {
			m := newMachine(t, fs, "plain")
			k := newKubelet(m)
			m.must(k.create("db"))
			dir := m.mount(k, "db", "old")
			m.writeSynced(filepath.Join(dir, "file"), pattern("file"))
			stale, err := os.OpenFile(filepath.Join(dir, "file"), os.O_WRONLY, 0)
			m.must(err)
			defer stale.Close()

			m.must(api.DeleteReservation(t.Context(), client.DeleteReservationRequest{User: user, UUID: m.reservations("db")[0].UUID}))
			var successor client.Reservation
			m.must(eventually(func() (err error) { // once the old attachment has ended
				successor, err = api.CreateReservation(t.Context(), client.CreateReservationRequest{User: user, File: m.volume("db"), Machine: "other", Device: "disk"})
				return err
			}))
			_, _ = stale.Write(pattern("stale")) // reaches at most the page cache
			stale.Close()

			m.must(k.unmount("db", "old"))
			if held := m.reservations("db"); len(held) != 1 || held[0].UUID != successor.UUID {
				t.Fatalf("reservations: got %+v, want only that of the new node", held)
			}
			m.must(api.DeleteReservation(t.Context(), client.DeleteReservationRequest{User: user, UUID: successor.UUID}))
			m.checkFile(filepath.Join(m.mount(k, "db", "new"), "file"), pattern("file"))
			m.unmount(k, "db", "new")
		})
	}
}

// TestFailedDisk checks that a volume is released after the nbdfuse process of its disk has died.
func TestFailedDisk(t *testing.T) {
	if *withNBD {
		t.Skip("only --fuse disks have helper processes")
	}
	for _, name := range []string{"csi", "docker"} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, "ext4", "plain")
			f := frontends[name](m)
			m.must(f.create("db"))
			m.writeSynced(filepath.Join(m.mount(f, "db", "1"), "file"), pattern("file"))
			m.must(unix.Kill(m.nbdfuse("db"), unix.SIGKILL))
			m.unmount(f, "db", "1")
			m.checkFile(filepath.Join(m.mount(f, "db", "2"), "file"), pattern("file"))
			m.unmount(f, "db", "2")
		})
	}
}

// nbdfuse returns the process that serves a volume's disk. Its arguments contain the reservation's UUID.
func (m *machine) nbdfuse(name string) (pid int) {
	m.Helper()
	uuid := []byte(m.reservations(name)[0].UUID)
	files, err := filepath.Glob("/proc/[0-9]*/cmdline")
	m.must(err)
	for _, file := range files {
		args, _ := os.ReadFile(file) // the process may have exited
		if program, _, _ := bytes.Cut(args, []byte{0}); bytes.HasSuffix(program, []byte("nbdfuse")) && bytes.Contains(args, uuid) {
			pid, err = strconv.Atoi(filepath.Base(filepath.Dir(file)))
			m.must(err)
			return pid
		}
	}
	m.Fatalf("no nbdfuse process for %s", name)
	return 0
}

// TestMountAfterExtend checks that a second user can mount a volume that was
// extended while in use, even if its disk cannot grow.
func TestMountAfterExtend(t *testing.T) {
	for _, name := range []string{"csi", "docker"} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, "btrfs", "plain")
			f := frontends[name](m)
			m.must(f.create("db"))
			m.mount(f, "db", "1")
			m.must(api.Extend(t.Context(), client.ExtendRequest{User: user, File: m.volume("db"), Size: 2}))
			if size := m.size(m.mount(f, "db", "2")); *withNBD && size < 3*gib/2 {
				t.Errorf("file system has %d bytes after an extend to 2 GiB", size)
			}
			m.unmount(f, "db", "1", "2")
		})
	}
}

// TestFailedStage checks that a failed NodeStageVolume leaves nothing behind,
// and that a file system that cannot grow is staged.
func TestFailedStage(t *testing.T) {
	m := newMachine(t, "xfs", "plain")
	k := newKubelet(m)
	m.must(k.create("db"))
	k.use.GetMount().MountFlags = []string{"noatim"}
	if err := k.stage("db"); err == nil {
		t.Fatal("NodeStageVolume accepted an invalid mount option")
	}
	m.checkDetached("db")

	m.must(api.Extend(t.Context(), client.ExtendRequest{User: user, File: m.volume("db"), Size: 2}))
	k.use.GetMount().MountFlags = []string{"ro"}
	dir := m.mount(k, "db", "1")
	_, err := k.NodeExpandVolume(t.Context(), &csi.NodeExpandVolumeRequest{VolumeId: m.volume("db"), VolumePath: dir})
	m.must(err)
	m.unmount(k, "db", "1")
}

// TestReadOnlyMount checks that a read-only target, and its propagated copy,
// reject writes and retain the staged mount's restrictions.
func TestReadOnlyMount(t *testing.T) {
	m := newMachine(t, "ext4", "shared")
	k := newKubelet(m)
	k.use.GetMount().MountFlags = []string{"nosuid", "nodev", "noexec", "noatime"}
	m.must(k.create("db"))
	writable := m.mount(k, "db", "writer")
	for range 2 {
		_, err := k.publish("db", "reader", true)
		m.must(err)
	}
	for _, dir := range []string{k.target("db", "reader"), filepath.Join(m.tmp, "target/pods/reader/db")} {
		var s unix.Statfs_t
		m.must(unix.Statfs(dir, &s))
		if want := int64(unix.ST_RDONLY | unix.ST_NOSUID | unix.ST_NODEV | unix.ST_NOEXEC | unix.ST_NOATIME); int64(s.Flags)&want != want {
			t.Errorf("%s has mount flags %#x, want %#x set", dir, s.Flags, want)
		}
	}
	m.writeSynced(filepath.Join(writable, "file"), pattern("file"))
	m.checkFile(filepath.Join(k.target("db", "reader"), "file"), pattern("file"))
	m.unmount(k, "db", "reader", "writer")
}

// TestReadOnlyClone checks that a read-only claim can be made from a snapshot of a mounted file
// system, and has the data that was only in its journal. It also checks the mkfs options.
func TestReadOnlyClone(t *testing.T) {
	for _, fs := range []string{"ext4", "xfs", "btrfs"} {
		t.Run(fs, func(t *testing.T) {
			m := newMachine(t, fs, "plain")
			k := newKubelet(m)
			create := func(r *csi.CreateVolumeRequest) {
				r.VolumeCapabilities = []*csi.VolumeCapability{k.use}
				created, err := k.CreateVolume(t.Context(), r)
				m.must(err)
				k.context = created.Volume.VolumeContext
			}
			const label = "L" // XFS allows 12 characters
			create(&csi.CreateVolumeRequest{Name: "db", Parameters: map[string]string{"mkfsOptions": "-L " + string(marker(label))}})
			m.writeSynced(filepath.Join(m.mount(k, "db", "writer"), "file"), pattern("file"))
			// The driver would freeze the file system, which it cannot do from another node.
			_, err := api.CreateSnapshot(t.Context(), client.CreateSnapshotRequest{User: user, File: m.volume("db"), Name: "dirty"})
			m.must(err)
			m.unmount(k, "db", "writer")
			if !m.search("db", label)[label] {
				t.Error("the file system does not have the label from mkfsOptions")
			}

			k.use.AccessMode.Mode = csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
			create(&csi.CreateVolumeRequest{Name: "report", VolumeContentSource: &csi.VolumeContentSource{
				Type: &csi.VolumeContentSource_Snapshot{Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: m.volume("db@dirty")}},
			}})
			m.checkFile(filepath.Join(m.mount(k, "report", "reader"), "file"), pattern("file"))
			if held := m.reservations("report"); len(held) != 1 || !held[0].Readonly {
				t.Errorf("reservations: got %+v, want one that is read-only", held)
			}
			m.unmount(k, "report", "reader")
		})
	}
}

// TestReadOnlyDevice checks that a block device rejects writes from a read-only
// target and accepts those of another pod.
func TestReadOnlyDevice(t *testing.T) {
	m := newMachine(t, "", "plain")
	k := newKubelet(m)
	k.use.AccessType = &csi.VolumeCapability_Block{Block: new(csi.VolumeCapability_BlockVolume)}
	m.must(k.create("raw"))
	writable := m.mount(k, "raw", "writer")
	readOnly, err := k.publish("raw", "reader", true)
	m.must(err)
	want := pattern("writer")
	m.writeSynced(writable, want)
	if err := writeSynced(readOnly, pattern("reader")); err == nil {
		t.Error("a write to the read-only target succeeded")
	}
	f, err := os.Open(readOnly)
	m.must(err)
	got := make([]byte, len(want))
	_, err = f.ReadAt(got, 0)
	m.must(errors.Join(err, f.Close()))
	if !bytes.Equal(got, want) {
		t.Errorf("read-only target starts with %.40q, want %.40q", got, want)
	}
	m.unmount(k, "raw", "reader", "writer")
}

func (m *machine) mount(f frontend, name, id string) string {
	m.Helper()
	dir, err := f.mount(name, id)
	m.must(err)
	return dir
}

// unmount unmounts a volume and checks that nothing is left of its disk. It
// retries because a child forked by a parallel test holds this test's open files
// until it calls exec.
func (m *machine) unmount(f frontend, name string, ids ...string) {
	m.Helper()
	m.must(eventually(func() error { return f.unmount(name, ids...) }))
	m.checkDetached(name)
}

// marker identifies the data of a file in a raw volume.
func marker(name string) []byte { return []byte("<data-of-" + name + ">") }

// pattern returns file content that is too large to be stored inline in metadata.
func pattern(name string) []byte { return bytes.Repeat(marker(name), 16<<10) }

func writeSynced(file string, data []byte) error {
	f, err := os.OpenFile(file, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Sync(), f.Close())
}

func (m *machine) writeSynced(file string, data []byte) {
	m.Helper()
	m.must(writeSynced(file, data))
}

func (m *machine) checkFile(file string, want []byte) {
	m.Helper()
	if got, err := os.ReadFile(file); err != nil || !bytes.Equal(got, want) {
		m.Errorf("%s: got %d bytes (%.40q), %v; want %d bytes (%.40q)", file, len(got), got, err, len(want), want)
	}
}

// size returns the capacity in bytes of the file system at dir.
func (m *machine) size(dir string) uint64 {
	m.Helper()
	var s unix.Statfs_t
	m.must(unix.Statfs(dir, &s))
	return s.Blocks * uint64(s.Bsize)
}

// canGrow reports whether this process may grow a mounted file system. For
// ext4 that needs CAP_SYS_RESOURCE, which containers often lack.
func canGrow(fs string) bool {
	has, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_RESOURCE, 0, 0, 0)
	return fs != "ext4" || has == 1
}

// search reads the allocated extents of a detached volume, and reports for each
// of the files whether they contain its marker.
func (m *machine) search(name string, files ...string) map[string]bool {
	m.Helper()
	ctx := m.Context()
	r, err := nbd.Client{Address: *gateway}.Open(ctx, m.volume(name))
	m.must(err)
	defer r.Close(true)
	const readSize = 1 << 20
	found := make(map[string]bool)
	for at, size := int64(0), r.Info().Size; at < size; {
		extents, err := r.Extents(ctx, at, size-at, nbd.MaxExtents)
		m.must(err)
		for _, e := range extents {
			end := at + e.Length
			for ; !e.Hole && at < end; at += readSize {
				data, err := r.Read(ctx, at, min(end-at, readSize))
				m.must(err)
				for _, file := range files {
					found[file] = found[file] || bytes.Contains(data, marker(file))
				}
			}
			at = end
		}
	}
	return found
}
