package doctor

import (
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

func (e *Evidence) postponeExpiry(d time.Duration) {
	db := client.FileInfo{File: "/db", Expires: uint64(e.Now.Add(-d).UnixMicro()), ExpiryPostponed: "/db has a schedule"}
	e.Expired = client.OverdueClonesReply{TotalCount: 3, FileInfos: []client.FileInfo{db}}
}

func TestOverdueClonesWarnAfterAnHour(t *testing.T) {
	t.Parallel()
	for overdue, want := range map[time.Duration]Severity{59 * time.Minute: Note, time.Hour: Warning} {
		e := onNodes(systemd)
		e.postponeExpiry(overdue)
		found := slices.DeleteFunc(Judge(e), func(f Finding) bool { return f.Check != "overdue-clones" })
		if len(found) != 1 || found[0].Severity != want || found[0].What != "3 expired clones still exist: /db has a schedule; and 2 more" {
			t.Errorf("after %v: %+v", overdue, found)
		}
	}
}
