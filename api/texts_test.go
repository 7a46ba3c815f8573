package api

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// The manual is the source of the descriptions' text. An action is a level 3 heading, and a parameter is a list
// item such as "* `Size`: Size in GiB.". Such an item under a higher heading is shared by the actions below that
// heading, and one in README.md by all actions.
var (
	codeBlock     = regexp.MustCompile("(?ms)^```.*?^```\n")
	link          = regexp.MustCompile(`\[([^]]*)\]\([^)]*\)`)
	parameterItem = regexp.MustCompile("(?m)^\\* ((?:\\**`[\\w-]+`\\**(?:, )?)+): (.*(?:\n  .*)*)\n")
	codeRow       = regexp.MustCompile(`(?m)^\| (-?\d+) \|.*\| \d+ \| (.*) \|$`)
	firstSentence = regexp.MustCompile(`(?s)^.*?\.(\s|$)`)
	blankLines    = regexp.MustCompile(`\n{3,}`)
)

// TestTexts fails if an action or a parameter has no text in the manual, if a reply's field has no comment, or if
// texts.json is outdated.
func TestTexts(t *testing.T) {
	t.Parallel()
	readme := readProse(t, "../docs/api/README.md")
	common := parameterTexts(readme)
	got := texts{Key: common[headerIdempotencyKey], Actions: map[string]actionText{}, Types: replyTexts(t)}
	for _, row := range codeRow.FindAllStringSubmatch(readme, -1) {
		got.Codes = append(got.Codes, "`"+row[1]+"`: "+row[2])
	}
	for _, path := range glob(t, "../docs/api/*.md") {
		maps.Copy(got.Actions, textsOfPage(t, path, common))
	}

	encoded, err := json.MarshalIndent(got, "", "  ")
	if err != nil {
		t.Fatal(err)
	}
	encoded = append(encoded, '\n')

	if *rewrite {
		if err := os.WriteFile("texts.json", encoded, 0o644); err != nil {
			t.Fatal(err)
		}
	} else if diff := cmp.Diff(string(textsJSON), string(encoded)); diff != "" {
		t.Errorf("run go test ./api -run TestTexts -rewrite (-texts.json +sources):\n%s", diff)
	}
}

// readProse returns a page without its examples and the targets of its links.
func readProse(t *testing.T, path string) string {
	page := "\n" + strings.Join(lines(t, path), "\n") + "\n"
	return link.ReplaceAllString(codeBlock.ReplaceAllString(page, ""), "$1")
}

// longPages have a tag for each chapter. Each other page is one tag. Generated clients name classes after the tags.
var longPages = []string{"admin.md", "snapshots.md", "volumes.md"}

func textsOfPage(t *testing.T, path string, common map[string]string) map[string]actionText {
	found := map[string]actionText{}
	var ofPage, ofChapter map[string]string
	var tag string
	for _, section := range strings.Split(readProse(t, path), "\n#")[1:] {
		heading, content, _ := strings.Cut("#"+section+"\n", "\n")
		switch level, title, _ := strings.Cut(heading, " "); level {
		case "#":
			ofPage = overlay(common, parameterTexts(content))
			ofChapter = ofPage
			tag = capitalize(strings.TrimPrefix(title, "API: "))
		case "##":
			ofChapter = overlay(ofPage, parameterTexts(content))
			if slices.Contains(longPages, filepath.Base(path)) {
				tag = title
			}
		case "###":
			text := textOfAction(t, title, content, ofChapter)
			text.Tag = tag
			found[title] = text
		}
	}
	return found
}

func textOfAction(t *testing.T, action, section string, shared map[string]string) actionText {
	prose := strings.TrimSpace(blankLines.ReplaceAllString(parameterItem.ReplaceAllString(section, ""), "\n\n"))
	text := actionText{Summary: oneLine(firstSentence.FindString(prose)), Description: prose, Parameters: map[string]string{}}
	if verb, _, _ := strings.Cut(text.Summary, " "); !strings.HasSuffix(verb, "s") {
		t.Errorf("%s: begin its section with a sentence such as \"Returns the pools.\"", action)
	}

	own := parameterTexts(section)
	all := overlay(shared, own)
	for _, p := range actionNamed(action).Parameters {
		name := p.Name()
		text.Parameters[name] = all[name]
		if all[name] == "" {
			t.Errorf("%s: its section needs the item \"* `%s`: TEXT\"", action, name)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(own)) {
		required, bold := alwaysRequires(actionNamed(action), name), strings.Contains(section, "**`"+name+"`**")
		if text.Parameters[name] == "" {
			t.Errorf("%s has no parameter %s", action, name)
		} else if required != bold {
			t.Errorf("%s: parameter %s is required: %v, but bold: %v", action, name, required, bold)
		}
	}
	return text
}

// parameterTexts returns the text of each parameter that has an item in a section.
func parameterTexts(section string) map[string]string {
	found := map[string]string{}
	for _, item := range parameterItem.FindAllStringSubmatch(section, -1) {
		for name := range strings.SplitSeq(item[1], ", ") {
			found[strings.Trim(name, "*`")] = oneLine(item[2])
		}
	}
	return found
}

func overlay(below, above map[string]string) map[string]string {
	both := maps.Clone(below)
	maps.Copy(both, above)
	return both
}

func oneLine(text string) string { return strings.Join(strings.Fields(text), " ") }
