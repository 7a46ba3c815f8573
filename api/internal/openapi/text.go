package openapi

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
)

// A TypeText has the facts about a Go type that reflection cannot provide. All text is Markdown.
type TypeText struct {
	Description string            `json:",omitempty"`
	Fields      map[string]string `json:",omitempty"` // of a struct, by their Go names, without promoted ones
	Values      []Value           `json:",omitempty"` // of an enum
}

// A Value is one constant of an enum.
type Value struct {
	Name        string
	JSON        json.RawMessage
	Description string `json:",omitempty"`
}

// ofField returns the schema of a visible field of the struct t, with its description.
func (s schemas) ofField(t reflect.Type, field reflect.StructField) *schema {
	text := s.fieldText(t, field.Index)
	enum := s.texts[field.Type.Name()]
	if len(enum.Values) == 0 {
		return s.of(field.Type).describedAs(text)
	}

	s.addEnum(field.Type, enum)
	return referTo(field.Type).describedAs(text + listValues(enum.Values)) // viewers show only the field's description
}

// fieldText returns the text of the field of t at an index path. That of each embedded struct on the path follows it.
func (s schemas) fieldText(t reflect.Type, index []int) string {
	field := t.Field(index[0])
	text := s.texts[t.Name()].Fields[field.Name]
	if len(index) == 1 {
		return text
	}
	return strings.TrimSpace(s.fieldText(field.Type, index[1:]) + " " + text)
}

func (s schemas) addEnum(t reflect.Type, text TypeText) {
	enum := s.of(t).describedAs(text.Description + listValues(text.Values))
	for _, v := range text.Values {
		enum.Enum, enum.EnumNames = append(enum.Enum, v.JSON), append(enum.EnumNames, v.Name)
	}
	s.named[t.Name()] = enum
}

// listValues returns a list to append to a description.
func listValues(values []Value) string {
	var list strings.Builder
	list.WriteString("\n")
	for _, v := range values {
		fmt.Fprintf(&list, "\n* `%s` (%s)", v.JSON, v.Name)
		if v.Description != "" {
			list.WriteString(": " + v.Description)
		}
	}
	return list.String()
}
