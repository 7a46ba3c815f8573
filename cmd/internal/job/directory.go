package job

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// ResolveDots returns a path without "..", which leads where the kernel would take the given one. filepath.Abs does
// not achieve that if the path or the working directory has a symbolic link.
func ResolveDots(path string) string {
	end := strings.LastIndex("/"+path+"/", "/../")
	if end < 0 {
		return path
	}
	through, rest := path[:end+len("..")], path[end+len(".."):]

	if here, err := syscall.Getwd(); err == nil && !filepath.IsAbs(through) {
		through = here + "/" + through
	}
	resolved, err := filepath.EvalSymlinks(through)
	if err != nil {
		return path
	}
	return filepath.Join(resolved, rest)
}

// coveredDirectory returns this process's working directory if the mount covers it, or else "". A process that stays
// there would work beneath the disk.
func (j *Job) coveredDirectory() string {
	here, err := syscall.Getwd() // os.Getwd would return $PWD, with its symbolic links
	if err != nil || j.Mount == "" {
		return ""
	}
	if below, err := filepath.Rel(physicalPath(j.Mount), here); err != nil || !filepath.IsLocal(below) {
		return ""
	}
	return here
}

// maxCheckedEntries bounds the files that warnOfOwner examines.
const maxCheckedEntries = 32

// warnOfOwner warns if the user cannot write to the top of the disk, because that belongs to another user. For a job
// that wants to save, it also looks at the first entries there.
func (j *Job) warnOfOwner() {
	names := []string{"."}
	if top, err := os.Open(j.Mount); err == nil {
		defer top.Close()
		if j.Saving != Discard {
			entries, _ := top.Readdirnames(maxCheckedEntries) // fails if there are none
			names = append(names, entries...)
		}
	}

	for _, name := range names {
		path := filepath.Join(physicalPath(j.Mount), name)
		var file unix.Stat_t
		if name == "lost+found" || unix.Lstat(path, &file) != nil {
			continue
		}
		if int(file.Uid) != j.UID && errors.Is(unix.Access(path, unix.W_OK), fs.ErrPermission) {
			j.Warn(fmt.Sprintf("UID %d has saved %s, and this job's UID %d cannot write to it: see docs/use/ci.md#runners-with-different-users", file.Uid, path, j.UID))
			return
		}
	}
}
