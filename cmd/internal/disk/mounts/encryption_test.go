package mounts

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

const testKey = "a key for tests, which has more than 32 bytes\n"

// encrypt makes the machine's frontends create encrypted volumes, and gives them the key.
func (m *machine) encrypt() {
	m.Helper()
	m.encrypted = true
	m.must(os.MkdirAll(m.keys(), 0o700))
	m.must(os.WriteFile(filepath.Join(m.keys(), m.dir+".key"), []byte(testKey), 0o600))
}

func (m *machine) keys() string { return filepath.Join(m.tmp, "keys") }

func needMapper(t *testing.T) {
	if !*withNBD {
		t.Skip("needs dm-crypt: make test-kernel")
	}
}

func (m *machine) wantError(what string, err error, want string) {
	m.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		m.Errorf("%s: got %v, want %q", what, err, want)
	}
}

// TestMissingKey checks that no frontend uses an encrypted volume without its key, even an empty one.
func TestMissingKey(t *testing.T) {
	for name, newFrontend := range frontends {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, "ext4", "plain")
			m.encrypted = true
			f := newFrontend(m)
			err := f.create("db")
			if name == "docker" { // it formats at once
				m.wantError("create", err, "needs its key")
				err = commandLine{m}.create("db")
			}
			m.must(err)
			if k, ok := f.(*kubelet); ok {
				k.secrets = map[string]string{"Key": testKey}
			}
			_, err = f.mount("db", "1")
			m.wantError("mount", err, "needs its key")
			m.checkDetached("db")
			allocated, err := api.GetChangedRanges(t.Context(), client.ChangedRangesRequest{User: user, File: m.volume("db")})
			if err != nil || len(allocated.Ranges) > 0 {
				t.Errorf("the volume has the allocated blocks %v: %v", allocated.Ranges, err)
			}
		})
	}
}

// TestKeyRefusals checks that a key changes nothing on a volume that cannot be encrypted.
func TestKeyRefusals(t *testing.T) {
	m, ctx := newMachine(t, "", "plain"), t.Context()
	disks := disk.Machine{API: api, User: user, Gateway: *gateway, Dir: filepath.Join(m.tmp, "disks")}
	for want, c := range map[string]struct {
		size uint64
		data bool
		wish disk.Wish
	}{
		"refusing to encrypt": {size: gib, data: true, wish: disk.Wish{Key: testKey, FileSystem: "ext4"}},
		"at least 32":         {size: gib, wish: disk.Wish{Key: "short"}},
		"no room":             {size: client.EncryptionHeader, wish: disk.Wish{Key: testKey}},
		"no LUKS header yet":  {size: gib, wish: disk.Wish{Key: testKey, ReadOnly: true}},
	} {
		name := strings.ReplaceAll(want, " ", "-")
		m.must(api.CreateFile(ctx, client.CreateFileRequest{User: user, File: m.volume(name), Bytes: c.size}))
		if c.data { // beyond the place of a header
			writer := m.openElsewhere(name, "other", "")
			m.must(writer.WriteAt(ctx, pattern("data")[:4096], gib/2))
			c.wish.TakeOver = true
		}
		c.wish.Volume, c.wish.Fuse = m.volume(name), !*withNBD
		_, err := disks.Attach(ctx, c.wish)
		m.wantError(name, err, want)
		m.checkDetached(name)
		found, err := api.ListFile(ctx, client.ListFileRequest{User: user, File: m.volume(name)})
		if err != nil || found.FileInfos[0].Encrypted || found.FileInfos[0].Mark != "" {
			t.Errorf("%s: %+v, %v", name, found.FileInfos, err)
		}
	}
}

// A takeover without the key must not end the disk that has it.
func TestTakeOverWithoutKey(t *testing.T) {
	m := newMachine(t, "", "plain")
	m.encrypted = true
	m.must(commandLine{m}.create("db"))
	formats := client.CreateReservationRequest{User: user, File: m.volume("db"), Machine: "other", Device: "d", Mark: client.Formatting}
	reservation, err := api.CreateReservation(t.Context(), formats)
	m.must(err)
	remote, err := nbd.Client{Address: *gateway}.Open(t.Context(), reservation.Export())
	m.must(err)
	defer remote.Close(false)

	m.wantError("attach", m.run("attach", driverFlag(), "--take-over", m.volume("db")), "needs its key")
	if held := m.reservations("db"); len(held) != 1 || held[0].Machine != "other" || len(m.attached()) > 0 {
		t.Errorf("reservations: %+v; attached: %v", held, m.attached())
	}
}

// The sizes that CSI reports exclude the header, and a clone stays in a class of its kind.
func TestEncryptedClaimSizes(t *testing.T) {
	m, ctx := newMachine(t, "ext4", "plain"), t.Context()
	m.encrypted = true
	k := newKubelet(m)
	m.must(k.create("db"))
	m.must(k.create("db"))
	grown, err := k.ControllerExpandVolume(ctx, &csi.ControllerExpandVolumeRequest{VolumeId: m.volume("db"), CapacityRange: &csi.CapacityRange{RequiredBytes: gib + 1}})
	m.must(err)
	taken, err := k.CreateSnapshot(ctx, &csi.CreateSnapshotRequest{SourceVolumeId: m.volume("db"), Name: "s"})
	m.must(err)
	m.must(k.clone("db", "clone"))
	found, err := api.ListFile(ctx, client.ListFileRequest{User: user, File: m.volume("clone")})
	m.must(err)
	if f := found.FileInfos[0]; grown.CapacityBytes != 2*gib || taken.Snapshot.SizeBytes != 2*gib || f.FileLength != 2*gib+client.EncryptionHeader || !f.Encrypted {
		t.Errorf("grown to %d, a snapshot of %d, and the clone %+v", grown.CapacityBytes, taken.Snapshot.SizeBytes, f)
	}
	m.encrypted = false
	m.wantError("a clone in a plain class", k.clone("db", "plain"), `encrypted: "true"`)
}

func TestCryptMounts(t *testing.T) {
	needMapper(t)
	for name, fs := range map[string]string{"attach": "btrfs", "csi": "ext4", "docker": "xfs"} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, fs, "plain")
			m.encrypt()
			lifeCycle(m, frontends[name](m))
		})
	}
}

// A block claim has its exact size, also for a reader, and a wrong Secret does not open it.
func TestCryptBlockClaim(t *testing.T) {
	needMapper(t)
	m := newMachine(t, "", "plain")
	m.encrypt()
	k := newKubelet(m)
	k.use.AccessType = &csi.VolumeCapability_Block{Block: new(csi.VolumeCapability_BlockVolume)}
	m.must(k.create("raw"))
	m.writeSynced(m.mount(k, "raw", "writer"), pattern("raw"))
	m.unmount(k, "raw", "writer")
	k.secrets = map[string]string{"key": strings.TrimSpace(testKey)}
	m.wantError("stage", k.stage("raw"), "does not accept this key")
	m.checkDetached("raw")
	k.secrets["key"] = testKey
	m.must(k.stage("raw"))
	device, err := k.publish("raw", "reader", true)
	m.must(err)
	f, err := os.Open(device)
	m.must(err)
	got := make([]byte, len(pattern("raw")))
	_, err = f.ReadAt(got, 0)
	f.Close()
	if size, _ := (disk.Disk{Device: device}).Size(); err != nil || size != gib || !bytes.Equal(got, pattern("raw")) {
		t.Errorf("the device has %d bytes, and begins with %.40q: %v", size, got, err)
	}
	m.unmount(k, "raw", "reader")
}

// Two paired disks see each other's writes through their own mappings, as in a live migration.
func TestCryptMigration(t *testing.T) {
	needMapper(t)
	m, ctx := newMachine(t, "", "plain"), t.Context()
	m.encrypt()
	m.must(commandLine{m}.create("vm"))
	disks := disk.Machine{API: api, User: user, Gateway: *gateway, Dir: filepath.Join(m.tmp, "disks"), Keys: m.keys()}
	attach := func(host, pairWith string) *os.File {
		disks.Name = host
		d, err := disks.Attach(ctx, disk.Wish{Volume: m.volume("vm"), Name: disk.NameOf(m.volume(host)), PairWith: pairWith})
		m.must(err)
		f, err := os.OpenFile(d.Path(), os.O_RDWR|unix.O_DIRECT, 0)
		m.must(err)
		return f
	}
	block, err := unix.Mmap(-1, 0, 512, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE) // aligned for O_DIRECT
	m.must(err)
	defer unix.Munmap(block)
	pass := func(name string, from, to *os.File) {
		copy(block, pattern(name))
		_, err := from.WriteAt(block, 512)
		m.must(err)
		clear(block)
		_, err = to.ReadAt(block, 512)
		if err != nil || !bytes.HasPrefix(block, marker(name)) {
			t.Errorf("%s: read %.40q, %v", name, block, err)
		}
	}
	source := attach("source", "")
	target := attach("target", "source")
	pass("forth", source, target)
	pass("back", target, source)
	m.must(source.Close())
	m.must(disks.Detach(ctx, disk.NameOf(m.volume("source")), false))
	pass("alone", target, target)
	m.must(target.Close())
	m.must(disks.Detach(ctx, disk.NameOf(m.volume("target")), false))
}
