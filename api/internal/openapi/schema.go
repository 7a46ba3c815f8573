package openapi

import (
	"cmp"
	"encoding"
	"encoding/json"
	"reflect"
	"strings"
)

type schema struct {
	Ref         string             `json:"$ref,omitempty"`
	AllOf       []*schema          `json:"allOf,omitempty"`
	Description string             `json:"description,omitempty"`
	Type        string             `json:"type,omitempty"`
	Format      string             `json:"format,omitempty"`
	Minimum     *int               `json:"minimum,omitempty"`
	Nullable    bool               `json:"nullable,omitempty"`
	Enum        []json.RawMessage  `json:"enum,omitempty"`
	EnumNames   []string           `json:"x-enum-varnames,omitempty"` // generators name their constants after these
	Items       *schema            `json:"items,omitempty"`
	Properties  map[string]*schema `json:"properties,omitempty"`
	Required    []string           `json:"required,omitempty"`
	Further     *further           `json:"additionalProperties,omitempty"`
}

// describedAs returns a copy of s with a description.
func (s schema) describedAs(text string) *schema {
	if s.Ref != "" { // OpenAPI 3.0 ignores the siblings of a reference
		return &schema{Description: text, AllOf: []*schema{&s}}
	}
	s.Description = text
	return &s
}

// further describes the members of an object that its properties do not list.
type further struct {
	allowed bool
	values  *schema // if not nil, they must have this schema
}

func (f further) MarshalJSON() ([]byte, error) {
	if f.values != nil {
		return json.Marshal(f.values)
	}
	return json.Marshal(f.allowed)
}

// schemas builds the schemas of Go types.
type schemas struct {
	named map[string]*schema // of structs and enums
	texts map[string]TypeText
}

func referTo(t reflect.Type) *schema { return &schema{Ref: "#/components/schemas/" + t.Name()} }

// of returns the schema of a type's JSON encoding. It adds the structs that the type refers to.
func (s schemas) of(t reflect.Type) *schema {
	if t.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		return &schema{Type: "string"}
	}
	if t == reflect.TypeFor[[]byte]() {
		return &schema{Type: "string", Format: "byte"}
	}

	switch zero := reflect.Zero(t); {
	case zero.CanInt():
		return &schema{Type: "integer", Format: "int64"}
	case zero.CanUint():
		return &schema{Type: "integer", Format: "int64", Minimum: new(0)}
	case zero.CanFloat():
		return &schema{Type: "number", Format: "double"}
	}

	switch t.Kind() {
	case reflect.Bool:
		return &schema{Type: "boolean"}
	case reflect.String:
		return &schema{Type: "string"}
	case reflect.Pointer:
		return s.of(t.Elem())
	case reflect.Slice, reflect.Array:
		items := s.of(t.Elem())
		items.Nullable = t.Elem().Kind() == reflect.Pointer && items.Ref == ""
		return &schema{Type: "array", Items: items}
	case reflect.Map:
		return &schema{Type: "object", Further: &further{allowed: true, values: s.of(t.Elem())}}
	case reflect.Struct:
		s.addStruct(t)
		return referTo(t)
	}
	return &schema{} // allows any value
}

func (s schemas) addStruct(t reflect.Type) {
	if s.named[t.Name()] != nil {
		return
	}

	// Later versions add fields. OpenAPI allows those by default, but generated Java and Go clients reject them
	// unless the schema says so.
	object := &schema{Type: "object", Properties: make(map[string]*schema), Further: &further{allowed: true}}
	object.Description = s.texts[t.Name()].Description
	s.named[t.Name()] = object

	for _, field := range reflect.VisibleFields(t) {
		name, options, _ := strings.Cut(field.Tag.Get("json"), ",")
		if field.Anonymous || !field.IsExported() || name == "-" {
			continue
		}

		name = cmp.Or(name, field.Name)
		object.Properties[name] = s.ofField(t, field)
		if !strings.Contains(options, "omit") {
			object.Required = append(object.Required, name)
		}
	}
}
