package raftlog

import (
	"encoding/binary"
	"errors"
	"io"
	"os"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/bolt"
)

// Scan reads a log that Open refuses, and changes nothing. It returns the entries of each leaf page, in their order.
//
// It does not follow the tree, so it also finds free pages. Those can hold entries that a later leader has
// overwritten. Any entry can be corrupt, so the caller must verify it.
func Scan(path string) (leaves [][]raft.Log, err error) {
	disk, err := lock(path, os.O_RDONLY)
	if err != nil {
		return nil, err
	}
	defer disk.Close()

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
		badSector := errors.Is(err, unix.EIO) || errors.Is(err, unix.ENODATA)
		if err != nil && !badSector {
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
