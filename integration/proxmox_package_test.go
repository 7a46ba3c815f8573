package integration

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// The files of localsnap-proxmox exist, and its installation adds one rule to LVM's filter.
func TestProxmoxPackage(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	config, err := os.ReadFile("../deploy/proxmox/nfpm.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range regexp.MustCompile(`deploy/[\w./-]+`).FindAllString(string(config), -1) {
		if _, err := os.Stat("../" + file); err != nil {
			t.Error(err)
		}
	}
	const rule = `"r|/dev/nbd.*|"`
	for before, want := range map[string]string{
		`  global_filter=["r|/dev/zd.*|"]`: `  global_filter=[` + rule + `,"r|/dev/zd.*|"]`,
		`  # global_filter = [ "a|.*|" ]`:  "\tglobal_filter=[" + rule + "]",
		`  global_filter = "r|/dev/zd.*|"`: `  global_filter = "r|/dev/zd.*|"`, // left to the administrator
	} {
		dir, nothing := t.TempDir(), &fstest.MapFile{Data: []byte("#!/bin/sh\n"), Mode: 0o755}
		err := os.CopyFS(dir, fstest.MapFS{
			"lvm.conf":  {Data: []byte(before + "\n")},
			"lvmconfig": {Data: []byte("#!/bin/sh\ngrep -v '#' $LVM_SYSTEM_DIR/lvm.conf\n"), Mode: 0o755},
			"systemctl": nothing, "udevadm": nothing, "modprobe": nothing,
		})
		if err != nil {
			t.Fatal(err)
		}
		for range 2 {
			install := exec.CommandContext(t.Context(), "sh", "../deploy/proxmox/postinstall.sh", "configure")
			install.Env = []string{"PATH=" + dir + ":/usr/bin:/bin", "LVM_SYSTEM_DIR=" + dir}
			if out, err := install.CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
		}
		if after, err := os.ReadFile(filepath.Join(dir, "lvm.conf")); err != nil || strings.Count(string(after), want+"\n") != 1 {
			t.Errorf("%s becomes %s, %v; want %s", before, after, err, want)
		}
	}
}
