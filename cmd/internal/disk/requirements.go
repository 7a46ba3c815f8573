package disk

import "github.com/localsnap/localsnap/internal/program"

// Missing returns what this machine lacks to attach disks, and to create and grow a file system
// of the given type. It checks the requirements of Fuse disks if useFuse is set.
func Missing(useFuse bool, fileSystem string) (missing []error) {
	if err := (Disk{Fuse: useFuse}).driver().check(); err != nil {
		missing = append(missing, err)
	}
	how, ok := fileSystems[fileSystem]
	if !ok {
		return missing
	}
	for _, name := range []string{how.mkfs[0], how.grow("", "")[0]} {
		if _, err := program.Find(name); err != nil {
			missing = append(missing, err)
		}
	}
	return missing
}
