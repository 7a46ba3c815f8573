package vfs

import (
	"errors"
	"log/slog"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/sleep"
)

// Patience configures the retry of an open when the process or the machine is out of file
// descriptors.
type Patience struct {
	Log  *slog.Logger
	Shed func() // closes idle files
}

const (
	// descriptorTimeout is the timeout for getting a file descriptor. After that long, a restart is the
	// better remedy.
	descriptorTimeout = time.Minute
	maxPause          = 100 * time.Millisecond
)

// Patiently retries open with backoff while it fails for lack of a file descriptor, for up to a
// minute.
func Patiently[T any](p Patience, open func() (T, error)) (T, error) {
	began, logged := time.Now(), false
	delays := sleep.Backoff{Min: time.Millisecond, Max: maxPause}
	for {
		opened, err := open()
		if !WantsDescriptor(err) || time.Since(began) > descriptorTimeout {
			return opened, err
		}
		pause := delays.Next()
		if pause == maxPause && !logged {
			p.Log.Warn("waiting for a file descriptor", "err", err)
			logged = true
		}
		p.Shed()
		time.Sleep(pause)
	}
}

// WantsDescriptor reports whether err is EMFILE or ENFILE.
func WantsDescriptor(err error) bool {
	return errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE)
}

// Patient is an FS that retries operations with [Patiently]. Only a failed open is retried, never a
// failed fsync.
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
