package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"slices"
)

// Encode returns the log encoding of a command for a state that has a format. The command must be a struct and not
// a pointer. A state of a later format accepts the result too.
//
//	before format 18:  u8 type | u8 version | JSON
//	from format 18 on: binaryMark | u8 type | u8 version | binary value
//
// A [Once] is followed by its command: in JSON after a newline, and in binary without another mark.
// An older version takes the mark for an unknown type, and so asks for its upgrade.
func Encode(c Command, format uint64) []byte {
	if format < binaryFormat {
		return encodeJSON(c)
	}
	return appendBinary(append(make([]byte, 0, 2*usualBinaryLen), binaryMark), c)
}

const commandHeaderLen = 2

func headerOf(c Command) [commandHeaderLen]byte {
	kind, ok := types[reflect.TypeOf(c)]
	if !ok {
		panic(fmt.Sprintf("fsm: %T is not in the table of commands", c))
	}
	return [...]byte{kind, commands[kind].version}
}

func encodeJSON(c Command) []byte {
	header := headerOf(c)
	data := append(header[:], marshalJSON(c)...)
	if once, wraps := c.(Once); wraps {
		return slices.Concat(data, []byte("\n"), encodeJSON(once.Command))
	}
	return data
}

func appendBinary(data []byte, c Command) []byte {
	header, pointer := headerOf(c), reflect.New(reflect.TypeOf(c))
	pointer.Elem().Set(reflect.ValueOf(c))
	data, err := binaryCodec().Append(append(data, header[:]...), pointer.Interface())
	must(err) // TestFieldNumbers checks that each command has an encoding

	if once, wraps := c.(Once); wraps {
		return appendBinary(data, once.Command)
	}
	return data
}

// A bodyDecoder decodes the body at the beginning of data into a pointer to a command, and returns the data after it.
type bodyDecoder func(data []byte, into any) (rest []byte, err error)

func cutJSON(data []byte, into any) (rest []byte, err error) {
	if _, wraps := into.(*Once); wraps {
		data, rest, _ = bytes.Cut(data, []byte("\n"))
	}
	return rest, unmarshalStrictly(data, into)
}

// decode is the inverse of Encode. It rejects unknown types, versions and fields, and trailing data.
func decode(data []byte) (Command, error) {
	cutBody := cutJSON
	if isBinary(data) {
		data, cutBody = data[1:], binaryCodec().Cut
	}

	c, rest, err := cutCommand(data, cutBody)
	if once, wraps := c.(Once); wraps {
		once.Command, rest, err = cutCommand(rest, cutBody)
		if _, wrapsAgain := once.Command.(Once); wrapsAgain {
			return nil, errors.New("a command has two idempotency keys")
		}
		c = once
	}

	switch {
	case err != nil:
		return nil, err
	case len(rest) > 0:
		return nil, fmt.Errorf("decode %T: trailing data", c)
	}
	return c, nil
}

// cutCommand decodes one header and its body, and returns the data after them.
func cutCommand(data []byte, cutBody bodyDecoder) (c Command, rest []byte, err error) {
	if len(data) < commandHeaderLen {
		return nil, nil, fmt.Errorf("truncated command of %d bytes", len(data))
	}
	kind, version := int(data[0]), data[1]
	if kind == 0 || kind >= len(commands) {
		return nil, nil, fmt.Errorf("unknown command type %d: install the version that the other servers run", kind)
	}
	row := commands[kind]
	if version != row.version {
		return nil, nil, fmt.Errorf("%T has version %d, but this server supports version %d", row.command, version, row.version)
	}

	pointer := reflect.New(reflect.TypeOf(row.command))
	if rest, err = cutBody(data[commandHeaderLen:], pointer.Interface()); err != nil {
		return nil, nil, fmt.Errorf("decode %T: %w", row.command, err)
	}
	return pointer.Elem().Interface().(Command), rest, nil
}
