package proxmox

import (
	"cmp"
	"fmt"
	"path"
	"regexp"
	"strconv"
	"strings"

	"github.com/localsnap/localsnap/api/client"
)

// baseSnapshot holds the content of a template. Guests and clones never read the template's head.
const baseSnapshot = "__base__"

// These patterns allow only characters that a disk's path keeps unescaped, so that the Perl module
// can compute that path.
var (
	volumePattern    = regexp.MustCompile(`^(?:(base-\d+-[\w.-]+)/)?((vm|base)-(\d+)-([\w.-]+))$`)
	fleecingPattern  = regexp.MustCompile(`^fleece-\d+$`)
	snapshotPattern  = regexp.MustCompile(`^[\w.-]*$`)
	directoryPattern = regexp.MustCompile(`^(/\w[\w.-]*)+$`)
)

// These lengths keep a name from being shortened in a disk's path, or in /RecycleBin.
const (
	maxVolumeName   = 160
	maxSnapshotName = 64
	maxDirectory    = 255
)

func checkNames(dir, snapshot string) error {
	switch {
	case len(dir) > maxDirectory || !directoryPattern.MatchString(dir):
		return fmt.Errorf("invalid directory %.200q: use an absolute path of up to %d letters, digits, _, . and -, such as /proxmox/guests", dir, maxDirectory)
	case len(snapshot) > maxSnapshotName || !snapshotPattern.MatchString(snapshot):
		return fmt.Errorf("invalid snapshot name %.200q: use up to %d letters, digits, _, . and -", snapshot, maxSnapshotName)
	}
	return nil
}

// volume is a parsed name, such as vm-100-disk-0, or base-100-disk-0/vm-101-disk-0 for a linked clone.
type volume struct {
	parent   string // the template of a linked clone
	name     string
	path     string
	guest    uint32
	role     string // what follows the guest's ID, such as disk-0 or cloudinit
	template bool
}

func (s *Storage) parse(name string) (volume, error) {
	parts := volumePattern.FindStringSubmatch(name)
	if parts == nil || len(parts[2]) > maxVolumeName {
		return volume{}, fmt.Errorf("invalid volume name %.300q: use up to %d letters, digits, _, . and -, as in vm-100-disk-0", name, maxVolumeName)
	}
	guest, err := strconv.ParseUint(parts[4], 10, 32)
	return volume{parent: parts[1], name: parts[2], path: path.Join(s.Dir, parts[2]), guest: uint32(guest), role: parts[5], template: parts[3] == "base"}, err
}

// String returns the name by which Proxmox knows the volume.
func (v volume) String() string { return path.Join(v.parent, v.name) }

// opened returns the snapshot that is opened when Proxmox asks for one, or for the head with "".
func (v volume) opened(snapshot string) string {
	if v.template {
		return cmp.Or(snapshot, baseSnapshot)
	}
	return snapshot
}

// at returns PATH@SNAPSHOT, or PATH for the head.
func (v volume) at(snapshot string) string { return strings.TrimSuffix(v.path+"@"+snapshot, "@") }

// scratch reports whether the volume holds saved memory or the fleecing data of a backup. Neither is of
// any use after its deletion.
func (v volume) scratch() bool {
	return strings.HasPrefix(v.role, "state-") || v.fleecing()
}

// fleecing reports whether vzdump has created the volume for the duration of one backup.
func (v volume) fleecing() bool { return fleecingPattern.MatchString(v.role) }

// freeName returns the first name of a guest's disk that is not among files. It also avoids the name of a
// template, which the disk may become.
func freeName(files []client.FileInfo, guest uint32) string {
	taken := make(map[string]bool)
	for _, f := range files {
		taken[path.Base(f.File)] = true
	}
	for i := 0; ; i++ {
		name := fmt.Sprintf("%d-disk-%d", guest, i)
		if !taken["vm-"+name] && !taken["base-"+name] {
			return "vm-" + name
		}
	}
}

// asTemplate returns the name that a disk gets when it becomes a template.
func asTemplate(name string) string { return "base" + strings.TrimPrefix(name, "vm") }
