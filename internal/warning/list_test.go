package warning

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// sources are the folders whose code can put a text into a reply, relative to this package.
var sources = []string{"../../api", "../../cluster", "../../fsm", "../vip"}

// readEntries returns the number of details that each entry of the list takes. It fails for an entry without a reason.
func readEntries(t *testing.T) map[string]int {
	file, err := parser.ParseFile(token.NewFileSet(), "list.go", nil, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}

	entries := make(map[string]int)
	for spec := range nodesOf[*ast.ValueSpec](file) {
		name := spec.Names[0].Name
		if len(strings.Fields(spec.Doc.Text())) < 5 {
			t.Errorf("%s needs a comment that says why the result is still what the caller has asked for", name)
		}

		entries[name] = 0
		for literal := range nodesOf[*ast.BasicLit](spec) {
			text, _ := strconv.Unquote(literal.Value) // each literal of the list is a string
			entries[name] += strings.Count(text, "%s")
		}
	}
	return entries
}

func parseSources(t *testing.T, set *token.FileSet) (files []*ast.File) {
	for _, dir := range sources {
		err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			file, err := parser.ParseFile(set, path, nil, parser.SkipObjectResolution)
			files = append(files, file)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return files
}

func TestListIsClosed(t *testing.T) {
	t.Parallel()
	set, entries := token.NewFileSet(), readEntries(t)
	found := trace(parseSources(t, set), entries)

	for _, e := range found.unlisted {
		t.Errorf("%s: this text can become a warning, but is no entry of internal/warning/list.go with its details", set.Position(e.Pos()))
	}
	for name := range entries {
		if !found.used[name] {
			t.Errorf("no reply can have the warning %s: remove it from the list", name)
		}
	}
	t.Logf("the list has %d warnings", len(entries))
}

func TestUnlistedWarningsAreFound(t *testing.T) {
	t.Parallel()
	const prelude = `package p
		type note string
		func WarningOf(value any) string { switch value := value.(type) { case note: return string(value); case Adoption: return value.Warning }; return "" }
		`
	for code, want := range map[string]int{
		`func f() { r.Warnings = warning.Join(warning.Listed.With(path), WarningOf(v), "") }`: 0,
		`func f() { r.Warnings = warning.Listed.With() }`:                                     1,
		`func f() { r.Warnings = warning.Other.With(path) }`:                                  1,
		`func f() { r.Warnings = "new" }`:                                                     1,
		`func f() { r.Head().Warnings += warning.Listed.With(path) + ", and more" }`:          1,
		`func f() { return Reply{Warnings: fmt.Sprint(err)} }`:                                1,
		`func f() { w := ""; if odd { w = "new" }; r.Warnings = w }`:                          1,
		`func f() { t.Warning, err = g() }; func g() (string, error) { return "new", nil }`:   1,
		`func f() { g("new") }; func g(w string) { r.Warnings = w }`:                          1,
		`func f() { all = append(all, "new"); r.Warnings = warning.About(path, all...) }`:     1,
		`func f() any { return note("new") }`:                                                 1,
		`func f() note { return "new" }`:                                                      1,
		`func f() any { var n note = "new"; return n }`:                                       1,
		`func f() any { return Adoption{"new"} }`:                                             1,
	} {
		file, err := parser.ParseFile(token.NewFileSet(), "", prelude+code, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(trace([]*ast.File{file}, map[string]int{"Listed": 1}).unlisted); got != want {
			t.Errorf("%s: found %d unlisted texts, want %d", code, got, want)
		}
	}
}
