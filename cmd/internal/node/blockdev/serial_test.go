package blockdev

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/fstest"
)

func TestSerialNumbers(t *testing.T) {
	text := func(s string) *fstest.MapFile { return &fstest.MapFile{Data: []byte(s + "\n")} }
	link := func(target string) *fstest.MapFile {
		return &fstest.MapFile{Data: []byte(target), Mode: os.ModeSymlink}
	}
	root := t.TempDir()
	err := os.CopyFS(root, fstest.MapFS{
		"sda/device/serial":  text("A"),
		"sda/sda1/partition": text("1"),
		"sda/sda2/partition": text("2"),
		"sdb/device/serial":  text("USB"),
		"sdc/device/serial":  text("USB"),
		"nvme/nvme0/serial":  text("N"),
		"nvme0n1/device":     link("../nvme/nvme0"),
		"nvme0n2/device":     link("../nvme/nvme0"),

		"crypt/slaves/sda1": link("../../sda/sda1"),
		"lv/slaves/crypt":   link("../../crypt"),
		"lv/slaves/sda2":    link("../../sda/sda2"),
		"md0/slaves/sda2":   link("../../sda/sda2"),
		"md0/slaves/sdb":    link("../../sdb"),
		"onmd/slaves/md0":   link("../../md0"),
	})
	if err != nil {
		t.Fatal(err)
	}
	for device, want := range map[string]string{"sda": "A", "sda/sda1": "A", "crypt": "A", "lv": "A", "nvme0n2": "N", "md0": "", "onmd": ""} {
		if got := sysfs(filepath.Join(root, device)).bottom().hardware().Serial; got != want {
			t.Errorf("%s has the serial number %q, want %q", device, got, want)
		}
	}
	if got := sysfs(root).ambiguousSerials(); !slices.Equal(got, []string{"USB"}) {
		t.Errorf("the ambiguous serial numbers are %q", got)
	}
}
