package signature

import (
	"encoding/binary"
	"testing"
)

func TestDetectSectorSize(t *testing.T) {
	t.Parallel()
	const size = 64 << 20
	entry := func(kind byte, start, length uint32) string {
		b := []byte{0, 0, 0, 0, kind, 0, 0, 0}
		return string(binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(b, start), length))
	}
	const boot = "\x55\xaa"
	for name, tt := range map[string]struct {
		content map[int64]string
		want    int
	}{
		"empty":                     {nil, 512},
		"xfs":                       {map[int64]string{0: "XFSB"}, 512},
		"GPT 512":                   {map[int64]string{446: entry(0xee, 1, 9), 510: boot, 512: "EFI PART"}, 512},
		"GPT 4096":                  {map[int64]string{446: entry(0xee, 1, 9), 510: boot, 4096: "EFI PART"}, 4096},
		"MBR too large for 4096":    {map[int64]string{446: entry(0x83, 256, 100000), 510: boot}, 512},
		"MBR 512 with content":      {map[int64]string{446: entry(0x83, 256, 1000), 510: boot, 256 * 512: "XFSB"}, 512},
		"MBR 4096 with content":     {map[int64]string{446: entry(0x83, 2048, 1000), 510: boot, 2048 * 4096: "XFSB"}, 4096},
		"MBR 512, empty partition":  {map[int64]string{446: entry(0x83, 2048, 1000), 510: boot}, 512},
		"MBR 4096, empty partition": {map[int64]string{446: entry(0x83, 256, 1000), 510: boot}, 4096},
		"NTFS 512":                  {map[int64]string{3: "NTFS    \x00\x02", 510: boot}, 512},
		"NTFS 4096":                 {map[int64]string{3: "NTFS    \x00\x10", 510: boot}, 4096},
	} {
		got, err := detectSectorSize(size, func(off, n int64) ([]byte, error) {
			data := make([]byte, n)
			for at, text := range tt.content {
				if off <= at && at < off+n {
					copy(data[at-off:], text)
				}
			}
			return data, nil
		})
		if got != tt.want || err != nil {
			t.Errorf("%s: sector size = %d, %v, want %d", name, got, err, tt.want)
		}
	}
}
