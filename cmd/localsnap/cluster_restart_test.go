package main

import (
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

func TestWarnOfOutdated(t *testing.T) {
	var got strings.Builder
	warnOfOutdated(&got, client.Node{Name: "m1"})
	warnOfOutdated(&got, client.Node{Name: "m2", Outdated: []string{"localsnap-disks.service", "a; b"}})
	const want = `warning: localsnap-disks.service on m2 still runs the old version: run systemctl restart localsnap-disks.service there
warning: a; b on m2 still runs the old version: run systemctl restart 'a; b' there
`
	if got.String() != want {
		t.Errorf("got\n%swant\n%s", &got, want)
	}
}
