package api

import (
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// TestReference fails if docs/api/*.md omits an action, or its example, parameters, reply fields or
// codes, or if it describes an action or lists a code that does not exist.
func TestReference(t *testing.T) {
	t.Parallel()
	text := "\n" // so that the first title is not taken for a heading
	for _, path := range glob(t, "../docs/api/*.md") {
		text += strings.Join(lines(t, path), "\n") + "\n"
	}
	// Level 3 headings are actions, and level 4 headings are the objects in replies.
	sections, objects := map[string]string{}, map[string]string{}
	for _, section := range regexp.MustCompile(`(?m)^##`).Split(text, -1) {
		heading, content, _ := strings.Cut(section, "\n")
		if name, ok := strings.CutPrefix(heading, "# "); ok {
			sections[name] = content
		} else if name, ok := strings.CutPrefix(heading, "## "); ok {
			objects[name] = content
		}
	}
	if got := slices.Sorted(maps.Keys(sections)); !slices.Equal(got, actionNames()) {
		t.Errorf("the reference describes the actions\n%v, want\n%v", got, actionNames())
	}
	mentions := func(text, name string) bool { return regexp.MustCompile("`" + name + "[`=]").MatchString(text) }

	var fields func(where, text string, typ reflect.Type)
	fields = func(where, text string, typ reflect.Type) {
		for typ.Kind() == reflect.Pointer || typ.Kind() == reflect.Slice {
			typ = typ.Elem()
		}
		if typ.Kind() != reflect.Struct || typ == reflect.TypeFor[client.Reply]() {
			return
		}
		if object, ok := objects[typ.Name()]; ok {
			where, text = typ.Name(), object
		}
		for field := range typ.Fields() {
			if !field.Anonymous && field.Name != "TotalCount" && !mentions(text, field.Name) {
				t.Errorf("%s: reply field %s is not documented", where, field.Name)
			}
			fields(where, text, field.Type)
		}
	}

	for name, section := range sections {
		method, ok := reflect.TypeFor[*client.Client]().MethodByName(name)
		if !ok {
			continue
		}
		_, forMovers := actionNamed(name).Shapes["Mover"]
		if !forMovers && !regexp.MustCompile(`curl .*\$API/`+name+`\b`).MatchString(section) {
			t.Errorf("%s has no curl example", name)
		}
		for _, p := range actionNamed(name).Parameters {
			parameter := p.Name()
			paged := (parameter == "Limit" || parameter == "Offset") && strings.Contains(strings.ToLower(section), "paged")
			if parameter != "User" && !paged && !mentions(section, parameter) {
				t.Errorf("%s: parameter %s is not documented", name, parameter)
			}
		}
		fields(name, section, method.Type.Out(0))
	}

	matrix := readMatrix(t)
	for code := client.Internal; code.Message() != ""; code-- {
		row := fmt.Sprintf("| %d | `%s` | %d |", code, code.Message(), restStatus(&client.Error{Code: code}))
		if !matrix.never[fmt.Sprint(code)] && !strings.Contains(text, row) {
			t.Errorf("the table of codes is missing %s", row)
		}
	}
	for name, section := range sections {
		if listed, want := listedCodes(section), matrix.codesOf(name); !slices.Equal(listed, want) {
			t.Errorf("%s: the reference lists the codes %v, but testdata/codes has %v", name, listed, want)
		}
	}
}

var (
	codeList   = regexp.MustCompile(`(?s)Codes:.*?(\n\n|$)`)
	listedCode = regexp.MustCompile(` (-\d+)\b`)
)

// listedCodes returns the codes that an action's section lists, other than the common ones.
func listedCodes(section string) (codes []string) {
	for _, match := range listedCode.FindAllStringSubmatch(codeList.FindString(section), -1) {
		codes = append(codes, match[1])
	}
	return withoutCommonCodes(codes)
}
