package disk

import (
	"log/slog"
	"os"
	"path/filepath"
	"time"
)

const (
	// errorFile holds the error of a remote disk's latest attempt to connect, until one succeeds.
	errorFile = "error"
	// errorLogPause is the least interval between two logged errors of one outage. Their texts can differ in each
	// attempt, and the log is in memory.
	errorLogPause = 10 * time.Second
)

// LastError returns why the latest attempt to connect has failed, or "" if it has not.
func (r Remote) LastError() string {
	text, _ := os.ReadFile(filepath.Join(r.Dir, errorFile)) // a connected disk has no such file
	return string(text)
}

// An outage reports a relay's failed attempts to connect. Its file is best effort, and only for display.
type outage struct {
	dir string // of the disk's record
	log *slog.Logger

	latest   string // the error in the file; empty while there is no outage
	logged   string
	loggedAt time.Time
}

func (o *outage) active() bool { return o.latest != "" }

func (o *outage) fail(err error) {
	text := err.Error()
	if text != o.latest {
		_ = os.WriteFile(filepath.Join(o.dir, errorFile), []byte(text), 0o600)
		o.latest = text
	}

	if text != o.logged && time.Since(o.loggedAt) >= errorLogPause {
		o.log.Warn("cannot connect: I/O on the disk is waiting", "err", err)
		o.logged, o.loggedAt = text, time.Now()
	}
}

func (o *outage) end() {
	_ = os.Remove(filepath.Join(o.dir, errorFile)) // an earlier worker may have left it
	if o.active() {
		o.log.Info("reached the cluster again")
	}
	*o = outage{dir: o.dir, log: o.log}
}
