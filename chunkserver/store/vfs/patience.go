package vfs

import (
	"errors"
	"log/slog"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Patience is what somebody has who needs a file descriptor while the process, or the
// machine, has none left.
type Patience struct {
	Log  *slog.Logger
	Shed func() // closes what needn't be open
}

const (
	// longestWait bounds the wait for a file descriptor. A caller that gets none for so long does
	// better to begin anew.
	longestWait  = time.Minute
	longestPause = 100 * time.Millisecond
)

// Patiently calls open until it no longer fails for want of a file descriptor.
func Patiently[T any](p Patience, open func() (T, error)) (T, error) {
	began, told := time.Now(), false
	for pause := time.Millisecond; ; pause = min(2*pause, longestPause) {
		opened, err := open()
		if !WantsDescriptor(err) || time.Since(began) > longestWait {
			return opened, err
		}
		if pause == longestPause && !told {
			p.Log.Warn("waiting for a file descriptor", "err", err)
			told = true
		}
		p.Shed()
		time.Sleep(pause)
	}
}

// WantsDescriptor reports whether something failed only as it could not be opened now.
func WantsDescriptor(err error) bool {
	return errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE)
}

// Patient is a file system on which nothing fails for want of a file descriptor. Only what
// has opened nothing is tried again: a sync that has failed never is.
type Patient struct {
	FS
	Patience
}

func (p *Patient) Open(name string) (File, error) {
	return Patiently(p.Patience, func() (File, error) { return p.FS.Open(name) })
}

func (p *Patient) OpenLog(name string) (Log, error) {
	return Patiently(p.Patience, func() (Log, error) { return p.FS.OpenLog(name) })
}

func (p *Patient) Create(name string) (File, error) {
	return Patiently(p.Patience, func() (File, error) { return p.FS.Create(name) })
}

func (p *Patient) List(dir string) ([]string, error) {
	return Patiently(p.Patience, func() ([]string, error) { return p.FS.List(dir) })
}

func (p *Patient) SyncDir(dir string) error {
	_, err := Patiently(p.Patience, func() (none struct{}, err error) { return none, p.FS.SyncDir(dir) })
	return err
}

func (p *Patient) Database(name string) (*os.File, error) {
	return Patiently(p.Patience, func() (*os.File, error) { return p.FS.Database(name) })
}
