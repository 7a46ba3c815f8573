// Package fieldcodec encodes Go values in a compact binary form that identifies the fields of structs by number.
// A decoded value equals the result of a round trip through encoding/json, so the two encodings can replace each other.
// Values that are equal after that round trip have equal bytes.
//
//	struct   (uvarint number of the field | value)... | 0; in ascending order, without the fields that are zero
//	bool     0 or 1
//	uint     uvarint
//	int      varint
//	float    uvarint of the 64 bits
//	string   uvarint length | bytes, with invalid UTF-8 replaced
//	text     like a string, for a type with a MarshalText method that is not an array of bytes
//	array    the elements; each element of a byte array or a byte slice takes one byte
//	slice    0 if it is nil, or uvarint 1 + length | the elements
//	map      like a slice of pairs of a key and a value, in the order of their bytes
//	pointer  0 if it is nil, or 1 | value
//
// The package follows the json tags "-", omitempty and omitzero. It ignores MarshalJSON methods, so those must keep
// all fields. It does not support recursive types.
package fieldcodec

import (
	"errors"
	"fmt"
	"reflect"
	"sync"
)

// A Codec encodes the types whose fields have numbers. It is safe for concurrent use.
type Codec struct {
	numbers map[string]uint64 // by Field.Name
	plans   sync.Map          // reflect.Type -> *plan
}

// New returns a Codec for the fields that have the given numbers. The numbers of one struct must differ, and must not be 0.
func New(fields []Field) *Codec {
	c := &Codec{numbers: make(map[string]uint64, len(fields))}
	for _, f := range fields {
		c.numbers[f.Name] = f.Number
	}
	return c
}

// Append appends the encoding of the value at a pointer. It fails if the value has a type that is not supported,
// or a field without a number.
func (c *Codec) Append(b []byte, pointer any) ([]byte, error) {
	v := reflect.ValueOf(pointer).Elem()
	p, err := c.planOf(v.Type())
	if err != nil {
		return nil, err
	}

	e := encoder{data: b}
	e.value(p, v)
	if e.err != nil {
		return nil, fmt.Errorf("encode %v: %w", v.Type(), e.err)
	}
	return e.data, nil
}

// Cut decodes the beginning of data into the zero value at a pointer, and returns the remaining bytes. The value shares
// no memory with data. Cut rejects unknown fields.
func (c *Codec) Cut(data []byte, pointer any) (rest []byte, err error) {
	v := reflect.ValueOf(pointer).Elem()
	p, err := c.planOf(v.Type())
	if err != nil {
		return nil, err
	}

	d := decoder{data: data}
	d.value(p, v)
	if d.err != nil {
		return nil, fmt.Errorf("decode %v: %w", v.Type(), d.err)
	}
	return d.data, nil
}

// Unmarshal is like Cut, but data must have no remaining bytes.
func (c *Codec) Unmarshal(data []byte, pointer any) error {
	rest, err := c.Cut(data, pointer)
	if err == nil && len(rest) > 0 {
		return errors.New("trailing data")
	}
	return err
}

func (c *Codec) planOf(t reflect.Type) (*plan, error) {
	if known, ok := c.plans.Load(t); ok {
		return known.(*plan), nil
	}

	p, err := newPlan(t)
	if err == nil {
		err = p.assignNumbers(c.numbers)
	}
	if err != nil {
		return nil, err
	}
	c.plans.Store(t, p)
	return p, nil
}
