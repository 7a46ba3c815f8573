package cluster

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"time"

	"github.com/localsnap/localsnap/internal/sleep"
)

// fileCheckPeriod is the interval at which a member checks that its files still exist.
const fileCheckPeriod = 10 * time.Second

// WatchFiles keeps [Health].MissingFile current until ctx ends. It returns later if the disk hangs. The member
// continues without its files, because its memory may have the only copy of the metadata.
func (n *Node) WatchFiles(ctx context.Context) {
	log, _ := os.Stat(logPath(n.config)) // if this fails, only a replaced log goes unnoticed
	for last := ""; sleep.For(ctx, fileCheckPeriod) == nil; {
		missing := n.findMissing(log)
		if missing != "" && last == "" {
			n.config.Log.Error("cluster: a file of this server was deleted: back up the metadata before any restart", "file", missing)
		}
		last = missing
		n.missingFile.Store(&missing)
	}
}

// findMissing returns a file or directory without which the member cannot start again, or "". log describes the
// file that the member has opened as its log, and may be nil.
func (n *Node) findMissing(log fs.FileInfo) string {
	now, err := os.Stat(logPath(n.config))
	replaced := err == nil && log != nil && !os.SameFile(now, log)
	if replaced || errors.Is(err, fs.ErrNotExist) {
		return absolute(logPath(n.config))
	}
	if n.disk.JournalIsLost() {
		return absolute(journalPath(n.config))
	}

	first, err := n.disk.FirstIndex() // before the snapshots, because the log is compacted only after a snapshot
	needsSnapshot := err == nil && first != 1 && n.raft.LastIndex() > 0
	if needsSnapshot && n.snapshots.Lacks(max(first, 1)-1) {
		return absolute(snapshotsPath(n.config))
	}
	return ""
}
