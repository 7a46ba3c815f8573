package pages

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestRead(t *testing.T) {
	const page = `# Title

## First

~~~sh
a
~~~

Prose may come between.

~~~output
of a
~~~

~~~sh
b
~~~

~~~console
not run
~~~

~~~output
of the command that is not run
~~~

## Second

~~~sh
c
~~~

## Empty
`
	file := filepath.Join(t.TempDir(), "page.md")
	if err := os.WriteFile(file, []byte(strings.ReplaceAll(page, "~", "`")), 0o600); err != nil {
		t.Fatal(err)
	}
	a, b, c := Example{"a\n", "of a\n"}, Example{Script: "b\n"}, Example{Script: "c\n"}
	for heading, want := range map[string][]Example{"": {a, b, c}, "First": {a, b}, "Second": {c}, "Empty": nil, "Missing": nil} {
		got, err := Read(file, heading)
		if !slices.Equal(got, want) || (err != nil) != (want == nil) {
			t.Errorf("below %q: got %q and %v, want %q", heading, got, err, want)
		}
	}
	for command, matches := range map[string]bool{"not run": true, "Prose": false, "## Second": false, "missing": false} {
		if err := CheckSample(file, command, "of the command that is not run\n"); (err == nil) != matches {
			t.Errorf("the sample after %q: got %v, want a match: %t", command, err, matches)
		}
	}
}

func TestCheck(t *testing.T) {
	const output = `saved 1 volume, 0 B, in /tmp/x
NAME  USED  STATE
m2    -     up
`
	for sample, matches := range map[string]bool{
		"saved 12 volumes, 5.1 MiB, in /mnt/backup":         true,
		"NAME USED STATE\n...\n\nm1 3.0 GiB up":             true,
		"saved 2 volumes, ...":                              true,
		"saved 2 volumes":                                   false,
		"saved 2 vol ...":                                   false,
		"stored 1 volume, 0 B, in /tmp/x":                   false,
		"saved volumes in /tmp/x":                           false,
		"NAME  STATE":                                       false,
		"NAME  STATE  USED":                                 false,
		"NAME  USED  STATE\nm2    -     down":               false,
		"saved 1 volume, 0 B, in /tmp/x and somewhere else": false,
	} {
		if err := (Example{Sample: sample}).Check(output); (err == nil) != matches {
			t.Errorf("sample %q: got %v, want a match: %t", sample, err, matches)
		}
	}
}

func TestOnlyReports(t *testing.T) {
	for script, want := range map[string]bool{
		"localsnap status\n":                      true,
		"# on 10.0.0.1\nlocalsnap node list\n":    true,
		"localsnap volume create /list 1G\n":      false,
		"localsnap pool list\nlocalsnap detach\n": false,
	} {
		if got := (Example{Script: script}).OnlyReports(); got != want {
			t.Errorf("%q: got %t, want %t", script, got, want)
		}
	}
}
