package fsm

import (
	"iter"
	"slices"
)

// A record is a stored object, such as a volume or a snapshot. It has an immutable key in the bucket of its type.
type record interface {
	table() string // name of the bucket
	key() []byte
	entries() []indexEntry
}

const (
	bucketMeta  = "meta"
	bucketTerms = "terms" // see history.go
)

// A recordType is the bucket of a type of records.
type recordType struct {
	table string
	// decode returns the key and the index entries of a stored record.
	decode func(data []byte) (key []byte, entries []indexEntry)
}

func typeOf[R record]() recordType {
	var none R
	return recordType{none.table(), func(data []byte) ([]byte, []indexEntry) {
		r := parse[R](data)
		return r.key(), r.entries()
	}}
}

var recordTypes = []recordType{
	typeOf[Volume](), typeOf[Directory](), typeOf[Snapshot](), typeOf[Task](),
	typeOf[Attachment](), typeOf[Chunkserver](), typeOf[pool](), typeOf[copyset](), typeOf[Token](), typeOf[Reservation](), typeOf[Account](),
	typeOf[login](), typeOf[Event](), typeOf[BackupJob](), typeOf[BackupRun](), typeOf[Runner](),
	typeOf[JoinToken](), typeOf[Machine](), typeOf[NodeRecord](),
	typeOf[Deletion](), typeOf[positions](), typeOf[reissue](),
}

// bucketsOf returns the buckets of a file that has a format. Versions before format 12 take an unknown bucket for
// damage, so only the upgrade to that format creates the bucket of the receipts.
func bucketsOf(format uint64) []string {
	names := []string{bucketMeta, bucketTerms}
	for _, t := range recordTypes {
		names = append(names, t.table)
	}

	if format >= receiptFormat {
		names = append(names, bucketReceipts)
	}
	if format < derivedIndexFormat {
		return slices.Concat(names, storedIndexBuckets)
	}
	return names
}

func (s *State) bucket(name string) table {
	if s.trial != nil {
		return table{memory: s.trial.table(name)}
	}
	return table{bucket: s.transaction().bucket(name)}
}

// indexed returns the record to which an index entry refers. It panics if the record is missing.
func indexed[R record](s *State, key []byte) R {
	r, ok := load[R](s, key)
	if !ok {
		panic(damagef("an index entry refers to record %x in bucket %q, which does not exist", key, r.table()))
	}
	return r
}

// load returns the record under a key.
func load[R record](s *State, key []byte) (r R, ok bool) { return lookUp[R](s.bucket(r.table()), key) }

// lookUp decodes the value under a key.
func lookUp[T any](t table, key []byte) (value T, ok bool) {
	if t.memory != nil {
		if e := t.memory.get(key); e != nil {
			return decodeEntry[T](e), true
		}
	} else if data := t.Get(key); data != nil {
		return parse[T](data), true
	}
	return value, false
}

// recordsFrom iterates over the records of a type in the order of their keys, starting at a key.
func recordsFrom[R record](s *State, first []byte) iter.Seq[R] {
	return func(yield func(R) bool) {
		var r R
		t := s.bucket(r.table())
		if m := t.memory; m != nil {
			i, _ := m.find(first)
			for i < len(m.entries) && yield(decodeEntry[R](m.entries[i])) {
				i++
			}
			return
		}
		c := t.cursor()
		key, data := c.Seek(first)
		for key != nil && yield(parse[R](data)) {
			key, data = c.Next()
		}
	}
}

// all returns all records of a type, in the order of their keys.
func all[R record](s *State) []R {
	var records longList[R]
	for r := range recordsFrom[R](s, nil) {
		records.add(r)
	}
	return records.slice()
}

// put inserts or replaces a record and updates the indexes and totals.
func put[R record](s *State, r R) {
	var before []indexEntry
	t, key := s.bucket(r.table()), r.key()
	old, ok := lookUp[R](t, key)
	if ok {
		before = old.entries()
	}
	s.updateProvisioned(old, r)
	s.updateTotals(old, r)
	s.updatePlacementVersion(r)
	s.replaceEntries(before, r.entries())
	if t.memory != nil && isStorable(key) {
		if decoded := cacheable(r); decoded != nil {
			t.memory.put(key, forms{decoded: decoded, format: s.Format()})
			return
		}
	}
	must(t.Put(key, marshal(&r, s.Format())))
}

// remove deletes the record that has the key of r.
func remove[R record](s *State, r R) {
	old, ok := load[R](s, r.key())
	if !ok {
		return
	}
	s.replaceEntries(old.entries(), nil)
	s.updateProvisioned(old, nil)
	s.updateTotals(old, nil)
	s.updatePlacementVersion(r)
	must(s.bucket(r.table()).Delete(r.key()))
}

// counter names a sequence of IDs that are never reused.
type counter string

const (
	counterFile        counter = "files"
	counterTask        counter = "tasks"
	counterAttachment  counter = "attachments"
	counterChunkserver counter = "nodes"
	counterToken       counter = "tokens"
	counterDeletion    counter = "deletions"
	counterPlacement   counter = "placement" // see PlacementVersion
)

// last returns the last allocated ID, or 0 if there is none.
func (s *State) last(c counter) uint64 { return s.meta(string(c)) }

// next allocates an ID.
func (s *State) next(c counter) uint64 {
	n := s.last(c) + 1
	s.setMeta(string(c), n)
	return n
}
