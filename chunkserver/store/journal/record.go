package journal

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// A Record holds an entry or a change to a copyset's state. Its encoding is little-endian:
//
//	 0 u32 magic "LSR1"
//	 4 u8  kind
//	 5 u8  flags
//	 6 u16 0
//	 8 u32 length of the payload
//	12 u32 CRC32C of the payload
//	16 u64 batch
//	24 u32 copyset; 0 for KindMark
//	28 u32 chain: the previous record's header checksum; 0 in the first record
//	32 u64 epoch, for KindEntry, KindPromise, KindReset and KindTrust, else 0
//	40 u64 LSN, for KindEntry and KindReset, else 0
//	48 u64 commit, for KindEntry, else 0
//	56 u32 0
//	60 u32 header checksum: CRC32C of store UUID, segment number and bytes 0 to 59
//	64     payload, then zeros up to a multiple of 8; empty unless its Kind defines one
//
// A record has its segment's format version. The checksum covers the store and the segment number,
// so stale records in a reused file are never valid. The chain likewise invalidates the remains of
// an earlier torn write.
//
// A batch is a group of records that are written and synced together. Batches are numbered from 1,
// start on a block boundary and are zero-padded to the next, so writing one never touches a block
// that holds a durable batch.
type Record struct {
	Kind    Kind
	flags   flags
	Batch   uint64
	Copyset chunk.CopysetID
	chain   uint32
	Epoch   chunk.Epoch
	LSN     chunk.LSN
	Commit  chunk.LSN

	payloadLen uint32
	payloadCRC uint32

	// The decoded payload.
	Op     *chunk.Op                      // for KindEntry, unless Kept
	Slots  []slots.ID                     // the slot of each part, if the data is in slots
	Tokens map[chunk.VolumeID]chunk.Token // for KindReset
	Copied *chunk.Copy                    // for KindCopy and KindPackedCopy
	Placed []uint64                       // the address of each sent block of Copied, if its content is in slots

	At     Position
	Damage Damage
}

// Kept reports whether r is a copy of an earlier entry, which was applied at its original position.
func (r *Record) Kept() bool { return r.flags&flagKept != 0 }

// End returns the position after r.
func (r *Record) End() Position { return Position{r.At.Segment, r.At.Off + r.size()} }

// Kind is the type of a record.
type Kind uint8

const (
	// KindEntry holds an operation as [chunk.ParseOp] decodes it, or a write whose data is in
	// slots.
	KindEntry Kind = 1
	// KindPromise records that the copyset rejects epochs below the record's.
	KindPromise Kind = 2
	// KindReset records that the copyset's history continues after the record's LSN. The payload
	// lists the tokens in order of volume, each as u64 volume, u64 attachment and u64 sequence
	// number.
	KindReset Kind = 3
	// KindMark is written whenever a store is opened. It terminates a batch that the previous run
	// left incomplete.
	KindMark Kind = 4
	// KindTrust records that the replica's data matches its history, because the member is in sync
	// in the record's epoch. Older versions write epoch 0 and ignore the field.
	KindTrust Kind = 5
	// KindCopy holds the new state of a part, as [chunk.ParseCopy] decodes it.
	KindCopy Kind = 6
	// KindDrop records that the store no longer holds the copyset.
	KindDrop Kind = 7
	// KindPackedCopy holds a copy that has shares, or whose content is durable in slots, in
	// directory format 7. The payload is the u64 bitmap of the blocks in slots, the u32 checksum and
	// u64 address of each, and the rest of the copy as [chunk.ParseCopies] decodes it.
	KindPackedCopy Kind = 8
)

type flags uint8

const (
	// flagLast marks the last record of a batch.
	flagLast flags = 1 << 0
	// flagKept marks a copy of an entry that was already applied. The copy keeps the entry
	// available for resending after the original's segment is freed.
	flagKept flags = 1 << 1
	// flagInSlots marks a write whose data is durable in slots. After the operation's header, the
	// payload has a u32 slot number for each part.
	flagInSlots flags = 1 << 2

	knownFlags = flagLast | flagKept | flagInSlots
)

const (
	recordMagic  = "LSR1"
	recordHeader = 64
	recordAlign  = 8
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// size returns the encoded length of r, including padding.
func (r *Record) size() int64 { return align(recordHeader+int64(r.payloadLen), recordAlign) }

// put encodes the header of r into b and returns its checksum.
func (r *Record) put(b []byte, seed uint32) uint32 {
	le := binary.LittleEndian
	copy(b, recordMagic)
	b[4], b[5] = byte(r.Kind), byte(r.flags)
	le.PutUint16(b[6:], 0)
	le.PutUint32(b[8:], r.payloadLen)
	le.PutUint32(b[12:], r.payloadCRC)
	le.PutUint64(b[16:], r.Batch)
	le.PutUint32(b[24:], uint32(r.Copyset))
	le.PutUint32(b[28:], r.chain)
	le.PutUint64(b[32:], uint64(r.Epoch))
	le.PutUint64(b[40:], uint64(r.LSN))
	le.PutUint64(b[48:], uint64(r.Commit))
	le.PutUint32(b[56:], 0)
	sum := crc32.Update(seed, castagnoli, b[:60])
	le.PutUint32(b[60:], sum)
	return sum
}

// parseRecord decodes the header at the start of b and returns its checksum. It reports false
// unless the header is valid for the segment with that seed.
func parseRecord(b []byte, seed uint32) (r Record, sum uint32, ok bool) {
	if len(b) < recordHeader || string(b[:4]) != recordMagic {
		return Record{}, 0, false
	}
	le := binary.LittleEndian
	sum = le.Uint32(b[60:])
	if crc32.Update(seed, castagnoli, b[:60]) != sum {
		return Record{}, 0, false
	}
	return Record{
		Kind:       Kind(b[4]),
		flags:      flags(b[5]),
		payloadLen: le.Uint32(b[8:]),
		payloadCRC: le.Uint32(b[12:]),
		Batch:      le.Uint64(b[16:]),
		Copyset:    chunk.CopysetID(le.Uint32(b[24:])),
		chain:      le.Uint32(b[28:]),
		Epoch:      chunk.Epoch(le.Uint64(b[32:])),
		LSN:        chunk.LSN(le.Uint64(b[40:])),
		Commit:     chunk.LSN(le.Uint64(b[48:])),
	}, sum, true
}

// entry decodes the entry in r's payload. If the data is in slots, it returns their numbers instead
// of the data.
func (r *Record) entry(payload []byte) (e chunk.Entry, inSlots []slots.ID, err error) {
	var op chunk.Op
	if r.flags&flagInSlots != 0 {
		op, inSlots, err = parseSlotWrite(payload)
	} else {
		op, err = chunk.ParseOp(payload)
	}
	if err != nil {
		// The checksums match, so this is not corruption. A newer version or a bug wrote the
		// record.
		return e, nil, fmt.Errorf("entry %d of copyset %d cannot be decoded by this version: %v", r.LSN, r.Copyset, err)
	}
	return chunk.Entry{Copyset: r.Copyset, Epoch: r.Epoch, LSN: r.LSN, Commit: r.Commit, Op: op}, inSlots, nil
}

func parseSlotWrite(b []byte) (op chunk.Op, inSlots []slots.ID, err error) {
	op, rest, err := chunk.ParseWrite(b)
	if err == nil && (op.Off%chunk.PartSize != 0 || len(rest)*chunk.PartSize != int(op.Len)*4) {
		err = fmt.Errorf("%w: write of %d bytes at %d with %d bytes of slots", chunk.ErrInvalid, op.Len, op.Off, len(rest))
	}
	for ; err == nil && len(rest) > 0; rest = rest[4:] {
		inSlots = append(inSlots, slots.ID(binary.LittleEndian.Uint32(rest)))
	}
	return op, inSlots, err
}

// read decodes the payload into r.
func (r *Record) read(payload []byte) (err error) {
	switch {
	case r.Kind == KindEntry && !r.Kept():
		e, inSlots, err := r.entry(payload)
		r.Op, r.Slots = &e.Op, inSlots
		return err
	case r.Kind == KindReset:
		tokens, ok := parseTokens(payload)
		if !ok {
			return fmt.Errorf("tokens of copyset %d cannot be decoded by this version", r.Copyset)
		}
		r.Tokens = tokens
	case r.Kind == KindCopy:
		r.Copied = new(chunk.Copy)
		*r.Copied, err = chunk.ParseCopy(payload)
	case r.Kind == KindPackedCopy:
		r.Copied, r.Placed, err = parsePackedCopy(payload)
	}
	if err != nil {
		return fmt.Errorf("copy for copyset %d cannot be decoded by this version: %v", r.Copyset, err)
	}
	return nil
}

const tokenLen = 24

func appendTokens(b []byte, tokens map[chunk.VolumeID]chunk.Token) []byte {
	le := binary.LittleEndian
	for _, volume := range slices.Sorted(maps.Keys(tokens)) {
		b = le.AppendUint64(b, uint64(volume))
		b = le.AppendUint64(b, tokens[volume].Attachment)
		b = le.AppendUint64(b, uint64(tokens[volume].Seq))
	}
	return b
}

func parseTokens(b []byte) (map[chunk.VolumeID]chunk.Token, bool) {
	le := binary.LittleEndian
	tokens := make(map[chunk.VolumeID]chunk.Token, len(b)/tokenLen)
	for ; len(b) >= tokenLen; b = b[tokenLen:] {
		tokens[chunk.VolumeID(le.Uint64(b))] = chunk.Token{Attachment: le.Uint64(b[8:]), Seq: chunk.Seq(le.Uint64(b[16:]))}
	}
	return tokens, len(b) == 0
}

// align rounds n up to a multiple of to.
func align(n, to int64) int64 { return (n + to - 1) / to * to }

// holds reports whether payload matches r's checksum.
func (r *Record) holds(payload []byte) bool {
	return crc32.Checksum(payload, castagnoli) == r.payloadCRC
}
