package job

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/flock"
	"github.com/localsnap/localsnap/internal/quote"
)

// A job holds its directory from before its mount until its end, even if it has no disk. Otherwise a second job could
// mount its draft there, and would save the first one's files.
//
// A hold is a directory beside the marks, so it needs no cluster. The job's holder locks it. A background job has no
// process, so it leaves its terms in the hold instead.

const (
	holdPrefix = "hold-"
	termsFile  = "terms"
	placeFile  = "place" // has the result of placeOf
	// holdWait gives the holder of a canceled job a moment to exit.
	holdWait = 2 * time.Second
)

// backgroundTerms describe a background job. They apply for as long as its mark exists.
type backgroundTerms struct {
	Mark string
	// HeldUntil is when a job without a disk expires, as the time since the boot. A disk guards its directory itself.
	HeldUntil time.Duration
	Save      SavePlan
}

// A hold is the locked hold of one directory.
type hold struct{ lock *os.File }

// placeOf identifies a directory. Jobs in different mount namespaces can use the same path.
func placeOf(dir string) string {
	namespace, _ := os.Readlink("/proc/self/ns/mnt") // without it, all namespaces share the hold
	return namespace + physicalPath(dir)
}

// holdOf returns the path of the hold for dir.
func holdOf(dir string) string {
	return filepath.Join(marks, fmt.Sprintf("%s%x", holdPrefix, sha256.Sum256([]byte(placeOf(dir)))))
}

func allHolds() []string {
	paths, _ := filepath.Glob(filepath.Join(marks, holdPrefix+"*")) // fails only for a malformed pattern
	return paths
}

// physicalPath resolves the symbolic links in an absolute path, as far as it exists and works.
func physicalPath(path string) string {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	if parent := filepath.Dir(path); parent != path {
		return filepath.Join(physicalPath(parent), filepath.Base(path))
	}
	return path
}

func sinceBoot() time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &now) // cannot fail for this clock
	return time.Duration(now.Nano())
}

// holdDirectory fails if another job holds dir.
func holdDirectory(ctx context.Context, dir string) (hold, error) {
	h, err := lockHold(ctx, holdOf(dir))
	if errors.Is(err, context.DeadlineExceeded) {
		return h, fmt.Errorf("another job is using %s: give each job a directory of its own", dir)
	}
	if err != nil {
		return h, err
	}

	if h.hasJobWithoutDisk() {
		h.release()
		return h, fmt.Errorf("a background job without a disk is using %s: use another directory, or run localsnap detach %s", dir, quote.Argument(dir))
	}

	err = os.WriteFile(filepath.Join(h.lock.Name(), placeFile), []byte(placeOf(dir)), 0o600)
	if err := cmp.Or(err, h.recordSites(dir)); err != nil {
		h.release()
		return h, err
	}
	return h, nil
}

// hasJobWithoutDisk reports whether a background job without a disk has the hold, and has not expired.
func (h hold) hasJobWithoutDisk() bool {
	_, found := jobWithoutDisk(h.lock.Name())
	return found
}

// jobWithoutDisk returns the save plan of the background job that has the hold at path, if that job has no disk
// and has not expired. The caller need not lock the hold.
func jobWithoutDisk(path string) (plan SavePlan, found bool) {
	terms, apply := readTerms(path)
	return terms.Save, apply && sinceBoot() < terms.HeldUntil
}

// WithoutDisk returns the directories of a volume's background jobs that have no disk, and have not expired.
func WithoutDisk(volume string) (dirs []string) {
	for _, path := range allHolds() {
		plan, found := jobWithoutDisk(path)
		if found && plan.Volume == volume && holdOf(plan.Mount) == path {
			dirs = append(dirs, plan.Mount)
		}
	}
	return dirs
}

// checkNoJobBelow fails if a mount at dir would cover the directory of another job, and so receive that job's files.
func checkNoJobBelow(ctx context.Context, dir string) error {
	top := placeOf(dir) + "/"
	for _, path := range allHolds() {
		place, _ := os.ReadFile(filepath.Join(path, placeFile)) // missing if the job has just begun or ended
		rest, isBelow := strings.CutPrefix(string(place), top)
		if below := filepath.Join(dir, rest); isBelow && isHeld(ctx, below) {
			return fmt.Errorf("a disk at %s would cover %s, which another job is using: use another directory, or end that job", dir, below)
		}
	}

	s, _ := sitesOf(dir)
	return s.checkReachesNoJob(ctx, dir)
}

func isHeld(ctx context.Context, dir string) bool {
	h, err := holdDirectory(context.WithoutCancel(ctx), dir)
	if err != nil {
		return true
	}
	defer h.release()

	hasDisk, _ := mountinfo.Mounted(dir) // fails if the directory is gone
	return hasDisk
}

func lockHold(ctx context.Context, path string) (hold, error) {
	if err := makeMarks(); err != nil {
		return hold{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, holdWait)
	defer cancel()

	for ctx.Err() == nil {
		if err := os.Mkdir(path, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
			return hold{}, err
		}
		lock, err := flock.OpenDir(ctx, path)
		if removedMeanwhile := errors.Is(err, fs.ErrNotExist); !removedMeanwhile {
			return hold{lock}, err
		}
	}
	return hold{}, context.Cause(ctx)
}

// readTerms returns the terms in a hold, and whether they apply.
func readTerms(path string) (terms backgroundTerms, apply bool) {
	text, _ := os.ReadFile(filepath.Join(path, termsFile)) // only a background job that has begun has complete terms
	if json.Unmarshal(text, &terms) != nil {
		return backgroundTerms{}, false
	}
	_, err := os.Stat(terms.Mark)
	return terms, err == nil
}

func (h hold) leave(terms backgroundTerms) error {
	text, err := json.Marshal(terms)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(h.lock.Name(), termsFile), text, 0o600)
}

// release unlocks the hold, and removes it unless a background job needs it.
func (h hold) release() {
	if _, apply := readTerms(h.lock.Name()); !apply {
		os.RemoveAll(h.lock.Name())
	}
	flock.Close(h.lock)
}

// removeEndedHolds removes the holds of the jobs that were killed or detached.
func removeEndedHolds() {
	noWait, cancel := context.WithCancel(context.Background())
	cancel()

	for _, path := range allHolds() {
		if lock, err := flock.OpenDir(noWait, path); err == nil {
			hold{lock}.release()
		}
	}
}
