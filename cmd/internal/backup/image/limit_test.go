package image

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestOversizedAndDifferencingImages(t *testing.T) {
	t.Parallel()
	const child = `to vmdk child.vmdk; sed -i 's/^# The Disk Data Base$/ddb.uuid.parent="02"/' child.vmdk; `
	for _, c := range []struct{ name, script, want string }{
		{"huge", "qemu-img create -qf qcow2 -o cluster_size=2M huge 1P", "is too large"},
		{"huge.gz", "qemu-img create -qf qcow2 huge 21T; gzip huge", "is too large"},
		{"huge.vhdx", "qemu-img create -qf vhdx -o block_size=256M huge.vhdx 21T", "is too large"},
		{"top", "qemu-img create -qf qcow2 base 21T; qemu-img create -qf qcow2 -b base -F qcow2 top 1M", "is too large"},
		{"padded.zst", "to qcow2 padded; truncate -s 300M padded; zstd -q padded", "unpacks to over"},
		{"a.tar.zst", "head -c 64M /dev/zero | zstd >zeros; { tar -c disk.raw | zstd; for i in {1..70}; do cat zeros; done; } >a.tar.zst", "besides the disk"},
		{"child.vmdk", child, "differencing VMDK"},
		{"child.ova", child + "tar -cf child.ova child.vmdk", "differencing VMDK"},
		{"top", child + "qemu-img create -qf qcow2 -b child.vmdk -F vmdk top", "differencing VMDK"},
		{"a.vmdk", "to vmdk a.vmdk; sed -i s/parentCID=ffffffff/parentCID=12345678/ a.vmdk", "differencing VMDK"},
	} {
		w := newWorkshop(t)
		w.run(t, c.script)
		if _, err := w.load(t, c.name); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", c.script, err, c.want)
		}
	}
	if hasUnnamedParent([]byte("parentCID=ffffffff\nddb.uuid.parent=\"00000000-0000-0000-0000-000000000000\"\nddb.uuid.image=\"12\"")) {
		t.Error("a whole disk of VirtualBox counts as differencing")
	}
}

func TestDifferencingVHDX(t *testing.T) {
	t.Parallel()
	w := newWorkshop(t)
	w.run(t, "to vhdx a.avhdx")
	f, err := os.OpenFile(filepath.Join(w.dir, "a.avhdx"), os.O_RDWR, 0)
	check(t, err)
	defer f.Close()
	flags, _ := (&fields{file: f}).vhdxFlagsOffset()
	_, err = f.WriteAt([]byte{vhdxHasParentFlag}, int64(flags))
	check(t, err)
	w.run(t, "! qemu-img info a.avhdx") // so that was the right flag
	if _, err := w.load(t, "a.avhdx"); err == nil || !strings.Contains(err.Error(), "differencing VHDX") {
		t.Errorf("got %v", err)
	}
}
