package fsm

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm/internal/fieldcodec"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// A coding is one of the package's ways to encode and decode a type.
type coding struct {
	of     reflect.Type
	encode func(value any, format uint64) []byte
	decode func(data []byte) any
}

func parsing[T any]() coding {
	encode := func(value any, format uint64) []byte { return marshal(new(value.(T)), format) }
	return coding{reflect.TypeFor[T](), encode, func(data []byte) any { return parse[T](data) }}
}

// allCodings returns those of the stored values and of the commands.
func allCodings() []coding {
	encode := func(value any, format uint64) []byte {
		if once, wraps := value.(Once); wraps {
			once.Command = CreateDir{}
			value = once
		}
		return Encode(value.(Command), format)
	}
	decodeOuter := func(data []byte) any {
		c, err := decode(data)
		must(err)
		if once, wraps := c.(Once); wraps {
			once.Command = nil
			return once
		}
		return c
	}

	all := slices.Clone(storedValues)
	for _, row := range commands[1:] {
		all = append(all, coding{reflect.TypeOf(row.command), encode, decodeOuter})
	}
	return all
}

// storedValues lists the types that the state stores.
var storedValues = []coding{
	parsing[Volume](), parsing[Directory](), parsing[Snapshot](), parsing[Task](), parsing[Attachment](), parsing[Chunkserver](),
	parsing[pool](), parsing[copyset](), parsing[Token](), parsing[Reservation](), parsing[Account](), parsing[login](),
	parsing[Event](), parsing[BackupJob](), parsing[BackupRun](), parsing[Runner](), parsing[JoinToken](), parsing[Machine](),
	parsing[NodeRecord](), parsing[Deletion](), parsing[positions](), parsing[reissue](),

	parsing[receiptRecord](), parsing[Address](), parsing[[]copyPlan](), parsing[[]chunk.VolumeRange](), parsing[Webhook](),
	parsing[Heartbeat](), parsing[[]Growth](), parsing[Restart](), parsing[[]RejectChunkserver](), parsing[[]Unused](),
	parsing[Settings](), parsing[[]Waiver](), parsing[[]UseSample](), parsing[LastChange](), parsing[aftermath](),
}

func TestEachTableIsAmongStoredValues(t *testing.T) {
	t.Parallel()
	listed := map[string]bool{bucketMeta: true, bucketIndex: true, bucketCounts: true, bucketTerms: true}
	for _, d := range storedValues {
		if r, isRecord := reflect.Zero(d.of).Interface().(record); isRecord {
			listed[r.table()] = true
		}
	}

	for _, name := range bucketsOf(oldestFormat) {
		if !listed[name] {
			t.Errorf("storedValues lacks the records of bucket %q", name)
		}
	}
}

// Earlier versions decode JSON with the standard library. A server that read another value would diverge from them.
// The binary encoding must give that value too, so that the commands do not depend on the encoding of a record.
func TestDecodersAgree(t *testing.T) {
	t.Parallel()
	random := testseed.Rand(t, 0)
	for _, c := range allCodings() {
		for range 200 {
			c.compareWithStandard(t, random)
		}
	}
}

func (c coding) compareWithStandard(t *testing.T, random *rand.Rand) {
	value, decoded := reflect.New(c.of).Elem(), reflect.New(c.of)
	fillRandomly(value, random)
	text := marshalJSON(value.Interface())
	must(json.Unmarshal(text, decoded.Interface()))
	want := decoded.Elem().Interface()

	for _, format := range []uint64{binaryFormat - 1, binaryFormat} {
		page := c.encode(value.Interface(), format)
		got := c.decode(page)
		clear(page) // as bbolt may reuse it
		if !reflect.DeepEqual(got, want) {
			t.Fatalf("format %d decodes %s as\n%#v, want\n%#v", format, text, got, want)
		}
	}

	if !bytes.Equal(c.encode(value.Interface(), binaryFormat), c.encode(want, binaryFormat)) {
		t.Fatalf("the bytes of %s change in a round trip", text)
	}
}

const fieldNumbersHeader = `# The numbers of the fields in binary records and commands, and the shapes of their values. See codec.go.
# They are part of the format: never change or remove a line. If you rename a type, rename it here too.
# To number new fields: go test ./fsm -run TestFieldNumbers -rewrite
`

// Each field has a number, and each number has its field. A server could not read the stored records otherwise.
func TestFieldNumbers(t *testing.T) {
	t.Parallel()
	pinned := numberedFields()
	last, shapes := map[string]uint64{}, map[string]string{}
	structOf := func(f fieldcodec.Field) string { return f.Name[:strings.LastIndex(f.Name, ".")] }
	for _, f := range pinned {
		last[structOf(f)] = max(last[structOf(f)], f.Number)
	}

	all := slices.Clone(pinned)
	for _, c := range allCodings() {
		fields, err := fieldcodec.Fields(c.of)
		must(err)
		for _, f := range fields {
			isNew := shapes[f.Name] == "" && !slices.ContainsFunc(pinned, func(p fieldcodec.Field) bool { return p.Name == f.Name })
			shapes[f.Name] = f.Shape
			if isNew {
				last[structOf(f)]++
				f.Number = last[structOf(f)]
				all = append(all, f)
			}
		}
	}

	for _, f := range pinned {
		if shapes[f.Name] != f.Shape {
			t.Errorf("field %s is stored as %s, but has the shape %q now: keep it, and add another field", f.Name, f.Shape, shapes[f.Name])
		}
	}

	slices.SortFunc(all, func(a, b fieldcodec.Field) int {
		return cmp.Or(strings.Compare(structOf(a), structOf(b)), cmp.Compare(a.Number, b.Number))
	})
	want := []byte(fieldNumbersHeader)
	for _, f := range all {
		want = fmt.Appendf(want, "%s %d %s\n", f.Name, f.Number, f.Shape)
	}

	switch {
	case *rewrite:
		must(os.WriteFile("fieldnumbers.txt", want, 0o644))
	case string(want) != fieldNumbers:
		t.Errorf("%d fields have no number: run go test ./fsm -run TestFieldNumbers -rewrite", len(all)-len(pinned))
	}
}

// fillRandomly sets the exported parts of v, and prefers the values that decoders get wrong.
func fillRandomly(v reflect.Value, random *rand.Rand) {
	if staysZero := random.IntN(5) == 0; staysZero || fillText(v, random) {
		return
	}

	switch number := pickOf(random, 1, math.MaxUint64, math.MaxInt64, 1<<63, 1<<53+1, random.Uint64()); {
	case v.Kind() == reflect.Struct:
		for field, value := range v.Fields() {
			if field.IsExported() || field.Anonymous {
				fillRandomly(value, random)
			}
		}
	case !v.CanSet():
	case v.CanUint():
		v.SetUint(number)
	case v.CanInt():
		v.SetInt(int64(number))
	case v.CanFloat():
		v.SetFloat(random.NormFloat64() * pickOf(random, 1, 1e-30, 1e30))
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.String:
		for range random.IntN(4) {
			v.SetString(v.String() + pickOf(random, "/a", "null", `"`, `\`, `\u0041`, "<&>", "\x00\n\x7f", "é\u2028😀", "\xff", "a name of more than 32 bytes for the vector code"))
		}
	default:
		fillContainer(v, random)
	}
}

func fillContainer(v reflect.Value, random *rand.Rand) {
	length := pickOf(random, 0, 1, 2, 11)
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillRandomly(v.Elem(), random)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), length, length))
		fallthrough
	case reflect.Array:
		for i := range v.Len() {
			fillRandomly(v.Index(i), random)
		}
	case reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		for range length {
			key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
			fillRandomly(key, random)
			fillRandomly(value, random)
			v.SetMapIndex(key, value)
		}
	}
}

// fillText sets v if its type is encoded as text, and reports whether it is.
func fillText(v reflect.Value, random *rand.Rand) bool {
	switch v.Type() {
	case reflect.TypeFor[uuid.UUID]():
		v.Set(reflect.ValueOf(id(random.Uint64())))
	case reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(time.Unix(0, random.Int64()).UTC()))
	case reflect.TypeFor[netip.Addr]():
		v.Set(reflect.ValueOf(netip.MustParseAddr(pickOf(random, "192.0.2.1", "::ffff:192.0.2.1", "fe80::1%eth0"))))
	case reflect.TypeFor[netip.Prefix]():
		v.Set(reflect.ValueOf(netip.MustParsePrefix(pickOf(random, "192.0.2.1/24", "2001:db8::/32"))))
	default:
		return false
	}
	return true
}

func pickOf[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }
