package fsm

import (
	"bytes"
	"slices"

	"go.etcd.io/bbolt"
)

// A table is an ordered key-value map: a bbolt bucket, or its in-memory replacement in a Trial.
// Returned slices must not be modified, and are valid only as long as the State.
type table interface {
	Get(key []byte) (value []byte)
	Put(key, value []byte) error
	Delete(key []byte) error
	ForEach(fn func(key, value []byte) error) error
	cursor() cursor
}

// A cursor iterates over a table. It returns a nil key past either end.
type cursor interface {
	First() (key, value []byte)
	Seek(from []byte) (key, value []byte)
	Next() (key, value []byte)
	Prev() (key, value []byte)
}

// A bucket is a table in the bbolt file.
type bucket struct{ *bbolt.Bucket }

func (b bucket) cursor() cursor { return b.Cursor() }

// A memory is an in-memory table for a Trial. The zero value is empty.
type memory struct{ entries []entry }

type entry struct{ key, value []byte }

// find returns the position of key, or the position at which it would be inserted.
func (m *memory) find(key []byte) (i int, found bool) {
	return slices.BinarySearchFunc(m.entries, key, func(e entry, key []byte) int { return bytes.Compare(e.key, key) })
}

func (m *memory) Get(key []byte) []byte {
	if i, found := m.find(key); found {
		return m.entries[i].value
	}
	return nil
}

func (m *memory) Put(key, value []byte) error {
	i, found := m.find(key)
	if !found {
		m.entries = slices.Insert(m.entries, i, entry{key: key})
	}
	m.entries[i].value = value
	return nil
}

func (m *memory) Delete(key []byte) error {
	if i, found := m.find(key); found {
		m.entries = slices.Delete(m.entries, i, i+1)
	}
	return nil
}

func (m *memory) ForEach(fn func(key, value []byte) error) error {
	for _, e := range m.entries {
		if err := fn(e.key, e.value); err != nil {
			return err
		}
	}
	return nil
}

func (m *memory) cursor() cursor { return &memoryCursor{m, 0} }

// A memoryCursor is a cursor over a memory, positioned at entry i.
type memoryCursor struct {
	*memory
	i int
}

func (w *memoryCursor) at(i int) (key, value []byte) {
	if w.i = i; i < 0 || i >= len(w.entries) {
		return nil, nil
	}
	return w.entries[i].key, w.entries[i].value
}

func (w *memoryCursor) First() (key, value []byte) { return w.at(0) }

func (w *memoryCursor) Seek(from []byte) (key, value []byte) {
	i, _ := w.find(from)
	return w.at(i)
}

func (w *memoryCursor) Next() (key, value []byte) { return w.at(w.i + 1) }

func (w *memoryCursor) Prev() (key, value []byte) { return w.at(w.i - 1) }
