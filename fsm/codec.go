package fsm

import (
	_ "embed"
	"encoding/json"
	"errors"
	"strconv"
	"strings"
	"sync"

	fastjson "github.com/segmentio/encoding/json"

	"github.com/localsnap/localsnap/fsm/internal/fieldcodec"
)

// From format 18 on, records and commands are binary (see package fieldcodec). Before, they are JSON. The upgrade
// converts nothing: a record stays JSON until a command replaces it, and its first byte shows its encoding. The digest
// hashes the bytes, so only a command may rewrite a record.
//
// The standard library encodes the JSON, because its bytes are part of the formats. Another library decodes it, because
// a start decodes all records, and the standard one is slower. Servers of different versions must read the
// same values, so TestDecodersAgree compares the three decoders.
const binaryFormat = 18

// binaryMark precedes a binary value. No JSON begins with it, and no command has it as its type.
const binaryMark = 0xff

func isBinary(data []byte) bool { return len(data) > 0 && data[0] == binaryMark }

// fieldNumbers has a line with the name, the number and the shape of each field. TestFieldNumbers maintains it.
//
//go:embed fieldnumbers.txt
var fieldNumbers string

func numberedFields() (fields []fieldcodec.Field) {
	for line := range strings.Lines(fieldNumbers) {
		if strings.HasPrefix(line, "#") {
			continue
		}

		words := strings.Fields(line)
		number, err := strconv.ParseUint(words[1], 10, 64)
		must(err)
		fields = append(fields, fieldcodec.Field{Name: words[0], Number: number, Shape: words[2]})
	}
	return fields
}

var binaryCodec = sync.OnceValue(func() *fieldcodec.Codec { return fieldcodec.New(numberedFields()) })

// usualBinaryLen is enough for most records and commands.
const usualBinaryLen = 128

// marshal returns the stored form of the value at a pointer, in a format.
func marshal(pointer any, format uint64) []byte {
	if format < binaryFormat {
		return marshalJSON(pointer)
	}

	data, err := binaryCodec().Append(append(make([]byte, 0, usualBinaryLen), binaryMark), pointer)
	must(err)
	return data
}

// marshalLike is like marshal, with the encoding that other stored data has.
func marshalLike(pointer any, other []byte) []byte {
	if isBinary(other) {
		return marshal(pointer, binaryFormat)
	}
	return marshalJSON(pointer)
}

func marshalJSON(value any) []byte {
	data, err := json.Marshal(value)
	must(err)
	return data
}

// parse decodes a stored value. The result shares no memory with data.
func parse[T any](data []byte) (value T) {
	if isBinary(data) {
		must(binaryCodec().Unmarshal(data[1:], &value))
	} else {
		must(fastjson.Unmarshal(data, &value))
	}
	return value
}

// unmarshalStrictly decodes JSON that must have neither unknown fields nor trailing data.
func unmarshalStrictly(data []byte, into any) error {
	rest, err := fastjson.Parse(data, into, fastjson.DisallowUnknownFields)
	if err == nil && len(rest) > 0 {
		return errors.New("trailing data")
	}
	return err
}
