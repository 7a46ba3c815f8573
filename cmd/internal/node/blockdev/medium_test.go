package blockdev

import (
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"
)

func TestMedium(t *testing.T) {
	one, zero := &fstest.MapFile{Data: []byte("1\n")}, &fstest.MapFile{Data: []byte("0\n")}
	root := t.TempDir()
	err := os.CopyFS(root, fstest.MapFS{
		"ata1/sda/queue/rotational":    one,
		"ata1/sda/sda1/partition":      one,
		"ata2/sdb/queue/rotational":    zero,
		"host0/sdc/queue/rotational":   one,
		"host0/sdc/device/vendor":      {Data: []byte("QEMU    \n")},
		"virtio1/vda/queue/rotational": one,
		"dm-0/queue/rotational":        one,
		"dm-0/slaves/vda":              {Data: []byte("../../virtio1/vda"), Mode: os.ModeSymlink},
	})
	if err != nil {
		t.Fatal(err)
	}
	for device, want := range map[string]string{
		"ata1/sda": "hdd", "ata1/sda/sda1": "hdd", "ata2/sdb": "ssd", "host0/sdc": "", "virtio1/vda": "", "dm-0": "", "absent": "",
	} {
		if got := sysfs(filepath.Join(root, device)).medium(); got != want {
			t.Errorf("%s has the medium %q, want %q", device, got, want)
		}
	}
}
