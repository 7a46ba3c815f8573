package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/flock"
)

// A member's directory may be a mount point, so no rename can replace it as a whole. A Replacement therefore works
// inside the directory, in these steps:
//
//  1. The caller creates the new files in stagingDir. A member ignores them, and so does the next Replacement.
//  2. Commit writes planFile. From now on no member starts in the directory, because it could find a mixture of files.
//  3. Finish moves the old files into lost+found, and records that in planFile.
//  4. Finish moves the new files into the directory, and deletes planFile.
//
// After a crash, a second Finish continues with the step that planFile names.
const (
	replacementPrefix = "replacement."
	stagingDir        = replacementPrefix + "tmp"
	planFile          = replacementPrefix + "json"
)

// A Replacement replaces the files of a stopped member, and keeps the old ones.
type Replacement struct {
	dir  string
	lock *os.File

	afterChange func() // tests interrupt the replacement here
}

type replacementPlan struct {
	Aside   string // the directory for the old files, relative to the member's
	Emptied bool   // all old files are there
}

// OpenReplacement locks a member's directory against other replacements and restores. The member may still run.
func OpenReplacement(dir string) (*Replacement, error) {
	lock, err := lockForRestore(dir)
	if err != nil {
		return nil, err
	}
	return &Replacement{dir: dir, lock: lock, afterChange: func() {}}, nil
}

// Close deletes the staged files unless they are committed, and unlocks the directory.
func (r *Replacement) Close() error {
	var err error
	if !r.Committed() {
		err = os.RemoveAll(r.path(stagingDir))
	}
	return errors.Join(err, flock.Close(r.lock))
}

func (r *Replacement) path(name string) string { return filepath.Join(r.dir, name) }

// Committed reports whether the directory waits for Finish. A directory that cannot be read counts as waiting.
func (r *Replacement) Committed() bool {
	_, err := os.Stat(r.path(planFile))
	return !errors.Is(err, fs.ErrNotExist)
}

// checkNoReplacement returns an error if a Replacement in dir has been committed, and has not finished.
func checkNoReplacement(dir string) error {
	if _, err := os.Stat(filepath.Join(dir, planFile)); err == nil {
		return errors.New("localsnap node restore was interrupted in this directory: repeat that command")
	}
	return nil
}

// Stage returns an empty directory for the new files. If it stays empty, the member starts over without any files.
func (r *Replacement) Stage() (string, error) {
	if err := checkNoReplacement(r.dir); err != nil {
		return "", err
	}

	staging := r.path(stagingDir)
	if err := os.RemoveAll(staging); err != nil {
		return "", err
	}
	return staging, durable.MkdirAll(staging, 0o700)
}

// Commit decides the replacement. The member must be stopped, and the staged files must be durable.
func (r *Replacement) Commit(now time.Time) error {
	for ; ; now = now.Add(time.Second) { // an earlier replacement may have the name
		aside := filepath.Join("lost+found", now.UTC().Format("20060102-150405"))
		_, err := os.Lstat(r.path(aside))
		if errors.Is(err, fs.ErrNotExist) {
			return r.writePlan(replacementPlan{Aside: aside})
		}
		if err != nil {
			return err
		}
	}
}

func (r *Replacement) writePlan(plan replacementPlan) error {
	defer r.afterChange()
	data, _ := json.Marshal(plan) // it has only plain values
	return durable.WriteFile(r.path(planFile), data)
}

// Finish completes a committed replacement. It returns the directory with the old files, or "" if there were none.
func (r *Replacement) Finish() (aside string, _ error) {
	var plan replacementPlan
	data, err := os.ReadFile(r.path(planFile))
	if err != nil {
		return "", err
	}
	if err := json.Unmarshal(data, &plan); err != nil || !filepath.IsLocal(plan.Aside) {
		return "", fmt.Errorf("%s is corrupt: move the content of %s elsewhere, and restore again", r.path(planFile), r.dir)
	}
	aside = r.path(plan.Aside)

	if !plan.Emptied {
		if err := r.moveFiles(r.dir, aside); err != nil {
			return "", err
		}
		plan.Emptied = true
		if err := r.writePlan(plan); err != nil {
			return "", err
		}
	}

	if err := r.moveFiles(r.path(stagingDir), r.dir); err != nil {
		return "", err
	}
	if err := os.Remove(r.path(planFile)); err != nil {
		return "", err
	}
	if err := r.lock.Sync(); err != nil {
		return "", err
	}
	r.afterChange()

	if _, err := os.Stat(aside); err != nil {
		return "", nil
	}
	return aside, nil
}

// moveFiles moves a member's files to another directory, which it creates if there are any.
func (r *Replacement) moveFiles(from, to string) error {
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}

	for _, entry := range entries {
		name := entry.Name()
		if belongsToNoMember(name) || strings.HasPrefix(name, replacementPrefix) {
			continue
		}
		if err := durable.MkdirAll(to, 0o700); err != nil {
			return err
		}
		if err := durable.Replace(filepath.Join(from, name), filepath.Join(to, name)); err != nil {
			return err
		}
		r.afterChange()
	}
	return nil
}
