package fsm

import (
	"fmt"
	"reflect"
	"testing"
	"time"
)

func TestCachedRecordsShareNothing(t *testing.T) {
	type inner struct{ List []int }
	type sample struct {
		inner
		Pointer, Nil *inner
		Slice, Empty []inner
		Array        [1]inner
		Map          map[string]inner
		Time         time.Time
	}
	one := inner{[]int{1}}
	data := marshal(sample{
		inner: one, Pointer: &one, Slice: []inner{one}, Empty: []inner{}, Array: [1]inner{one}, Map: map[string]inner{"key": one},
		Time: time.Unix(0, 0).In(time.FixedZone("", 3600)),
	})

	for range 3 {
		got := parseCached[sample](data)
		if want := parse[sample](data); !reflect.DeepEqual(got, want) {
			t.Fatalf("the cache returns %+v, want %+v", got, want)
		}
		for _, part := range []inner{got.inner, *got.Pointer, got.Slice[0], got.Array[0], got.Map["key"]} {
			part.List[0]++
		}
		clear(got.Map)
	}

	if got := parseCached[inner](data); !reflect.DeepEqual(got, one) {
		t.Errorf("as another type, the record is %+v", got)
	}
}

func TestCachedRecordsCollide(t *testing.T) {
	for i := range 2 * cachedRecords {
		if got := parseCached[int](fmt.Append(nil, i)); got != i {
			t.Fatalf("the record %d is decoded as %d", i, got)
		}
	}
}
