package udev

import (
	"fmt"
	"os"
	"os/exec"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// probeMapping has udevadm apply the rules in $RULES to a made-up mapping named $1, whose disk has the
// backend $2. With a third argument, the machine has no shell. It runs in a new mount namespace.
//
// On Debian 13, udevadm test runs no program except a few of its own. The shell therefore gets the name of one.
const probeMapping = `
for dir in /sys /run /etc/udev /lib/udev; do mount -t tmpfs test $dir; done
mkdir -p /run/udev/rules.d /sys/class/block /sys/devices/virtual/block/dm-0/dm /sys/devices/virtual/block/dm-0/slaves/nbd0
ln -s /bin/sh /lib/udev/scsi_id
printf %s "$RULES" | sed 's|PROGRAM="/bin/sh |PROGRAM="scsi_id |' >/run/udev/rules.d/59-test.rules
cd /sys/devices/virtual/block/dm-0
ln -s ../../../../class/block subsystem
touch uevent
echo "$1" >dm/name
echo "$2" >slaves/nbd0/backend
cp "$(command -v udevadm)" /run
if [ -n "$3" ]; then mount -t tmpfs test /bin; fi
SYSTEMD_DEVICE_VERIFY_SYSFS=0 exec /run/udevadm test "$PWD"
`

// udev's patterns are those of a shell, and their "*" also matches a slash. The disks here need no such match.
func TestRulesMatchOnlyTheirDirectory(t *testing.T) {
	directories := []string{"/kubernetes", "/kubernetes2", "/team/a b", `/quote"`, "/*", "/[k]ubernetes"}
	backend := regexp.MustCompile(`ATTRS\{backend\}=="([^"]*)",`)
	files := make(map[string]bool)

	for _, own := range directories {
		file, content := rulesFor(own)
		files[file] = true
		pattern := backend.FindSubmatch(content)
		if pattern == nil {
			t.Fatalf("the rules of %s match no backend:\n%s", own, content)
		}
		for _, other := range directories {
			name := "by-localsnap/" + disk.NameOf(other+"/vm")
			if matches, err := path.Match(string(pattern[1]), name); err != nil || matches != (other == own) {
				t.Errorf("the pattern %s of %s matches %s: %v, %v", pattern[1], own, name, matches, err)
			}
		}
	}

	if len(files) != len(directories) {
		t.Errorf("%d directories share %d files", len(directories), len(files))
	}
}

func TestRulesHideMappings(t *testing.T) {
	testneed.Root(t)
	testneed.Programs(t, "udevadm")
	t.Parallel()
	const ours, other = "luks by-localsnap/kubernetes/vm", "luks by-localsnap/team/db"
	for _, c := range []struct {
		name, backend, noShell string
		hidden                 bool
	}{
		{"localsnap-1", ours, "", true},
		{"localsnap-1", other, "", false},
		{"localsnap-1", ours, "no shell", true},
		{"luks2-STATE", "", "no shell", false},
	} {
		probe := exec.Command("unshare", "--mount", "sh", "-ec", probeMapping, "sh", c.name, c.backend, c.noShell)
		probe.Env = append(os.Environ(), "RULES="+fmt.Sprintf(rules, "by-localsnap/kubernetes/*"))
		out, err := probe.CombinedOutput()
		if hidden := strings.Contains(string(out), "DM_UDEV_DISABLE_DISK_RULES_FLAG=1"); err != nil || hidden != c.hidden {
			t.Errorf("%+v: hidden is %v, %v:\n%s", c, hidden, err, out)
		}
	}
}
