package doctor

import (
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

func (e *Evidence) crowdImages() {
	cache := client.CrowdedImageVolume{File: "/cache", User: "ann", Limit: 1024, Snapshots: 603, Deleted: 600, Clones: 700, Oldest: []string{"/a", "/b"}}
	e.Crowded = client.CrowdedImageVolumesReply{TotalCount: 1, Volumes: []client.CrowdedImageVolume{cache}}
}

func TestCrowdedImagesNameTheirClones(t *testing.T) {
	t.Parallel()
	e := healthy()
	e.crowdImages()
	const want = "/cache of ann has 603 of 1,024 snapshots, and keeps 600 deleted images for /a, /b, and 698 more"
	if got := Judge(e)[0].What; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestDoubtfulImagesAdviseARestoreFirst(t *testing.T) {
	t.Parallel()
	e := healthy()
	e.Images.TotalCount = 1
	actions := Judge(e)[0].Actions
	if !strings.Contains(actions[0].Hint, "restore") || !strings.Contains(actions[2].Hint, "corrupt mixture") {
		t.Errorf("the steps are %+v", actions)
	}

	// The deletion of the newest image frees its data, even if no job has saved.
	for _, confirmation := range actions[1:3] {
		if !strings.Contains(confirmation.Hint, "deleted") {
			t.Errorf("%q ignores deleted images", confirmation.Hint)
		}
	}
}

func TestUsersAtTheirQuotaAreNamed(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		quota client.Quota
		want  Severity
	}{
		"no quota":          {client.Quota{Size: 9, Used: new(uint64(9))}, ""},
		"below both":        {client.Quota{Size: 8, MaxSize: 9, Used: new(uint64(8)), MaxUsed: 9}, ""},
		"not measured":      {client.Quota{MaxUsed: 9}, ""},
		"at the used space": {client.Quota{Used: new(uint64(9)), MaxUsed: 9}, Note},
		"at the size":       {client.Quota{Size: 9, MaxSize: 9}, Note},
		"beyond the size":   {client.Quota{Size: 10, MaxSize: 9}, Note},
	} {
		e := healthy()
		c.quota.User = "ida"
		e.Quotas.Quotas = []client.Quota{c.quota}

		var got Severity
		for _, f := range Judge(e) {
			if strings.Contains(f.What, "ida ") {
				got = f.Severity
			}
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
