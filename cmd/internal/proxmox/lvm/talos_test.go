package lvm

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// The real lvmconfig reads the filter that the manual appends to Talos' lvm.conf.
func TestCheckTalos(t *testing.T) {
	t.Setenv("PATH", os.Getenv("PATH")+":/usr/sbin:/sbin")
	if _, err := exec.LookPath("lvmconfig"); err != nil {
		testneed.Missing(t, "lvmconfig in PATH")
	}
	page, err := os.ReadFile("../../../../docs/use/kubevirt.md")
	if err != nil {
		t.Fatal(err)
	}
	filter := string(regexp.MustCompile(`devices \{.*\}`).Find(page))
	const shipped = "backup {\n    backup = 0\n}\n"
	for _, c := range []struct {
		release, config string
		want            error
	}{
		{"NAME=\"Talos\"\nID=talos\n", shipped, errTalos},
		{"ID=talos\n", shipped + `devices { global_filter = ["r|/dev/nbd.*|"] }`, errTalos},
		{"ID=talos\n", shipped + filter, nil},
		{"ID=debian\nVARIANT_ID=talos\n", shipped, nil},
	} {
		dir := t.TempDir()
		t.Setenv("LVM_SYSTEM_DIR", dir)
		release := filepath.Join(dir, "os-release")
		if err := errors.Join(os.WriteFile(release, []byte(c.release), 0o600), os.WriteFile(filepath.Join(dir, "lvm.conf"), []byte(c.config), 0o600)); err != nil {
			t.Fatal(err)
		}
		if err := CheckTalos(t.Context(), release, "/dev/disk/by-localsnap/kubernetes"); !errors.Is(err, c.want) {
			t.Errorf("%q with %q: got %v, want %v", c.release, c.config, err, c.want)
		}
	}
}
