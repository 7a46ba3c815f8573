package image

import (
	"encoding/binary"
	"hash/crc32"
	"os"
	"path/filepath"
	"testing"
)

// A VHDX that was not closed is refused with the command that repairs it, and that command works.
func TestVHDXWithLog(t *testing.T) {
	t.Parallel()
	w := newWorkshop(t)
	w.run(t, "to vhdx a.vhdx")
	file := filepath.Join(w.dir, "a.vhdx")
	image, err := os.ReadFile(file)
	check(t, err)

	const logID = "0123456789abcdef"
	le := binary.LittleEndian
	seal := func(block []byte) {
		le.PutUint32(block[4:], 0)
		le.PutUint32(block[4:], crc32.Checksum(block[:4096], crc32.MakeTable(crc32.Castagnoli)))
	}
	for _, header := range [][]byte{image[64<<10:], image[128<<10:]} {
		copy(header[48:], logID)
		seal(header)
	}
	entry := image[le.Uint64(image[64<<10+72:]):][:4096] // of the log; it changes nothing
	clear(entry)
	copy(entry, "loge")
	le.PutUint32(entry[8:], 4096) // its length
	le.PutUint64(entry[16:], 1)   // its sequence number
	copy(entry[32:], logID)
	le.PutUint64(entry[48:], uint64(len(image)))
	le.PutUint64(entry[56:], uint64(len(image)))
	seal(entry)
	check(t, os.WriteFile(file, image, 0o600))

	w.run(t, "gzip -1k a.vhdx")
	w.wantRefusal(t, "a.vhdx", "qemu-img check -r all")
	w.wantRefusal(t, "a.vhdx.gz", "unpacked", "qemu-img check -r all")
	w.run(t, "qemu-img check -r all a.vhdx")
	w.wantDisk(t, "a.vhdx", "")
}
