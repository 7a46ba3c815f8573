package fieldcodec

import (
	"bytes"
	"encoding/binary"
	"math"
	"reflect"
	"slices"
	"unicode/utf8"
)

// An encoder appends values, which must be addressable. It keeps its first error.
type encoder struct {
	data []byte
	err  error
}

func (e *encoder) value(p *plan, v reflect.Value) {
	switch p.form {
	case structForm:
		e.fields(p, v)
	case boolForm:
		e.flag(v.Bool())
	case uintForm:
		e.uvarint(v.Uint())
	case intForm:
		e.data = binary.AppendVarint(e.data, v.Int())
	case floatForm:
		e.uvarint(math.Float64bits(v.Float()))
	case stringForm:
		e.string(v.String())
	case textForm:
		e.text(v)
	case arrayForm:
		e.elements(p, v)
	case sliceForm:
		e.length(v)
		e.elements(p, v)
	case mapForm:
		e.length(v)
		e.pairs(p, v)
	case pointerForm:
		e.flag(!v.IsNil())
		if !v.IsNil() {
			e.value(p.element, v.Elem())
		}
	}
}

func (e *encoder) uvarint(n uint64) { e.data = binary.AppendUvarint(e.data, n) }

func (e *encoder) flag(set bool) {
	var b byte
	if set {
		b = 1
	}
	e.data = append(e.data, b)
}

func (e *encoder) string(s string) {
	if !utf8.ValidString(s) {
		s = string([]rune(s)) // this conversion replaces each invalid byte with U+FFFD, as JSON does
	}
	e.uvarint(uint64(len(s)))
	e.data = append(e.data, s...)
}

func (e *encoder) text(v reflect.Value) {
	text, err := v.Addr().Interface().(textCodec).MarshalText()
	if e.err == nil {
		e.err = err
	}
	e.string(string(text))
}

// length appends the length of a slice or a map.
func (e *encoder) length(v reflect.Value) {
	if v.IsNil() {
		e.uvarint(0)
		return
	}
	e.uvarint(1 + uint64(v.Len()))
}

func (e *encoder) elements(p *plan, v reflect.Value) {
	if p.ofBytes {
		e.data = append(e.data, v.Bytes()...)
		return
	}

	for i := range v.Len() {
		e.value(p.element, v.Index(i))
	}
}

func (e *encoder) pairs(p *plan, v reflect.Value) {
	var pairs [][]byte
	key, value := reflect.New(p.key.of).Elem(), reflect.New(p.element.of).Elem()
	for i := v.MapRange(); i.Next(); {
		key.SetIterKey(i)
		value.SetIterValue(i)

		pair := encoder{err: e.err}
		pair.value(p.key, key)
		pair.value(p.element, value)
		pairs, e.err = append(pairs, pair.data), pair.err
	}

	slices.SortFunc(pairs, bytes.Compare)
	e.data = append(e.data, slices.Concat(pairs...)...)
}

func (e *encoder) fields(p *plan, v reflect.Value) {
	for i := range p.fields {
		f := &p.fields[i]
		value := v.Field(f.index)
		if f.omits(value) {
			continue
		}

		before := len(e.data)
		e.uvarint(f.number)
		begin := len(e.data)
		e.value(f.plan, value)

		// Such a struct is not zero, but only because of fields that are not encoded.
		if hasOnlyItsEnd := f.form == structForm && len(e.data) == begin+1; hasOnlyItsEnd {
			e.data = e.data[:before]
		}
	}
	e.uvarint(0)
}

func (f *fieldPlan) omits(v reflect.Value) bool {
	switch {
	case f.omitsEmpty:
		return v.Len() == 0
	case v.IsZero():
		return true
	}
	return f.asksIsZero && v.Addr().Interface().(zeroer).IsZero()
}
