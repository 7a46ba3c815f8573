package main

import (
	"strings"
	"testing"

	"github.com/alecthomas/kong"
)

func countFlags(node *kong.Node) int {
	n := len(node.Flags)
	for _, child := range node.Children {
		n += countFlags(child)
	}
	return n
}

func TestParserOmitsUnusedCommands(t *testing.T) {
	root := commandTree(t)
	lines := [][]string{{"--help"}, {"help", "volume"}, {"complete"}, {"complete", "vol"}, {"complete", "ls", "--"}}
	for _, command := range root.Children {
		lines = append(lines, []string{command.Name}, []string{"complete", command.Name, ""})
	}

	for _, args := range lines {
		parser, err := newParser(new(commands), kong.IgnoreFields(unusedFields(args)...))
		if err != nil {
			t.Fatalf("%q: %v", args, err)
		}
		if got, all := countFlags(parser.Model.Node), countFlags(root); got > all/2 {
			t.Errorf("%q: the parser has %d of %d flags", args, got, all)
		}
	}
}

func TestCompletionEqualsThatOfTheWholeParser(t *testing.T) {
	root := commandTree(t)
	lines := [][]string{{}, {""}, {"c"}, {"--"}, {"ls", "--"}, {"unknown", ""}, {"--version", "vol"}}
	for _, command := range root.Children {
		lines = append(lines, []string{command.Name, ""}, []string{command.Name, "--"})
	}

	for _, words := range lines {
		var out strings.Builder
		err := run(t.Context(), append([]string{"complete"}, words...), &out, &out)
		if want := strings.Join(complete(root, words), ""); err != nil || out.String() != want {
			t.Errorf("%q: got %q, %v; want %q", words, &out, err, want)
		}
	}
}
