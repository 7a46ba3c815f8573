// Package udev keeps a Kubernetes node from probing the disks of pods. The node would otherwise assemble
// the RAID arrays of virtual machines, and activate their volume groups.
//
// The rules resemble those in deploy/proxmox. The CSI driver writes them, because such a node has no package of localsnap.
package udev

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/internal/durable"
)

// rulesDir is writable even on an immutable system, and empty after a boot. udev notices new files by itself.
const rulesDir = "/run/udev/rules.d"

// The first rule matches disks and their partitions, and the second the mappings of encrypted disks.
// Only a shell can find the disk of a mapping. On a node without one, such as Talos, the third rule
// matches all of localsnap's mappings.
const rules = `# Written by localsnap csi.
ACTION!="remove", SUBSYSTEM=="block", KERNEL=="nbd*", ATTRS{backend}=="%[1]s", \
  ENV{UDEV_DISABLE_PERSISTENT_STORAGE_RULES_FLAG}="1", ENV{DM_UDEV_DISABLE_OTHER_RULES_FLAG}="1", OPTIONS:="nowatch"
ACTION!="remove", SUBSYSTEM=="block", KERNEL=="dm-*", ATTR{dm/name}=="localsnap-*", \
  PROGRAM="/bin/sh -c 'cat /sys%%p/slaves/*/backend'", RESULT=="luks %[1]s", \
  ENV{DM_UDEV_DISABLE_DISK_RULES_FLAG}="1", ENV{DM_UDEV_DISABLE_OTHER_RULES_FLAG}="1", OPTIONS:="nowatch"
ACTION!="remove", SUBSYSTEM=="block", KERNEL=="dm-*", ATTR{dm/name}=="localsnap-*", TEST!="/bin/sh", \
  ENV{DM_UDEV_DISABLE_DISK_RULES_FLAG}="1", ENV{DM_UDEV_DISABLE_OTHER_RULES_FLAG}="1", OPTIONS:="nowatch"
`

// Hide stops udev from probing the disks of the volumes below a directory of the cluster.
func Hide(directory string) error {
	if err := os.MkdirAll(rulesDir, 0o755); err != nil {
		return err
	}

	file, content := rulesFor(directory)
	return durable.WriteFile(filepath.Join(rulesDir, file), content)
}

// rulesFor returns the name and the content of a directory's file of rules.
func rulesFor(directory string) (file string, content []byte) {
	// The backslash is the only character of a disk's name that is special in a pattern.
	name := strings.ReplaceAll(disk.NameOf(directory), `\`, "?")
	pattern := path.Join("by-localsnap", name, "*")
	return fmt.Sprintf("59-localsnap-csi-%.4x.rules", sha256.Sum256([]byte(pattern))), fmt.Appendf(nil, rules, pattern)
}
