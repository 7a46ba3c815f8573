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

		"virtual/block/loop0/queue/rotational":   zero,
		"virtual/block/bcache0/queue/rotational": zero,
		"virtual/block/bcache0/slaves/sda":       {Data: []byte("../../../../ata1/sda"), Mode: os.ModeSymlink},
		"virtual/block/dm-1/queue/rotational":    zero,
		"virtual/block/dm-1/slaves/sdb":          {Data: []byte("../../../../ata2/sdb"), Mode: os.ModeSymlink},
	})
	if err != nil {
		t.Fatal(err)
	}
	for device, want := range map[string]string{
		"ata1/sda": "hdd", "ata1/sda/sda1": "hdd", "ata2/sdb": "ssd", "host0/sdc": "", "virtio1/vda": "", "dm-0": "", "absent": "",
		"virtual/block/loop0": "", "virtual/block/bcache0": "", "virtual/block/dm-1": "ssd",
	} {
		if got := sysfs(filepath.Join(root, device)).medium(); got != want {
			t.Errorf("%s has the medium %q, want %q", device, got, want)
		}
	}
}
