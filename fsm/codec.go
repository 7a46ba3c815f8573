package fsm

import (
	"encoding/json"
	"errors"

	fastjson "github.com/segmentio/encoding/json"
)

// Records and commands are JSON. The standard library encodes them, because its bytes are part of the formats and of
// the digest. Another library decodes them, because commands take about 15 % more CPU time with the standard
// one. Servers of different versions must read the same values, so TestDecodersAgree compares
// that library with the standard one.

func marshal(value any) []byte {
	data, err := json.Marshal(value)
	must(err)
	return data
}

// parse decodes a stored value. The result shares no memory with data.
func parse[T any](data []byte) (value T) {
	must(fastjson.Unmarshal(data, &value))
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
