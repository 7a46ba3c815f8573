package raftguard

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

func TestCommitPacer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := commitPacer{period: 2 * time.Second}
		for second, step := range []struct {
			entries int
			passes  bool
		}{{1, true}, {1, false}, {1, true}, {0, true}} {
			req := raft.AppendEntriesRequest{Entries: make([]*raft.Log, step.entries), LeaderCommitIndex: 7}
			p.pace(&req)
			if passed := req.LeaderCommitIndex == 7; passed != step.passes {
				t.Errorf("after %d s, a request with %d entries has the commit index %d", second, step.entries, req.LeaderCommitIndex)
			}
			time.Sleep(time.Second)
		}
	})
}
