package journal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/bitflip"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A replay continues past corruption whenever it can tell what was lost. It first looks for an intact
// record. If there is none, it salvages a corrupt one, unless that may be a torn write. Before the
// checkpoint, it can also skip records that it cannot read at all.

// Damage is the corruption that a replay has found in a record.
type Damage uint8

const (
	// Intact means that there is none.
	Intact Damage = iota
	// Corrected means that one flipped bit outside the data of a write was corrected.
	Corrected
	// CorruptData means that some blocks of a write do not match their checksums. The rest of the record is
	// intact.
	CorruptData
	// CorruptPayload means that only the header is intact. The payload is not decoded.
	CorruptPayload
	// Skipped marks a [KindMark] that stands for any number of unreadable records before the checkpoint.
	Skipped
)

func (d Damage) String() string {
	return [...]string{"intact", "a flipped bit was corrected", "its data is corrupt", "its payload is corrupt", "it is unreadable"}[d]
}

// sectorSize is the smallest unit in which a drive tears a write.
const sectorSize = 512

// mendHeader is like parseRecord, but corrects one flipped bit. It does not change b.
func mendHeader(b []byte, seed uint32) (r Record, sum uint32, ok bool) {
	if r, sum, ok = parseRecord(b, seed); ok || len(b) < recordHeader {
		return r, sum, ok
	}
	header := bytes.Clone(b[:recordHeader])
	fields, stored := header[:recordHeader-4], header[recordHeader-4:]
	if sum, ok = bitflip.Correct(fields, crc32.Update(seed, castagnoli, fields), binary.LittleEndian.Uint32(stored)); !ok {
		return Record{}, 0, false
	}
	binary.LittleEndian.PutUint32(stored, sum)
	r, sum, ok = parseRecord(header, seed)
	r.Damage = Corrected
	return r, sum, ok
}

// mendPayload sets r.Damage, and corrects one flipped bit outside the data of a write. It reports whether
// the payload may be that of a torn write.
func (r *Record) mendPayload(payload []byte) (mayBeTorn bool) {
	got := crc32.Checksum(payload, castagnoli)
	if got == r.payloadCRC {
		return false
	}
	bit, oneBit := bitflip.Locate(len(payload), got, r.payloadCRC)
	if r.hasIntactHead(payload) {
		r.Damage = CorruptData
		// A sector that was never written is zero, which can be one bit away from its intended content.
		return !oneBit || isZero(r.sectorOf(payload, bit))
	}
	if oneBit {
		bit.Flip(payload)
		if r.verifies(payload) {
			r.Damage = Corrected
			return false
		}
		bit.Flip(payload)
	}
	r.Damage = CorruptPayload
	return true
}

// hasIntactHead reports whether payload is a write in which all but the data is intact. The payload's
// checksum follows from the head, which includes the checksum of each block.
func (r *Record) hasIntactHead(payload []byte) bool {
	if r.Kind != KindEntry || r.flags&flagInSlots != 0 {
		return false
	}
	op, data, err := chunk.ParseWrite(payload)
	if err != nil || len(data) != int(op.Len) {
		return false
	}
	head := payload[:len(payload)-len(data)]
	return chunk.ChecksumBehind(crc32.Checksum(head, castagnoli), op.Sums) == r.payloadCRC
}

// verifies reports whether payload can be decoded, and whether its data matches its checksums.
func (r *Record) verifies(payload []byte) bool {
	decoded := *r
	decoded.flags &^= flagKept
	switch {
	case decoded.read(payload) != nil:
		return false
	case decoded.Op != nil && decoded.Slots == nil:
		return decoded.Op.Verify() == nil
	case decoded.Copied != nil && decoded.Placed == nil:
		return decoded.Copied.Verify() == nil
	}
	return true
}

// sectorOf returns the part of r's payload that shares a sector with a bit.
func (r *Record) sectorOf(payload []byte, bit bitflip.Bit) []byte {
	at := int(bit / 8)
	start := at - int((r.At.Off+recordHeader+int64(at))%sectorSize)
	return payload[max(0, start):min(len(payload), start+sectorSize)]
}

func isZero(b []byte) bool { return bytes.Equal(b, zeros[:len(b)]) }

// mendRecord is like readRecord for a record that may be corrupt. It needs only an intact header.
func mendRecord(segment *segment, content *window, off int64) (found, uint32, bool) {
	rec, sum, ok := mendHeader(content.read(off, recordHeader), segment.seed)
	if !ok || off+rec.size() > content.size {
		return found{}, 0, false
	}
	rec.At = Position{segment.number, off}
	payload := content.read(off+recordHeader, int64(rec.payloadLen))
	mayBeTorn := rec.mendPayload(payload)
	return found{rec, payload, mayBeTorn}, sum, true
}

// salvage is like [replay.at] for a corrupt record. It rejects one that may be a torn write.
func (r *replay) salvage(segment *segment, content *window, off int64) (_ found, sum uint32, ok bool, err error) {
	// A batch that continues the chain comes first: it was written after a replay had found this one torn.
	rec, sum, ok := mendRecord(segment, content, align(off, chunk.BlockSize))
	if !ok || r.any && rec.chain != r.chain {
		rec, sum, ok = mendRecord(segment, content, off)
		ok = ok && !r.ended && rec.chain == r.chain && rec.Batch == r.lastBatch
	}
	if ok && rec.mayBeTorn {
		ok, err = r.wasDurable(segment, content, &rec.Record)
	}
	return rec, sum, ok, err
}

// wasDurable reports whether a later batch follows rec, which comes after the last record that was read.
func (r *replay) wasDurable(segment *segment, content *window, rec *Record) (bool, error) {
	if content.beginsLater(align(rec.End().Off, chunk.BlockSize), segment.seed, rec.Batch) {
		return true, nil
	}
	if segment.number == r.numbers[len(r.numbers)-1] {
		return false, nil
	}
	next, _, err := r.journal.read(Position{segment.number + 1, segmentHeader})
	if errors.Is(err, chunk.ErrDamaged) {
		return false, nil
	}
	return err == nil && next.Batch > rec.Batch && next.chain != rec.chain, err
}

// skip returns the first record from off on that is in a later batch, and that the checkpoint covers.
func (r *replay) skip(segment *segment, content *window, off int64) (found, uint32, bool) {
	for off = align(off, chunk.BlockSize); off < content.size && (Position{segment.number, off}).Before(r.from); off += chunk.BlockSize {
		if rec, sum, ok := readRecord(segment, content, off); ok && (!r.any || rec.Batch > r.lastBatch) {
			return rec, sum, true
		}
	}
	return found{}, 0, false
}

// readAround reads from a segment, with zeros in place of bad sectors. It returns the offsets of those.
func readAround(file vfs.File, p []byte, off int64) (bad []int64, err error) {
	if file.ReadAt(p, off) == nil {
		return nil, nil
	}
	probe := func() error {
		file.Uncache(0, segmentHeader)
		return file.ReadAt(make([]byte, segmentHeader), 0)
	}
	for len(p) > 0 {
		block := p[:min(int64(len(p)), chunk.BlockSize-off%chunk.BlockSize)]
		err := blockspace.Diagnose(func() error { return file.ReadAt(block, off) }, probe)
		if errors.Is(err, blockspace.ErrBadSector) {
			clear(block)
			bad = append(bad, off)
		} else if err != nil {
			return nil, err
		}
		p, off = p[len(block):], off+int64(len(block))
	}
	return bad, nil
}
