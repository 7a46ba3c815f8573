package raftlog

import (
	"encoding/binary"
	"errors"
	"io"
	"io/fs"
	"os"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/chunkserver/bolt"
)

// Scan reads a log that Open refuses, and changes nothing. It returns the entries of each leaf page of raft.db, and
// of each frame of the journal, in their order. A missing file has none.
//
// It does not follow the tree, so it also finds free pages. Those, and old frames, can hold entries that a later
// leader has overwritten. Any entry can be corrupt, so the caller must verify it.
func Scan(path string) (runs [][]raft.Log, err error) {
	disk, err := lock(path, os.O_RDONLY)
	if err == nil {
		defer disk.Close() // the lock also protects the journal
		runs, err = scanLeaves(path, disk)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	frames, err := scanFrames(JournalPath(path))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return append(runs, frames...), nil
}

// scanFrames omits all but the newest generation. A truncation has ended each older one, whose frames would
// only put the entries that have replaced theirs in doubt.
func scanFrames(path string) (runs [][]raft.Log, err error) {
	image, err := readJournal(path)
	if err != nil {
		return nil, err
	}

	var newest uint64
	for f := range image.frames() {
		newest = max(newest, f.generation)
	}
	for f := range image.frames() {
		if f.generation != newest {
			continue
		}
		var run []raft.Log
		for _, e := range f.entries {
			run = append(run, *e)
		}
		runs = append(runs, run)
	}
	return runs, nil
}

func scanLeaves(path string, disk Device) (leaves [][]raft.Log, err error) {
	pageSize := os.Getpagesize()
	if tree, err := bolt.ReadTree(path, disk); err == nil {
		pageSize = tree.PageSize
	}
	size, err := disk.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, err
	}

	content := make([]byte, size)
	for at := 0; at < len(content); at += pageSize {
		_, err := disk.ReadAt(content[at:min(at+pageSize, len(content))], int64(at))
		if err != nil && !isBadSector(err) {
			return nil, err
		}
	}

	for at := 0; at < len(content); at += pageSize {
		if entries := leafEntries(content[at:], uint64(at/pageSize)); len(entries) > 0 {
			leaves = append(leaves, entries)
		}
	}
	return leaves, nil
}

// A leaf page of bbolt has a header and an array of elements, in little-endian order:
//
//	header:  u64 page number | u16 flags | u16 count | u32 further pages
//	element: u32 flags | u32 offset of the key from the element | u32 key length | u32 value length
//
// A small bucket has no page. Its value is a header of the same length, followed by a leaf with the number 0.
const (
	headerLen  = 16
	elementLen = 16
	leafFlag   = 2
	logsBucket = "logs" // raft-boltdb's name
)

// leafEntries returns the entries of the leaf at the start of data. It returns none unless that has the given number.
func leafEntries(data []byte, number uint64) (entries []raft.Log) {
	le := binary.LittleEndian
	if len(data) < headerLen || le.Uint64(data) != number || le.Uint16(data[8:]) != leafFlag {
		return nil
	}

	count := min(int(le.Uint16(data[10:])), (len(data)-headerLen)/elementLen)
	for i := range count {
		element := data[headerLen+i*elementLen:]
		keyAt := int(le.Uint32(element[4:]))
		valueAt := keyAt + int(le.Uint32(element[8:]))
		end := valueAt + int(le.Uint32(element[12:]))
		if end > len(element) {
			continue
		}

		key, value := element[keyAt:valueAt], element[valueAt:end]
		if string(key) == logsBucket && len(value) > headerLen {
			return leafEntries(value[headerLen:], 0)
		}
		var entry raft.Log
		if len(key) == 8 && codec.NewDecoderBytes(value, new(codec.MsgpackHandle)).Decode(&entry) == nil {
			entries = append(entries, entry)
		}
	}
	return entries
}
