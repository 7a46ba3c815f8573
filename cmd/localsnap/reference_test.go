package main

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
)

var update = flag.Bool("update", false, "rewrite docs/reference/commands.md and docs/reference/localsnap.1")

const regenerate = "go test ./cmd/localsnap -run TestReference -update"

// TestReference checks that the command reference and the man page match the help texts.
func TestReference(t *testing.T) {
	t.Parallel()
	parser, err := newParser(new(commands))
	if err != nil {
		t.Fatal(err)
	}
	for path, w := range map[string]referenceWriter{"../../docs/reference/commands.md": new(markdown), "../../docs/reference/localsnap.1": new(manPage)} {
		writeReference(w, parser.Model.Node)
		if *update {
			if err := os.WriteFile(path, []byte(w.String()), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := os.ReadFile(path); err != nil {
			t.Error(err)
		} else if string(got) != w.String() {
			t.Errorf("%s is stale; run: %s", path, regenerate)
		}
	}
}

// A referenceWriter renders the command reference in one markup language.
type referenceWriter interface {
	begin()
	heading(level int, text string)
	paragraph(text string)
	verbatim(text string)
	definitions(kind string, list []definition)
	String() string
}

func writeReference(w referenceWriter, root *kong.Node) {
	w.begin()
	w.heading(1, "Description")
	writeProse(w, root.Help)
	w.definitions("Command", subcommands(root))
	w.definitions("Flag", flagDefinitions(root.Flags))

	clientFlags := flagDefinitions(childOf(root, "volume").Flags) // exactly the flags of access
	w.heading(1, "Client flags")
	w.paragraph("Commands that call the HTTP API accept these flags. " + connectionHelp)
	w.definitions("Flag", clientFlags)

	var write func(node *kong.Node, level int, inherited []*kong.Flag)
	write = func(node *kong.Node, level int, inherited []*kong.Flag) {
		flags := slices.Concat(node.Flags, inherited)
		w.heading(level, commandPath(node))
		w.paragraph(node.Help)
		if node.Leaf() {
			w.verbatim(strings.Replace(root.Name+" "+node.Summary(), node.FullPath(), commandPath(node), 1))
		}
		writeProse(w, node.Detail)
		if !node.Leaf() {
			w.definitions("Command", subcommands(node))
			for _, child := range node.Children {
				if !child.Hidden {
					write(child, 2, flags)
				}
			}
			return
		}
		var list []definition
		for _, arg := range node.Positional {
			list = append(list, definition{arg.ShortSummary(), arg.Help})
		}
		list = append(list, flagDefinitions(flags)...)
		own := slices.DeleteFunc(slices.Clone(list), func(d definition) bool { return slices.Contains(clientFlags, d) })
		if len(list)-len(own) < len(clientFlags) {
			w.definitions("Argument or flag", list)
			return
		}
		w.definitions("Argument or flag", own)
		w.paragraph("Accepts the client flags.")
	}
	for _, child := range root.Children {
		if !child.Hidden {
			write(child, 1, nil)
		}
	}
}

// writeProse writes a help text, in which indented paragraphs are preformatted.
func writeProse(w referenceWriter, text string) {
	for p := range strings.SplitSeq(text, "\n\n") {
		if isVerbatim(p) {
			w.verbatim(strings.ReplaceAll(p[2:], "\n  ", "\n"))
		} else if p != "" {
			w.paragraph(p)
		}
	}
}

func subcommands(node *kong.Node) (list []definition) {
	for _, child := range node.Children {
		if !child.Hidden {
			list = append(list, commandDefinition(child))
		}
	}
	return list
}

type markdown struct{ strings.Builder }

var (
	markdownEscaper = strings.NewReplacer("*", `\*`, "<", `\<`, "|", `\|`)
	flagName        = regexp.MustCompile(`\B--[a-z][a-z-]*`)
)

func markdownText(text string) string {
	return flagName.ReplaceAllString(markdownEscaper.Replace(text), "`$0`")
}

func (m *markdown) begin() {
	fmt.Fprintf(m, "# Command reference\n\n<!-- Generated from the help texts. Do not edit; run: %s -->\n", regenerate)
}

func (m *markdown) heading(level int, text string) {
	fmt.Fprintf(m, "\n#%s %s\n", strings.Repeat("#", level), text)
}

func (m *markdown) paragraph(text string) { fmt.Fprintf(m, "\n%s\n", markdownText(text)) }
func (m *markdown) verbatim(text string)  { fmt.Fprintf(m, "\n```text\n%s\n```\n", text) }

func (m *markdown) definitions(kind string, list []definition) {
	if len(list) > 0 {
		fmt.Fprintf(m, "\n| %s | Description |\n| --- | --- |\n", kind)
	}
	for _, d := range list {
		fmt.Fprintf(m, "| `%s` | %s |\n", strings.ReplaceAll(d.term, "|", `\|`), markdownText(d.text))
	}
}

type manPage struct{ strings.Builder }

var roffEscaper = strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`, "`", `\(ga`, "~", `\(ti`, "^", `\(ha`)

// roff escapes text, including a leading dot, which would start a request.
func roff(text string) string {
	return strings.ReplaceAll("\n"+roffEscaper.Replace(text), "\n.", "\n\\&.")[1:]
}

func (m *manPage) begin() {
	fmt.Fprintf(m, `.\" Generated from the help texts. Do not edit; run: %s
.TH LOCALSNAP 1 "" localsnap "User Commands"
.SH NAME
localsnap \- replicated block volumes with snapshots, clones and backups
.SH SYNOPSIS
.B localsnap
.I command
.RI [ arguments ]
.RI [ flags ]
`, regenerate)
}

func (m *manPage) heading(level int, text string) {
	if level == 1 {
		fmt.Fprintf(m, ".SH %s\n", roff(strings.ToUpper(text)))
	} else {
		fmt.Fprintf(m, ".SS %s\n", roff(text))
	}
}

func (m *manPage) paragraph(text string) { fmt.Fprintf(m, ".PP\n%s\n", roff(text)) }
func (m *manPage) verbatim(text string)  { fmt.Fprintf(m, ".IP\n.nf\n%s\n.fi\n", roff(text)) }

func (m *manPage) definitions(_ string, list []definition) {
	for _, d := range list {
		fmt.Fprintf(m, ".TP\n\\fB%s\\fR\n%s\n", roff(d.term), roff(d.text))
	}
}
