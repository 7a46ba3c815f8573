package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A member whose files are deleted reports that to the others, and continues.
func TestDeletedFiles(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for pattern, want := range map[string]string{
		"fsm.db": "", "raft.db": "raft.db", "raft.db.journal": "raft.db.journal", "*": "raft.db",
		"snapshots": "snapshots", "snapshots/*": "snapshots", "snapshots/*/state.bin": "snapshots",
	} {
		t.Run(pattern, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c := newTrio(t)
				for i := range c.config {
					c.config[i].SnapshotAfter = 4
				}
				c.startAll()
				fill := func(from uint64) {
					for i := from; i < from+10; i++ {
						c.put(i, fmt.Sprint(i))
					}
					c.settled()
				}
				fill(0)
				c.snapshots()
				c.awaitJournal(0)

				paths, err := filepath.Glob(filepath.Join(c.config[0].Dir, pattern))
				for _, path := range paths {
					err = errors.Join(err, os.RemoveAll(path))
				}
				if err != nil {
					t.Fatal(err)
				}
				ctx, cancel := context.WithTimeout(t.Context(), fileCheckPeriod+time.Second)
				defer cancel()
				c.node[0].WatchFiles(ctx)

				fill(10)
				_ = c.node[0].raft.Snapshot().Error() // its failure must not stop the member
				fill(20)
				if want != "" {
					want = filepath.Join(c.config[0].Dir, want)
				}
				if h := c.node[1].Members(t.Context())[0].Health; h == nil || h.MissingFile != want {
					t.Errorf("the member reports %+v, want the missing file %q", h, want)
				}
			})
		})
	}
}
