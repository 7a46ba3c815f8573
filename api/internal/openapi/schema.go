package openapi

import (
	"cmp"
	"encoding"
	"reflect"
	"strings"
)

type schema struct {
	Ref        string             `json:"$ref,omitempty"`
	Type       string             `json:"type,omitempty"`
	Format     string             `json:"format,omitempty"`
	Minimum    *int               `json:"minimum,omitempty"`
	Nullable   bool               `json:"nullable,omitempty"`
	Items      *schema            `json:"items,omitempty"`
	Properties map[string]*schema `json:"properties,omitempty"`
	Required   []string           `json:"required,omitempty"`
	Values     *schema            `json:"additionalProperties,omitempty"`
}

// schemas holds the schemas of named structs.
type schemas map[string]*schema

// of returns the schema of a type's JSON encoding. It adds the structs that the type refers to.
func (s schemas) of(t reflect.Type) *schema {
	if t.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		return &schema{Type: "string"}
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
		return &schema{Type: "object", Values: s.of(t.Elem())}
	case reflect.Struct:
		s.addStruct(t)
		return &schema{Ref: "#/components/schemas/" + t.Name()}
	}
	return &schema{} // allows any value
}

func (s schemas) addStruct(t reflect.Type) {
	if s[t.Name()] != nil {
		return
	}
	object := &schema{Type: "object", Properties: make(map[string]*schema)}
	s[t.Name()] = object

	for _, field := range reflect.VisibleFields(t) {
		name, options, _ := strings.Cut(field.Tag.Get("json"), ",")
		if field.Anonymous || !field.IsExported() || name == "-" {
			continue
		}

		name = cmp.Or(name, field.Name)
		object.Properties[name] = s.of(field.Type)
		if !strings.Contains(options, "omit") {
			object.Required = append(object.Required, name)
		}
	}
}
