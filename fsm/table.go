package fsm

import (
	"bytes"
	"encoding/binary"
	"iter"
	"slices"
)

// A table is an ordered key-value map: a bucket of the file, or its in-memory replacement in a Trial.
// Returned slices must not be modified, and are valid only as long as the State. Neither may the arguments of Put and
// Delete, which the table keeps. It is not an interface, so that keys and cursors can stay on the stack.
type table struct {
	bucket *bucket
	memory *memory // used instead of bucket if not nil
}

func (t table) name() string {
	if t.memory == nil {
		return t.bucket.name
	}
	return t.memory.name
}

func (t table) Get(key []byte) (value []byte) {
	if t.memory == nil {
		value, _ = t.bucket.get(key)
		return value
	}
	if e := t.memory.get(key); e != nil {
		return e.encoded()
	}
	return nil
}

func isStorable(key []byte) bool { return len(key) > 0 && len(key) <= maxKeyLen }

// checkKey refuses a key that bbolt cannot store. A command may have built it from a text that it has not checked.
func checkKey(key []byte) error {
	if !isStorable(key) {
		return refuse(InvalidArgument, "a name in the request is empty or too long: it gives a key of %d bytes, and the limit is %d", len(key), maxKeyLen)
	}
	return nil
}

func (t table) Put(key, value []byte) error {
	if err := checkKey(key); err != nil {
		return err
	}

	if t.memory == nil {
		return t.bucket.put(key, value)
	}
	t.memory.put(key, forms{value: value})
	return nil
}

func (t table) Delete(key []byte) error {
	if t.memory == nil {
		return t.bucket.delete(key)
	}
	if i, found := t.memory.find(key); found {
		t.memory.remember(t.memory.entries[i])
		t.memory.entries = slices.Delete(t.memory.entries, i, i+1)
	}
	return nil
}

// before returns the last key that is less than key, or nil.
func (t table) before(key []byte) []byte {
	if t.memory == nil {
		return t.bucket.before(key)
	}
	if i, _ := t.memory.find(key); i > 0 {
		return t.memory.entries[i-1].key
	}
	return nil
}

func (t table) forEach(fn func(key, value []byte) error) error {
	c := t.cursor()
	for key, value := c.First(); key != nil; key, value = c.Next() {
		if err := fn(key, value); err != nil {
			return err
		}
	}
	return nil
}

// withPrefix iterates over the records whose keys have a prefix. It removes the prefix from their keys.
func (t table) withPrefix(prefix []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		c := t.cursor()
		key, value := c.Seek(prefix)
		for key != nil && bytes.HasPrefix(key, prefix) && yield(key[len(prefix):], value) {
			key, value = c.Next()
		}
	}
}

func (t table) cursor() *cursor {
	c := &cursor{memory: t.memory}
	if t.memory == nil {
		c.bolt = t.bucket.cursor()
	}
	return c
}

// A cursor iterates over a table. It returns a nil key past either end.
type cursor struct {
	bolt   bucketCursor
	memory *memory // used instead of bolt if not nil
	i      int     // position in memory
}

func (c *cursor) First() (key, value []byte) {
	if c.memory == nil {
		return c.bolt.First()
	}
	return c.at(0)
}

func (c *cursor) Seek(from []byte) (key, value []byte) {
	if c.memory == nil {
		return c.bolt.Seek(from)
	}
	i, _ := c.memory.find(from)
	return c.at(i)
}

func (c *cursor) Next() (key, value []byte) {
	if c.memory == nil {
		return c.bolt.Next()
	}
	return c.at(c.i + 1)
}

func (c *cursor) at(i int) (key, value []byte) {
	c.i = i
	if i < 0 || i >= len(c.memory.entries) {
		return nil, nil
	}
	e := c.memory.entries[i]
	return e.key, e.encoded()
}

// A memory is an in-memory table for a Trial. The zero value is empty.
type memory struct {
	name    string
	entries []*entry
	undo    *undoLog
}

// remember records an entry that is about to change.
func (m *memory) remember(e *entry) {
	m.undo.add(earlierRecord{table: table{memory: m}, key: e.key, forms: e.forms})
}

type entry struct {
	head uint64 // see headOf
	key  []byte
	forms
}

// forms holds a value in encoded or decoded form, or in both. Simulations read the same records
// repeatedly and almost never need their bytes, so each form is computed when it is first needed.
type forms struct {
	value   []byte
	decoded any
	format  uint64 // the metadata format that determines how the decoded record is encoded
}

// headOf returns the first 8 bytes of a key, which decide most comparisons.
func headOf(key []byte) uint64 {
	if len(key) >= 8 {
		return binary.BigEndian.Uint64(key)
	}
	var head uint64
	for i, b := range key {
		head |= uint64(b) << (56 - 8*i)
	}
	return head
}

func (e *entry) encoded() []byte {
	if e.value == nil && e.decoded != nil {
		e.value = marshal(e.decoded, e.format)
	}
	return e.value
}

// decodeEntry returns the value of an entry.
func decodeEntry[T any](e *entry) T {
	if t, ok := e.decoded.(*T); ok {
		return *t
	}
	t := parse[T](e.value)
	e.decoded = cacheable(t)
	return t
}

// find returns the position of key, or the position at which it would be inserted.
func (m *memory) find(key []byte) (i int, found bool) {
	head := headOf(key)
	for end := len(m.entries); i < end; {
		middle := int(uint(i+end) >> 1)
		e, order := m.entries[middle], 1
		if e.head < head {
			order = -1
		} else if e.head == head {
			order = bytes.Compare(e.key, key)
		}
		switch {
		case order == 0:
			return middle, true
		case order < 0:
			i = middle + 1
		default:
			end = middle
		}
	}
	return i, false
}

func (m *memory) get(key []byte) *entry {
	if i, found := m.find(key); found {
		return m.entries[i]
	}
	return nil
}

func (m *memory) put(key []byte, value forms) {
	i, found := m.find(key)
	if !found {
		m.entries = slices.Insert(m.entries, i, &entry{head: headOf(key), key: key})
	}
	m.remember(m.entries[i])
	m.entries[i].forms = value
}
