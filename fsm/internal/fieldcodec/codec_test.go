package fieldcodec

import (
	"encoding/hex"
	"encoding/json"
	"net/netip"
	"reflect"
	"strings"
	"testing"
)

type sample struct {
	Name    string
	Small   uint8
	Signed  int
	Real    float64
	Flag    bool
	ID      [2]byte
	Address netip.Addr
	Kept    []uint16
	Omitted []string `json:",omitempty"`
	Labels  map[string]inner
	Undo    *uint64
	Inner   inner
	Guests  guests `json:",omitzero"`
	embedded

	Derived string `json:"-"`
	private int
}

type inner struct {
	Count   uint64
	Derived string `json:"-"`
}

type embedded struct{ Promoted []byte }

type guests struct{ Users []string }

func (g guests) IsZero() bool { return len(g.Users) == 0 }

// newCodec numbers the fields of each struct in their order.
func newCodec(t testing.TB) *Codec {
	fields, err := Fields(reflect.TypeFor[sample]())
	if err != nil {
		t.Fatal(err)
	}

	numbers, last := map[string]uint64{}, map[string]uint64{}
	for i, f := range fields {
		if owner := f.Name[:strings.LastIndex(f.Name, ".")]; numbers[f.Name] == 0 {
			last[owner]++
			numbers[f.Name] = last[owner]
		}
		fields[i].Number = numbers[f.Name]
	}
	return New(fields)
}

// The bytes are a stored format.
var samples = map[string]sample{
	"00":                           {},
	"01026869" + "00":              {Name: "hi"},
	"0107efbfbdefbfbd61" + "00":    {Name: "\xff\xfea"},
	"02ff01" + "0303" + "00":       {Small: 255, Signed: -2},
	"0480808080808080f83f" + "00":  {Real: 1},
	"0501" + "06ff00" + "00":       {Flag: true, ID: [2]byte{255}},
	"07033a3a31" + "00":            {Address: netip.IPv6Loopback()},
	"0801" + "00":                  {Kept: []uint16{}, Omitted: []string{}},
	"080300ac02" + "090200" + "00": {Kept: []uint16{0, 300}, Omitted: []string{""}},
	"0a01" + "00":                  {Labels: map[string]inner{}},
	"0a03016100016201070000":       {Labels: map[string]inner{"b": {Count: 7}, "a": {}}},
	"0b0100" + "00":                {Undo: new(uint64(0))},
	"0c010100" + "00":              {Inner: inner{Count: 1, Derived: "x"}},
	"0e0102ff00" + "00":            {embedded: embedded{[]byte{255}}},

	"0501" + "00": {Flag: true, Inner: inner{Derived: "x"}, Guests: guests{[]string{}}, Derived: "x", private: 1},
}

func TestBytesAndRoundTrips(t *testing.T) {
	t.Parallel()
	c := newCodec(t)
	for want, value := range samples {
		data, err := c.Append(nil, &value)
		if err != nil || hex.EncodeToString(data) != want {
			t.Errorf("%+v is encoded as %x, %v; want %s", value, data, err, want)
		}

		var got, fromJSON sample
		text, _ := json.Marshal(value)
		if err := json.Unmarshal(text, &fromJSON); err != nil {
			t.Fatal(err)
		}
		err = c.Unmarshal(data, &got)
		clear(data)
		if err != nil || !reflect.DeepEqual(got, fromJSON) {
			t.Errorf("%s is decoded as %#v, %v; want %#v", want, got, err, fromJSON)
		}
	}
}

func TestMalformedData(t *testing.T) {
	t.Parallel()
	c := newCodec(t)
	for text, want := range map[string]string{
		"":                           "ends too early",
		"0105686900":                 "ends too early",
		"08ffffffffffffffff7f00":     "ends too early",
		"06ff":                       "ends too early",
		"0000":                       "trailing data",
		"0f0100":                     "has no field 15",
		"0c02010000":                 "has no field 2",
		"0501050100":                 "out of order",
		"02800200":                   "out of range",
		"050200":                     "out of range",
		"03ffffffffffffffffffff0100": "out of range",
		"07017800":                   "ParseAddr",
	} {
		data, _ := hex.DecodeString(text)
		if err := c.Unmarshal(data, new(sample)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s gives %v, want %q", text, err, want)
		}
	}
}

func TestUnusableTypes(t *testing.T) {
	t.Parallel()
	type pair struct{ A, B int }
	twice := []Field{{Name: "fieldcodec.pair.A", Number: 1}, {Name: "fieldcodec.pair.B", Number: 1}}
	for want, pointer := range map[string]any{
		"fieldcodec.inner.Count has no number": new([]inner),
		"the number of another field":          new(pair),
		"map[int]int are neither strings":      new(map[int]int),
		"*[]int has no binary encoding":        new(*[]int),
		"error has no binary encoding":         new(struct{ Err error }),
	} {
		if _, err := New(twice).Append(nil, pointer); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%T gives %v, want %q", pointer, err, want)
		}
	}
}

// No data crashes the decoder, and the encoding of a decoded value is stable.
func FuzzUnmarshal(f *testing.F) {
	c := newCodec(f)
	for text := range samples {
		data, _ := hex.DecodeString(text)
		f.Add(data)
	}

	f.Fuzz(func(t *testing.T, data []byte) {
		var encodings [3]string
		for i := range encodings {
			var value sample
			err := c.Unmarshal(data, &value)
			if err != nil && i == 0 {
				return
			}
			if err == nil {
				data, err = c.Append(nil, &value)
			}
			if err != nil {
				t.Fatal(err)
			}
			encodings[i] = string(data)
		}

		if encodings[1] != encodings[2] { // the first may have map keys that are equal only after their replacement
			t.Errorf("%x has become %x", encodings[1], encodings[2])
		}
	})
}
