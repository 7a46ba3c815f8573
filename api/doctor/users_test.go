package doctor

import (
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

func TestDelayedPurgeOfAUser(t *testing.T) {
	e := healthy()
	e.Watch = &client.WatchReply{DelayedPurges: []client.DelayedPurge{{User: "t-a", Obstacle: "/v is protected"}}}
	findings := Judge(e)
	if len(findings) != 1 || findings[0].Severity != Note || !strings.Contains(findings[0].What, "t-a: /v is protected") {
		t.Errorf("the findings are %+v, want one note about t-a", findings)
	}
}
