package setup

import (
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

func TestMixedClassWarning(t *testing.T) {
	cluster := client.NodesReply{Nodes: []client.Node{{Drives: []client.Drive{{Name: "m1:1"}, {Name: "m1:2", Medium: "ssd"}}}}}
	for added, want := range map[client.Drive]string{
		{Name: "m2:1", Medium: "hdd"}:               "m2:1 is a hard disk, but m1:2 in the same class default is an SSD",
		{Name: "m2:1", Medium: "hdd", Class: "hdd"}: "",
		{Name: "m2:1", Medium: "ssd"}:               "",
		{Name: "m2:1"}:                              "",
	} {
		if got := mixedClassWarning(cluster, added, "/dev/sdc"); !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("%+v: the warning is %q, want %q", added, got, want)
		}
	}
}
