package blockdev

import (
	"os"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/moby/sys/mountinfo"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

// Each device but sda has one reason not to be listed.
func TestUnused(t *testing.T) {
	files := fstest.MapFS{}
	write := func(path, text string) { files[path] = &fstest.MapFile{Data: []byte(text + "\n")} }
	for _, name := range strings.Fields("sda small readonly hidden parted held swap mounted elsewhere btrfs lvm gpt sr0 rbd0") {
		write("sys/block/"+name+"/size", "8388608")
		write("sys/block/"+name+"/dev", name)
		write("sys/block/"+name+"/device/model", "Model")
	}
	write("sys/block/sda/queue/rotational", "0")
	write("run/udev/data/bsda", "E:ID_FS_TYPE=")
	write("sys/block/nbd0/size", "8388608")
	write("sys/block/small/size", "2048")
	write("sys/block/readonly/ro", "1")
	write("sys/block/hidden/hidden", "1")
	write("sys/block/parted/parted1/partition", "1")
	write("sys/block/held/holders/md0", "")
	write("proc/swaps", "Filename Type\n/dev/swap partition")
	write("sys/fs/ext4/elsewhere/errors_count", "0")
	write("sys/fs/btrfs/uuid/devices/btrfs", "")
	write("run/udev/data/blvm", "E:ID_FS_USAGE=raid")
	write("run/udev/data/bgpt", "E:ID_PART_TABLE_TYPE=gpt")
	root := t.TempDir()
	if err := os.CopyFS(root, files); err != nil {
		t.Fatal(err)
	}
	want := []inventory.UnusedDevice{{Hardware: inventory.Hardware{Device: "/dev/sda", Model: "Model"}, Size: 4 << 30, Medium: "ssd"}}
	if got := unusedBelow(root, []*mountinfo.Info{{Source: "/dev/mounted"}}); !slices.Equal(got, want) {
		t.Errorf("the unused devices are %v, want %v", got, want)
	}
}
