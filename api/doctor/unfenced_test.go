package doctor

import (
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

func TestUnfencedVolumesAreCounted(t *testing.T) {
	e := healthy()
	e.Watch = &client.WatchReply{UnfencedVolumes: 37}
	findings := Judge(e)
	if len(findings) != 1 || findings[0].Severity != Note || !strings.HasPrefix(findings[0].What, "37 volumes") {
		t.Errorf("the findings are %+v, want one note about 37 volumes", findings)
	}
}
