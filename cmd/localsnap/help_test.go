package main

import (
	"strings"
	"testing"

	"github.com/alecthomas/kong"
)

func commandTree(t *testing.T) *kong.Node {
	t.Parallel()
	parser, err := newParser(new(commands))
	if err != nil {
		t.Fatal(err)
	}
	return parser.Model.Node
}

func TestOverviewFitsOneScreen(t *testing.T) {
	root := commandTree(t)
	var out strings.Builder
	if code := execute(t.Context(), nil, &out, &out); code != exitUsage || strings.Count(out.String(), "\n") > 24 {
		t.Errorf("exit code %d after:\n%s", code, &out)
	}
	for line := range strings.Lines(out.String()) {
		if len(line) > helpWidth || isVerbatim(line) && childOf(root, strings.Fields(line)[0]) == root {
			t.Errorf("%q is too long, or names no command", line)
		}
	}
}

// checkCommandLine fails unless a line names a command, and only flags of that.
func checkCommandLine(t *testing.T, root *kong.Node, line string) {
	t.Helper()
	node := root
	for word := range strings.FieldsSeq(line) {
		node = childOf(node, word)
		if strings.HasPrefix(word, "--") && flagOf(node, word) == nil {
			t.Errorf("%s: there is no flag %s", line, word)
		}
	}
	if !node.Leaf() {
		t.Errorf("%s: there is no such command", line)
	}
}

func TestEveryCommandHasAnExample(t *testing.T) {
	root := commandTree(t)
	for _, command := range root.Leaves(true) {
		if example, _ := cutExample(command); example == "" {
			t.Errorf("the help of %s has no example", commandPath(command))
		}
		checkCommandLine(t, root, commandPath(command)+" "+command.Tag.Get("example"))
	}
}

func TestGuessesPrintTheCommand(t *testing.T) {
	root := commandTree(t)
	tried := map[string]string{
		"disk list": "drive list", "disks list": "drive list", "node rm m2": "node retire", "volume create db": "volume create /db 10G", "flatten": "clone flatten",
	}
	for words, meant := range guesses {
		tried[words] = meant[0]
		for _, line := range meant {
			checkCommandLine(t, root, line)
		}
	}
	for words, want := range tried {
		var out strings.Builder
		if code := execute(t.Context(), strings.Fields(words), &out, &out); code != exitUsage || !strings.Contains(out.String(), "\n  localsnap "+want) {
			t.Errorf("%s: exit code %d: %s", words, code, &out)
		}
	}
}
