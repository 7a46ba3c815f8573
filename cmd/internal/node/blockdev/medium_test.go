package blockdev

import (
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"
)

func TestMedium(t *testing.T) {
	one, zero := &fstest.MapFile{Data: []byte("1\n")}, &fstest.MapFile{Data: []byte("0\n")}
	text := func(s string) *fstest.MapFile { return &fstest.MapFile{Data: []byte(s + "\n")} }
	link := func(device string) *fstest.MapFile {
		return &fstest.MapFile{Data: []byte("../../" + device), Mode: os.ModeSymlink}
	}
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
		"virtual/block/loop1/queue/rotational":   one,
		"vbd-768/xvda/queue/rotational":          zero,
		"virtio2/vdb/queue/rotational":           zero,

		"host1/perc/queue/rotational":                 one,
		"host1/perc/device/vendor":                    text("DELL"),
		"host1/flash/queue/rotational":                zero,
		"host1/flash/device/vendor":                   text("DELL"),
		"host1/jbod/queue/rotational":                 one,
		"host1/jbod/device/vendor":                    text("SEAGATE "),
		"host2/end_device-2:0/sas/queue/rotational":   one,
		"host2/end_device-2:1/array/queue/rotational": one,
		"host2/end_device-2:1/array/device/model":     text("LOGICAL VOLUME  "),
		"host3/session1/iscsi/queue/rotational":       one,
		"usb1/bridge/queue/rotational":                one,
		"usb1/bridge/device/vendor":                   text("TOSHIBA"),
		"ata3/emulated/queue/rotational":              zero,
		"ata3/emulated/device/model":                  text("QEMU HARDDISK"),
		"nvme0/ebs/queue/rotational":                  zero,
		"nvme0/ebs/device/model":                      text("Amazon Elastic Block Store"),

		"md0/queue/rotational":    one,
		"md0/slaves/sda1":         link("ata1/sda/sda1"),
		"md0/slaves/jbod":         link("host1/jbod"),
		"crypt/queue/rotational":  one,
		"crypt/slaves/md0":        link("md0"),
		"cached/queue/rotational": one,
		"cached/slaves/sda":       link("ata1/sda"),
		"cached/slaves/sdb":       link("ata2/sdb"),
	})
	if err != nil {
		t.Fatal(err)
	}
	for device, want := range map[string]string{
		"ata1/sda": "hdd", "ata1/sda/sda1": "hdd", "ata2/sdb": "ssd", "host0/sdc": "", "virtio1/vda": "", "dm-0": "", "absent": "",
		"virtual/block/loop0": "", "virtual/block/bcache0": "", "virtual/block/dm-1": "ssd",
		"virtual/block/loop1": "", "vbd-768/xvda": "", "virtio2/vdb": "ssd", "ata3/emulated": "", "nvme0/ebs": "",
		"host1/perc": "", "host1/flash": "ssd", "host1/jbod": "hdd", "host2/end_device-2:0/sas": "hdd", "host2/end_device-2:1/array": "",
		"host3/session1/iscsi": "", "usb1/bridge": "", "md0": "hdd", "crypt": "hdd", "cached": "",
	} {
		if got := sysfs(filepath.Join(root, device)).medium(); got != want {
			t.Errorf("%s has the medium %q, want %q", device, got, want)
		}
	}
}
