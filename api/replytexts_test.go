package api

import (
	"encoding"
	"encoding/json"
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/api/internal/openapi"
)

// The comments in package client are the source of the replies' descriptions. A field's text is the comment at the end
// of its line, and the comment above it. The comment above a run of fields applies to each field that it names. If it
// does not name the first one, it is a heading, and applies to the whole run.
var (
	docLink     = regexp.MustCompile(`\[([A-Z][\w.]*)\]`)
	methodName  = regexp.MustCompile(`\bClient\.([A-Z])`)
	requestName = regexp.MustCompile(`\b([A-Z]\w+)Request\b`)
	goNil       = regexp.MustCompile(`\bnil\b`)
)

// commentReader collects the texts of types in package client.
type commentReader struct {
	t        *testing.T
	files    *token.FileSet
	declared map[string]*doc.Type
	texts    map[string]openapi.TypeText
}

// replyTexts returns the text of each type that the reply of a described action can contain.
func replyTexts(t *testing.T) map[string]openapi.TypeText {
	r := commentReader{t: t, files: token.NewFileSet(), declared: map[string]*doc.Type{}, texts: map[string]openapi.TypeText{}}
	var sources []*ast.File
	for _, path := range glob(t, "client/*.go") {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		source, err := parser.ParseFile(r.files, path, nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		sources = append(sources, source)
	}

	pkg, err := doc.NewFromFiles(r.files, sources, "client")
	if err != nil {
		t.Fatal(err)
	}
	for _, declared := range pkg.Types {
		r.declared[declared.Name] = declared
	}

	for _, action := range actions.All() {
		if !action.Internal {
			r.add(action.Reply)
		}
	}
	return r.texts
}

// add reads the text of a type, and of the types that it contains.
func (r commentReader) add(t reflect.Type) {
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		r.add(t.Elem())
		return
	}

	declared := r.declared[t.Name()]
	_, known := r.texts[t.Name()]
	if declared == nil || known || t.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		return
	}

	text := openapi.TypeText{Description: withoutGo(declared.Doc), Values: r.values(declared)}
	object, isStruct := declared.Decl.Specs[0].(*ast.TypeSpec).Type.(*ast.StructType)
	if !isStruct {
		r.texts[t.Name()] = text
		return
	}

	text.Fields = r.fields(declared.Name, object)
	r.texts[t.Name()] = text
	for field := range t.Fields() {
		r.add(field.Type)
	}
}

// fields returns the text of each field of a struct.
func (r commentReader) fields(typeName string, object *ast.StructType) map[string]string {
	texts := map[string]string{}
	var above string // the comment above the current run of fields
	var isHeading bool
	lastLine := 0
	for _, field := range object.Fields.List {
		names := fieldNames(field)
		if beginsRun := r.files.Position(field.Pos()).Line > lastLine+1; beginsRun {
			above = withoutGo(field.Doc.Text())
			isHeading = !mentions(above, names[0])
		}
		lastLine = r.files.Position(field.End()).Line

		for _, name := range names {
			text := sentence(names, withoutGo(field.Comment.Text()))
			hasOwnText := text != "" || field.Doc != nil || mentions(above, name)
			if embedded := len(field.Names) == 0; !hasOwnText && !embedded {
				r.t.Errorf("client.%s.%s needs a comment, which becomes its description", typeName, name)
			}

			if isHeading || mentions(above, name) {
				text = strings.TrimSpace(text + " " + above)
			}
			if text != "" {
				texts[name] = text
			}
		}
	}
	return texts
}

// values returns the constants of a type.
func (r commentReader) values(declared *doc.Type) []openapi.Value {
	var values []openapi.Value
	for _, group := range declared.Consts {
		for _, spec := range group.Decl.Specs {
			constant := spec.(*ast.ValueSpec)
			name, text := constant.Names[0].Name, withoutGo(constant.Doc.Text()+constant.Comment.Text())

			var literal *ast.BasicLit
			if len(constant.Values) == 1 {
				literal, _ = constant.Values[0].(*ast.BasicLit)
			}
			if literal == nil {
				r.t.Fatalf("client.%s needs a literal value", name)
			}
			if literal.Kind == token.INT && text == "" {
				r.t.Errorf("client.%s needs a comment, which explains its number", name)
			}
			values = append(values, openapi.Value{Name: name, JSON: json.RawMessage(literal.Value), Description: text})
		}
	}
	return values
}

// fieldNames returns the names that one line of a struct declares. An embedded struct has the name of its type.
func fieldNames(field *ast.Field) []string {
	if len(field.Names) == 0 {
		return []string{field.Type.(*ast.Ident).Name}
	}

	var names []string
	for _, name := range field.Names {
		names = append(names, name.Name)
	}
	return names
}

func mentions(comment, name string) bool {
	return slices.Contains(strings.FieldsFunc(comment, func(r rune) bool { return strings.ContainsRune(" .,;:'()", r) }), name)
}

// sentence returns the comment at the end of a line as a sentence. names are the fields of that line.
func sentence(names []string, comment string) string {
	switch continuesName := strings.HasPrefix(comment, "of ") || strings.HasPrefix(comment, "that "); {
	case comment == "":
		return ""
	case len(names) > 1:
		comment = strings.Join(names, ", ") + ": " + comment
	case continuesName:
		comment = names[0] + " " + comment
	}
	return capitalize(strings.TrimSuffix(comment, ".")) + "."
}

// withoutGo returns a comment as one line, in the terms of the HTTP API.
func withoutGo(comment string) string {
	text := docLink.ReplaceAllString(oneLine(comment), "$1")
	text = methodName.ReplaceAllString(text, "$1")
	text = requestName.ReplaceAllString(text, "$1")
	return goNil.ReplaceAllString(text, "absent")
}

func capitalize(text string) string { return strings.ToUpper(text[:1]) + text[1:] }
