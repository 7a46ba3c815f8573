package fieldcodec

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"reflect"
)

var (
	errTruncated = errors.New("the data ends too early")
	errRange     = errors.New("a number is out of range")
)

// A decoder consumes data. After its first error, it has no data and reads only zeros, which end all loops.
type decoder struct {
	data []byte
	err  error
}

// check fails with err, unless that is nil.
func (d *decoder) check(err error) {
	if err != nil && d.err == nil {
		d.data, d.err = nil, err
	}
}

func (d *decoder) require(ok bool, err error) {
	if !ok {
		d.check(err)
	}
}

// value decodes into v, which must be addressable and zero.
func (d *decoder) value(p *plan, v reflect.Value) {
	switch p.form {
	case structForm:
		d.fields(p, v)

	case boolForm:
		v.SetBool(d.flag())
	case uintForm:
		n := d.uvarint()
		d.require(!v.OverflowUint(n), errRange)
		v.SetUint(n)
	case intForm:
		n, length := binary.Varint(d.data)
		d.skipNumber(length)
		d.require(!v.OverflowInt(n), errRange)
		v.SetInt(n)
	case floatForm:
		v.SetFloat(math.Float64frombits(d.uvarint()))

	case stringForm:
		v.SetString(string(d.bytes(d.uvarint())))
	case textForm:
		d.check(v.Addr().Interface().(textCodec).UnmarshalText(bytes.Clone(d.bytes(d.uvarint()))))

	case arrayForm:
		d.elements(p, v)
	case sliceForm:
		d.slice(p, v)
	case mapForm:
		d.pairs(p, v)
	case pointerForm:
		if d.flag() {
			v.Set(reflect.New(p.element.of))
			d.value(p.element, v.Elem())
		}
	}
}

func (d *decoder) uvarint() uint64 {
	n, length := binary.Uvarint(d.data)
	d.skipNumber(length)
	return n
}

// skipNumber consumes a number for which package binary has returned a length.
func (d *decoder) skipNumber(length int) {
	switch {
	case length > 0:
		d.data = d.data[length:]
	case length == 0:
		d.check(errTruncated)
	default:
		d.check(errRange)
	}
}

func (d *decoder) flag() bool {
	n := d.uvarint()
	d.require(n <= 1, errRange)
	return n == 1
}

// bytes consumes n bytes, and returns them without a copy.
func (d *decoder) bytes(n uint64) (taken []byte) {
	if n > uint64(len(d.data)) {
		d.check(errTruncated)
		return nil
	}

	taken, d.data = d.data[:n], d.data[n:]
	return taken
}

// length returns the length of a slice or a map. Each element takes a byte, so a damaged length cannot exhaust the memory.
func (d *decoder) length() (n int, isNil bool) {
	stored := d.uvarint()
	d.require(stored <= uint64(len(d.data))+1, errTruncated)
	if stored == 0 || d.err != nil {
		return 0, true
	}
	return int(stored - 1), false
}

func (d *decoder) slice(p *plan, v reflect.Value) {
	switch n, isNil := d.length(); {
	case isNil:
	case n == 0:
		v.Set(reflect.MakeSlice(p.of, 0, 0))
	default:
		v.Grow(n)
		v.SetLen(n)
		d.elements(p, v)
	}
}

func (d *decoder) elements(p *plan, v reflect.Value) {
	if p.ofBytes {
		copy(v.Bytes(), d.bytes(uint64(v.Len())))
		return
	}

	for i := range v.Len() {
		d.value(p.element, v.Index(i))
	}
}

func (d *decoder) pairs(p *plan, v reflect.Value) {
	n, isNil := d.length()
	if isNil {
		return
	}

	v.Set(reflect.MakeMapWithSize(p.of, n))
	for range n {
		key, value := reflect.New(p.key.of).Elem(), reflect.New(p.element.of).Elem()
		d.value(p.key, key)
		d.value(p.element, value)
		v.SetMapIndex(key, value)
	}
}

func (d *decoder) fields(p *plan, v reflect.Value) {
	var previous uint64
	for number := d.uvarint(); number != 0; number = d.uvarint() {
		switch isKnown := number < uint64(len(p.byNumber)) && p.byNumber[number] != nil; {
		case !isKnown:
			d.check(fmt.Errorf("%v has no field %d", p.of, number))
		case number <= previous:
			d.check(fmt.Errorf("field %d of %v is out of order", number, p.of))
		default:
			d.value(p.byNumber[number].plan, v.Field(p.byNumber[number].index))
		}
		previous = number
	}
}
