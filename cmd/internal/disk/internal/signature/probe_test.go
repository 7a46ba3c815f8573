package signature

import (
	"os"
	"path/filepath"
	"testing"
)

func TestPlainFileSystemLeavesDoubtsToBlkid(t *testing.T) {
	const ext4, btrfs = "\x53\xef", "_BHRfS_M"
	for _, c := range []struct {
		magics map[int]string
		want   string
	}{
		{map[int]string{1080: ext4}, "ext4"},
		{map[int]string{0: "XFSB"}, "xfs"},
		{map[int]string{65600: btrfs}, "btrfs"},
		{nil, ""},
		{map[int]string{0: "hsqs"}, ""},
		{map[int]string{0: "hsqs", 1080: ext4}, ""},
		{map[int]string{510: "\x55\xaa", 1080: ext4}, ""},
		{map[int]string{1080: ext4, 65600: btrfs}, ""},
		{map[int]string{0: luksMagic}, ""},
	} {
		content := make([]byte, signatureRange)
		for offset, magic := range c.magics {
			copy(content[offset:], magic)
		}
		device := filepath.Join(t.TempDir(), "device")
		if err := os.WriteFile(device, content, 0o600); err != nil {
			t.Fatal(err)
		}

		if got := PlainFileSystem(device); got != c.want {
			t.Errorf("%#v: got %q, want %q", c.magics, got, c.want)
		}
	}
}
