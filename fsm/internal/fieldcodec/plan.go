package fieldcodec

import (
	"cmp"
	"encoding"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// A form is one row of the table in the package comment.
type form byte

const (
	structForm form = iota
	boolForm
	uintForm
	intForm
	floatForm
	stringForm
	textForm
	arrayForm
	sliceForm
	mapForm
	pointerForm
)

var formNames = [...]string{"struct", "bool", "uint", "int", "float", "string", "text", "array", "slice", "map", "pointer"}

// A plan has all that encoding and decoding need to know about a type, so that they parse no tags.
type plan struct {
	of       reflect.Type
	form     form
	element  *plan       // of an array, a slice, a map or a pointer
	key      *plan       // of a map
	ofBytes  bool        // the elements are bytes
	fields   []fieldPlan // of a struct, in the order of their numbers
	byNumber []*fieldPlan
}

type fieldPlan struct {
	*plan
	name   string // see Field
	index  int    // in the struct
	number uint64

	omitsEmpty bool // a slice or a map without elements becomes nil
	asksIsZero bool // the value becomes zero if its method IsZero says so
}

type textCodec interface {
	encoding.TextMarshaler
	encoding.TextUnmarshaler
}

type zeroer interface{ IsZero() bool }

func formOf(t reflect.Type) (_ form, supported bool) {
	isByteArray := t.Kind() == reflect.Array && t.Elem().Kind() == reflect.Uint8
	if !isByteArray && reflect.PointerTo(t).Implements(reflect.TypeFor[textCodec]()) {
		return textForm, true
	}

	switch t.Kind() {
	case reflect.Struct:
		return structForm, true
	case reflect.Bool:
		return boolForm, true
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		return uintForm, true
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		return intForm, true
	case reflect.Float64:
		return floatForm, true
	case reflect.String:
		return stringForm, true
	case reflect.Array:
		return arrayForm, true
	case reflect.Slice:
		return sliceForm, true
	case reflect.Map:
		return mapForm, true
	case reflect.Pointer: // JSON cannot tell a pointer to nil from nil
		canPointToNil := slices.Contains([]reflect.Kind{reflect.Pointer, reflect.Slice, reflect.Map}, t.Elem().Kind())
		return pointerForm, !canPointToNil
	}
	return 0, false
}

// newPlan returns a plan whose fields have no numbers yet.
func newPlan(t reflect.Type) (p *plan, err error) {
	form, supported := formOf(t)
	if !supported {
		return nil, fmt.Errorf("type %v has no binary encoding", t)
	}

	p = &plan{of: t, form: form}
	switch form {
	case structForm:
		p.fields, err = planFields(t)
	case mapForm:
		var keyErr error
		p.key, keyErr = newPlan(t.Key())
		p.element, err = newPlan(t.Elem())
		if keyErr != nil || p.key.form != stringForm && p.key.form != textForm {
			return nil, fmt.Errorf("the keys of type %v are neither strings nor text", t)
		}
	case arrayForm, sliceForm, pointerForm:
		p.element, err = newPlan(t.Elem())
		p.ofBytes = t.Elem() == reflect.TypeFor[byte]()
	}
	return p, err
}

func planFields(t reflect.Type) (fields []fieldPlan, err error) {
	for field := range t.Fields() {
		tag := field.Tag.Get("json")
		isVisible := field.IsExported() || field.Anonymous && field.Type.Kind() == reflect.Struct
		if tag == "-" || !isVisible {
			continue
		}

		f := fieldPlan{name: t.String() + "." + field.Name, index: field.Index[0]}
		if f.plan, err = newPlan(field.Type); err != nil {
			return nil, fmt.Errorf("%s: %w", f.name, err)
		}

		options := strings.Split(tag, ",")[1:]
		hasLength := field.Type.Kind() == reflect.Slice || field.Type.Kind() == reflect.Map
		f.omitsEmpty = hasLength && slices.Contains(options, "omitempty")
		f.asksIsZero = slices.Contains(options, "omitzero") && reflect.PointerTo(field.Type).Implements(reflect.TypeFor[zeroer]())
		fields = append(fields, f)
	}
	return fields, nil
}

// assignNumbers gives all fields within p their numbers.
func (p *plan) assignNumbers(numbers map[string]uint64) error {
	if p.element != nil {
		return p.element.assignNumbers(numbers)
	}

	for i := range p.fields {
		f := &p.fields[i]
		if f.number = numbers[f.name]; f.number == 0 {
			return fmt.Errorf("field %s has no number", f.name)
		}
		if err := f.assignNumbers(numbers); err != nil {
			return err
		}
	}

	slices.SortFunc(p.fields, func(a, b fieldPlan) int { return cmp.Compare(a.number, b.number) })
	for i, f := range p.fields {
		unused := int(f.number) - len(p.byNumber)
		if unused < 0 {
			return fmt.Errorf("field %s has the number of another field", f.name)
		}
		p.byNumber = append(append(p.byNumber, make([]*fieldPlan, unused)...), &p.fields[i])
	}
	return nil
}

// A Field is a field of a struct. All its parts belong to the format.
type Field struct {
	Name   string // such as "fsm.Volume.Path"
	Number uint64
	Shape  string // the encoding of its value, such as "slice/uint" or "pointer/fsm.Trash"
}

// Fields returns the encoded fields of all structs within a type, without their numbers. It may repeat a field.
func Fields(t reflect.Type) ([]Field, error) {
	p, err := newPlan(t)
	if err != nil {
		return nil, err
	}
	return p.appendFields(nil), nil
}

func (p *plan) appendFields(all []Field) []Field {
	if p.element != nil {
		return p.element.appendFields(all)
	}

	for _, f := range p.fields {
		all = f.appendFields(append(all, Field{Name: f.name, Shape: f.shape()}))
	}
	return all
}

func (p *plan) shape() string {
	name := formNames[p.form]
	switch p.form {
	case arrayForm:
		name += fmt.Sprint(p.of.Len())
	case mapForm:
		name += "/" + p.key.shape()
	}

	switch {
	case p.form == structForm:
		return p.of.String()
	case p.element == nil:
		return name
	case p.ofBytes:
		return name + "/byte"
	}
	return name + "/" + p.element.shape()
}
