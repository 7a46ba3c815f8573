package unitcache

import (
	"bytes"
	"encoding/binary"
	"maps"
	"slices"
)

// The file of a list has this format, with little-endian numbers. It needs no checksum, because a wrong entry only
// costs a fetch.
//
//	header:     | listMagic (8) | used (4) | replayed (4) |
//	each entry: | index (4) | hash (32) |
const (
	listMagic  = "lsunits1"
	headerSize = 16
	entrySize  = 36
)

// A list is the record that the jobs on a volume leave for the next one.
//
// Invariant: used <= replayed <= len(entries) <= maxUnits.
type list struct {
	entries  []entry // those of recent jobs first
	used     int     // the last job has read entries[:used], in that order
	replayed int     // the next job prefetches entries[:replayed]
}

type entry struct {
	index int64
	hash  hash
}

func (l list) hashes() map[int64]hash {
	hashes := make(map[int64]hash, len(l.entries))
	for _, e := range l.entries {
		hashes[e.index] = e.hash
	}
	return hashes
}

// replay returns the units to prefetch, in order.
func (l list) replay() []int64 { return indexesOf(l.entries[:l.replayed]) }

func indexesOf(entries []entry) []int64 {
	indexes := make([]int64, len(entries))
	for i, e := range entries {
		indexes[i] = e.index
	}
	return indexes
}

// updated returns the list after a job that has read the units in order, and has found the given hashes.
// The hashes of all other units stay, as far as they fit.
func (l list) updated(order []int64, found map[int64]hash) list {
	pending := l.hashes()
	maps.Copy(pending, found)

	var next list
	add := func(indexes []int64) {
		for _, index := range indexes {
			if h, ok := pending[index]; ok && len(next.entries) < maxUnits {
				next.entries = append(next.entries, entry{index, h})
				delete(pending, index)
			}
		}
	}

	add(order)
	next.used = len(next.entries)

	// A much shorter job has probably failed early. The order of its predecessor then stays for one more job.
	if next.used < l.used/4 {
		add(indexesOf(l.entries[:l.used]))
	}
	next.replayed = len(next.entries)

	maps.DeleteFunc(pending, func(_ int64, h hash) bool { return h == hash{} })
	add(slices.Sorted(maps.Keys(found)))
	add(indexesOf(l.entries))
	return next
}

func (l list) encode() []byte {
	data := make([]byte, 0, headerSize+len(l.entries)*entrySize)
	data = append(data, listMagic...)
	data = binary.LittleEndian.AppendUint32(data, uint32(l.used))
	data = binary.LittleEndian.AppendUint32(data, uint32(l.replayed))

	for _, e := range l.entries {
		data = binary.LittleEndian.AppendUint32(data, uint32(e.index))
		data = append(data, e.hash[:]...)
	}
	return data
}

// decodeList returns a valid list for any data.
func decodeList(data []byte) (l list) {
	if len(data) < headerSize || !bytes.HasPrefix(data, []byte(listMagic)) {
		return l
	}

	l.entries = make([]entry, (len(data)-headerSize)/entrySize)
	for i := range l.entries {
		encoded := data[headerSize+i*entrySize:]
		l.entries[i] = entry{int64(binary.LittleEndian.Uint32(encoded)), hash(encoded[4:])}
	}
	l.replayed = int(min(binary.LittleEndian.Uint32(data[12:]), uint32(len(l.entries))))
	l.used = int(min(binary.LittleEndian.Uint32(data[8:]), uint32(l.replayed)))
	return l
}

// readList returns the volume's list, which is empty if the file is missing or unusable.
func (f *files) readList() list {
	// The first attempt can fail because another job replaces the file with a shorter one.
	for range 2 {
		data := make([]byte, min(f.dir.Touch(f.listName), headerSize+maxUnits*entrySize))
		if f.dir.ReadAt(f.listName, data, 0) == nil {
			return decodeList(data)
		}
	}
	return list{}
}

// writeList replaces the volume's list. After a failure, the next job uses the previous list.
func (f *files) writeList(l list) {
	if len(l.entries) > 0 {
		_ = f.dir.Put(f.listName, l.encode())
	}
}
