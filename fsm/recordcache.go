package fsm

import (
	"hash/maphash"
	"reflect"
	"sync/atomic"
)

// A request looks up the same few records many times, and decoding their JSON would be most of its work. So
// lookups share a cache from JSON to its decoded form.
//
// A lookup still reads the stored record and verifies its checksum, and uses an entry only if the JSON is equal.
// The cache therefore cannot change a result, needs no invalidation, and can serve all states of a process.
const (
	cachedRecords   = 512
	maxCachedRecord = 4 << 10 // bytes of JSON
)

var (
	// recordCache is indexed by a hash of the JSON. An entry replaces any other at its position.
	recordCache     [cachedRecords]atomic.Pointer[cachedRecord]
	recordCacheSeed = maphash.MakeSeed()
)

// A cachedRecord is immutable.
type cachedRecord struct {
	json    string
	decoded any // a pointer to the record's type
}

// parseCached is like parse. The caller may modify the result.
func parseCached[T any](data []byte) T {
	if len(data) > maxCachedRecord {
		return parse[T](data)
	}

	slot := &recordCache[maphash.Bytes(recordCacheSeed, data)%cachedRecords]
	var decoded *T
	if cached := slot.Load(); cached != nil && cached.json == string(data) {
		decoded, _ = cached.decoded.(*T)
	}
	if decoded == nil {
		decoded = new(parse[T](data))
		slot.Store(&cachedRecord{json: string(data), decoded: decoded})
	}

	value := *decoded
	unshare(reflect.ValueOf(&value).Elem())
	return value
}

// allCached is like all, for a small table that most requests read.
func allCached[R record](s *State) []R {
	if s.trial != nil {
		return all[R](s)
	}

	var r R
	records := []R{}
	c := s.bucket(r.table()).cursor()
	for key, data := c.First(); key != nil; key, data = c.Next() {
		records = append(records, parseCached[R](data))
	}
	return records
}

// unshare turns the shallow copy of a decoded record into a deep one. It skips unexported fields, which only
// immutable types such as time.Time fill.
func unshare(v reflect.Value) {
	if !v.CanSet() && v.Kind() != reflect.Struct { // an embedded struct can have exported fields
		return
	}

	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			unshare(v.Field(i))
		}
	case reflect.Array:
		unshareElements(v)
	case reflect.Slice:
		if !v.IsNil() {
			own := reflect.MakeSlice(v.Type(), v.Len(), v.Len())
			reflect.Copy(own, v)
			unshareElements(own)
			v.Set(own)
		}
	case reflect.Pointer:
		if !v.IsNil() {
			v.Set(deepCopy(v.Elem()).Addr())
		}
	case reflect.Map:
		if !v.IsNil() {
			own := reflect.MakeMapWithSize(v.Type(), v.Len())
			for entries := v.MapRange(); entries.Next(); {
				own.SetMapIndex(entries.Key(), deepCopy(entries.Value()))
			}
			v.Set(own)
		}
	}
}

func unshareElements(list reflect.Value) {
	if list.Type().Elem().Kind() == reflect.Uint8 {
		return
	}
	for i := range list.Len() {
		unshare(list.Index(i))
	}
}

// deepCopy returns an addressable copy of v.
func deepCopy(v reflect.Value) reflect.Value {
	own := reflect.New(v.Type()).Elem()
	own.Set(v)
	unshare(own)
	return own
}
