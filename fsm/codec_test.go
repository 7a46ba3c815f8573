package fsm

import (
	"encoding/json"
	"math"
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// A decoding is one of the package's ways to decode a type.
type decoding struct {
	of     reflect.Type
	decode func(data []byte) any
}

func parsing[T any]() decoding {
	return decoding{reflect.TypeFor[T](), func(data []byte) any { return parse[T](data) }}
}

// storedValues lists the types that the state stores as JSON.
var storedValues = []decoding{
	parsing[Volume](), parsing[Directory](), parsing[Snapshot](), parsing[Task](), parsing[Attachment](), parsing[Chunkserver](),
	parsing[pool](), parsing[copyset](), parsing[Token](), parsing[Reservation](), parsing[Account](), parsing[login](),
	parsing[Event](), parsing[BackupJob](), parsing[BackupRun](), parsing[Runner](), parsing[JoinToken](), parsing[Machine](),
	parsing[NodeRecord](), parsing[Deletion](), parsing[positions](), parsing[reissue](),

	parsing[receiptRecord](), parsing[Address](), parsing[[]copyPlan](), parsing[[]chunk.VolumeRange](), parsing[Webhook](),
	parsing[Heartbeat](), parsing[[]Growth](), parsing[Restart](), parsing[[]RejectChunkserver](), parsing[[]Unused](),
	parsing[Settings](), parsing[[]Waiver](), parsing[[]UseSample](),
}

func TestEachTableIsAmongStoredValues(t *testing.T) {
	t.Parallel()
	listed := map[string]bool{bucketMeta: true, bucketIndex: true, bucketCounts: true, bucketTerms: true}
	for _, d := range storedValues {
		if r, isRecord := reflect.Zero(d.of).Interface().(record); isRecord {
			listed[r.table()] = true
		}
	}

	for _, name := range buckets {
		if !listed[name] {
			t.Errorf("storedValues lacks the records of bucket %q", name)
		}
	}
}

// Earlier versions decode with the standard library. A server that read another value would diverge from them.
func TestDecodersAgree(t *testing.T) {
	t.Parallel()
	random := testseed.Rand(t, 0)
	for _, d := range storedValues {
		d.compareWithStandard(t, random)
	}

	for _, row := range commands[1:] {
		of := reflect.TypeOf(row.command)
		decoding{of, func(data []byte) any {
			c, err := decodeSingle(append([]byte{types[of], row.version}, data...))
			if err != nil {
				t.Fatalf("%s: %v", data, err)
			}
			return c
		}}.compareWithStandard(t, random)
	}
}

func (d decoding) compareWithStandard(t *testing.T, random *rand.Rand) {
	for range 200 {
		value, want := reflect.New(d.of), reflect.New(d.of)
		fillRandomly(value.Elem(), random)
		data := marshal(value.Interface())
		must(json.Unmarshal(data, want.Interface()))

		page := append([]byte(nil), data...)
		got := d.decode(page)
		clear(page) // as bbolt may reuse it
		if !reflect.DeepEqual(got, want.Elem().Interface()) {
			t.Fatalf("%s is decoded as\n%#v, want\n%#v", data, got, want.Elem())
		}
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
	default:
		return false
	}
	return true
}

func pickOf[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }
