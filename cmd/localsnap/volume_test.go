package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// A volume table has a column for pools or labels only if a volume needs it.
func TestVolumeColumns(t *testing.T) {
	t.Parallel()
	var text strings.Builder
	files := []client.FileInfo{{File: "/d", Type: client.Directory}, {File: "/a", Deleting: true}, {File: "/b", Poolset: "ssd", Label: "ns/claim", DataLost: true}}
	printVolumes(&text, files[:2])
	if strings.Contains(text.String(), "POOL") || strings.Contains(text.String(), "LABEL") {
		t.Errorf("without pools and labels, the table is:\n%s", &text)
	}
	printVolumes(&text, files)
	for _, want := range []string{` POOL +LABEL$`, `^/d .* - +-$`, `^/a .* deleting .* default +-$`, `^/b .* data lost .* ssd +ns/claim$`} {
		if !regexp.MustCompile("(?m)" + want).MatchString(text.String()) {
			t.Errorf("no line matches %s:\n%s", want, &text)
		}
	}
}
