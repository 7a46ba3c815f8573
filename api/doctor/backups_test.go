package doctor

import (
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

func TestBackupFindings(t *testing.T) {
	t.Parallel()
	found := judgeBy("backups", new(Evidence))
	if len(found) > 0 {
		t.Errorf("without backups: %+v", found)
	}
	found = judgeBy("backups", &Evidence{Backups: client.OverdueBackupsReply{TotalCount: 3, Missing: 1, Pending: 4, FileInfos: []client.FileInfo{{File: "/a"}, {File: "/b"}}}})
	if len(found) != 2 || found[0].Severity != Warning || found[0].What != "2 volumes have a stale backup, and 1 has none: /a, /b, ..." || found[1].Severity != Note {
		t.Errorf("findings: %+v", found)
	}
}

func TestDoubtfulBackups(t *testing.T) {
	t.Parallel()
	found := judgeBy("doubtful-backups", &Evidence{Backups: client.OverdueBackupsReply{DoubtfulCount: 2, Doubtful: []client.DoubtfulBackups{{File: "/a", Before: 1e6}}}})
	if len(found) != 1 || found[0].What != "backups are doubtful: /a before 1970-01-01T00:00:01Z, ..." {
		t.Errorf("findings: %+v", found)
	}
}

// A restored cluster lists no replicas of a drive until that drive has reported them.
func TestAwaitedDriveMayHoldReplicas(t *testing.T) {
	t.Parallel()
	if risk := (&examination{Evidence: new(Evidence)}).risk(client.Chunkserver{ID: 1, Awaited: true}); !strings.Contains(risk, "may be the only current ones") {
		t.Errorf("the risk is %q", risk)
	}
}

func TestDataLoss(t *testing.T) {
	t.Parallel()
	empty := client.Chunkserver{Address: "a:1", Connected: true}
	for name, c := range map[string]struct {
		chunkservers []client.Chunkserver
		members      []client.CopysetMember
		want         string
	}{
		"removed as lost":   {chunkservers: []client.Chunkserver{empty}, want: "is gone: "},
		"replaced":          {chunkservers: []client.Chunkserver{empty, {Address: "a:1", Awaited: true}}, want: "is gone: "},
		"one is down":       {chunkservers: []client.Chunkserver{empty, {Address: "b:1", Awaited: true}}, want: "unless a drive that is down (1 in all)"},
		"one survived":      {chunkservers: []client.Chunkserver{empty, {Address: "b:1", Awaited: true, Connected: true}}},
		"one may have":      {chunkservers: []client.Chunkserver{empty, {Address: "b:1", Awaited: true, Unheard: true}}},
		"none is connected": {chunkservers: []client.Chunkserver{{Address: "b:1", Awaited: true}}},
		"not restored":      {chunkservers: []client.Chunkserver{empty}, members: []client.CopysetMember{{Chunkserver: 1}}},
	} {
		e := new(Evidence)
		e.Fleet.Chunkservers, e.Pool.Copysets = c.chunkservers, []client.Copyset{{Members: c.members}}
		found := judgeBy("empty-restore", e)
		if len(found) > 0 != (c.want != "") || len(found) > 0 && (!strings.Contains(found[0].What, c.want) || !strings.Contains(found[0].Do, "restore --all")) {
			t.Errorf("%s: %+v, want %q", name, found, c.want)
		}
	}
}
