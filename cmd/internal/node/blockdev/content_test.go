package blockdev

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// Debian's mke2fs.conf selects the page size. Here, 2048 stands for that of another machine.
func TestFormatIgnoresDefaultBlockSize(t *testing.T) {
	tier.Full(t)
	dir := t.TempDir()
	config, image := filepath.Join(dir, "mke2fs.conf"), filepath.Join(dir, "image")
	const types = "[fs_types]\next4 = {\nfeatures = extent\n}\nlargefile = {\nblocksize = 2048\n}\n"
	if err := errors.Join(os.WriteFile(config, []byte(types), 0o600), os.WriteFile(image, nil, 0o600), os.Truncate(image, 64<<20)); err != nil {
		t.Fatal(err)
	}
	t.Setenv("MKE2FS_CONFIG", config)

	if err := (Device{Path: image}).Format(t.Context(), uuid.New()); err != nil {
		t.Fatal(err)
	}
	size, _, err := run(t.Context(), "blkid", "-p", "-o", "value", "-s", "BLOCK_SIZE", image)
	if err != nil || strings.TrimSpace(string(size)) != "4096" {
		t.Errorf("the block size is %q, %v; want 4096", size, err)
	}
}
