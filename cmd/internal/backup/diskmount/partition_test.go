package diskmount

import (
	"encoding/binary"
	"hash/crc32"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/internal/program"
)

// A typical Linux disk has /boot in one partition, and all other files in LVM.
func TestLVMIsReported(t *testing.T) {
	testneed.Root(t)
	t.Parallel()
	if err := Check(); err != nil {
		testneed.Missing(t, "to mount disks: "+err.Error())
	}
	const mib = 1 << 20
	disk := make([]byte, 12*mib)
	for i, sectors := range [][2]uint32{{2048, 8192}, {10240, 8192}} {
		entry := disk[446+16*i:]
		entry[4] = 0x83
		binary.LittleEndian.PutUint32(entry[8:], sectors[0])
		binary.LittleEndian.PutUint32(entry[12:], sectors[1])
	}
	copy(disk[510:], "\x55\xaa")
	label := disk[5*mib+512:][:512] // of a physical volume
	copy(label, "LABELONE\x01")
	copy(label[20:], "\x20\x00\x00\x00LVM2 001"+strings.Repeat("u", 32))
	binary.LittleEndian.PutUint32(label[16:], ^crc32.Update(^uint32(0xf597a6cf), crc32.IEEETable, label[20:]))
	path := filepath.Join(t.TempDir(), "disk")
	if err := os.WriteFile(path, disk, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := program.Run(t.Context(), "mkfs.ext4", "-q", "-F", "-E", "offset=1048576,nodiscard", path, "4M"); err != nil {
		t.Fatal(err)
	}
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	var log strings.Builder
	p, err := choosePartition(t.Context(), int(file.Fd()), 0, slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil || p.number != 1 || !strings.Contains(log.String(), "partition=2 type=LVM2_member") {
		t.Errorf("choosePartition = %+v, %v; it logged %q", p, err, &log)
	}
}
