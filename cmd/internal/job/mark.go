package job

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
)

// A background job leaves a mark for its directory, which holds its Saving. A later detach reads the mark, because the
// records of the disks do not suffice: only root can read them, and a job with TrySave may have no disk at all.
var marks = "/run/localsnap-jobs"

func markOf(dir string) string {
	dir, _ = filepath.Abs(dir) // without a working directory, no mark matches
	return filepath.Join(marks, fmt.Sprintf("%x", sha256.Sum256([]byte(physicalPath(dir)))))
}

// makeMarks creates the directory of the marks, which all users can read, whatever the umask is.
func makeMarks() error {
	if err := os.MkdirAll(marks, 0o755); err != nil {
		return err
	}
	return os.Chmod(marks, 0o755)
}

func writeMark(dir string, saving Saving) error {
	if err := os.WriteFile(markOf(dir), []byte(saving), 0o644); err != nil {
		return err
	}
	return os.Chmod(markOf(dir), 0o644)
}

// Marked reports whether dir belongs to a background job, and how that job saves.
func Marked(dir string) (saving Saving, marked bool) {
	text, err := os.ReadFile(markOf(dir))
	return Saving(text), err == nil
}

// Unmark ends the background job of dir, if there is one. Its disk must be gone.
func Unmark(dir string) {
	os.Remove(markOf(dir))
	removeEndedHolds()
}
