// Package longjson encodes a reply with a long list in pieces.
//
// encoding/json builds its result in one buffer, and copies that whenever it grows. The Go runtime cannot interrupt a
// copy. At 100 MiB, it can stall a process on two cores for longer than Raft's election timeout.
package longjson

import (
	"bytes"
	"encoding/json"
	"reflect"
)

// elementsPerPiece is the number of a list's elements in one piece.
const elementsPerPiece = 1024

// Encode returns the JSON of a pointer to a struct, and a newline. It does not escape HTML. The result has one piece,
// unless a field of the struct is a long list of structs.
func Encode(reply any) (pieces [][]byte, err error) {
	whole := reflect.ValueOf(reply).Elem()
	field, found := longList(whole)
	if !found {
		text, err := encode(reply)
		return [][]byte{text}, err
	}

	// Encode the reply with only the list's first element, and insert the others after that.
	list := whole.FieldByIndex(field.Index)
	short := reflect.New(whole.Type())
	short.Elem().Set(whole)
	short.Elem().FieldByIndex(field.Index).Set(list.Slice(0, 1))
	frame, err := encode(short.Interface())
	if err != nil {
		return nil, err
	}
	first, err := encodeElements(list.Slice(0, 1))
	if err != nil {
		return nil, err
	}

	opening := append([]byte(`"`+field.Name+`":`), first...)
	at := bytes.Index(frame, opening)
	if at < 0 { // a tag has renamed the field
		text, err := encode(reply)
		return [][]byte{text}, err
	}
	at += len(opening)

	pieces = append(pieces, frame[:at])
	for i := 1; i < list.Len(); i += elementsPerPiece {
		piece, err := encodeElements(list.Slice(i, min(i+elementsPerPiece, list.Len())))
		if err != nil {
			return nil, err
		}
		piece[0] = ','
		pieces = append(pieces, piece)
	}
	return append(pieces, frame[at:]), nil
}

// longList returns the first field of a struct that has more structs than fit into one piece.
func longList(whole reflect.Value) (_ reflect.StructField, found bool) {
	for i := range whole.NumField() {
		value := whole.Field(i)
		isLong := value.Kind() == reflect.Slice && value.Len() > elementsPerPiece
		if isLong && value.CanSet() && value.Type().Elem().Kind() == reflect.Struct {
			return whole.Type().Field(i), true
		}
	}
	return reflect.StructField{}, false
}

// encodeElements returns the JSON of a list without its closing bracket.
func encodeElements(list reflect.Value) ([]byte, error) {
	text, err := encode(list.Interface())
	return bytes.TrimSuffix(text, []byte("]\n")), err
}

func encode(value any) ([]byte, error) {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(value)
	return text.Bytes(), err
}
