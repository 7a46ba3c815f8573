package tunnel

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"net"
)

// A checked stream is a series of records. Their boundaries are independent of the WebSocket's messages, which a load
// balancer may split or join. All numbers are big-endian, and both checksums are CRC32C.
//
//	0          8        12                 16                20
//	| position | length | payload checksum | header checksum | payload ...
//
// The position is the number of payload bytes that precede the record in its direction. The header checksum covers
// the first 16 bytes, so that the reader never waits for a payload whose length is corrupt.
const (
	// checkedProtocol is the WebSocket subprotocol that selects the checked stream.
	checkedProtocol = "localsnap.crc32c.v1"

	headerSize = 20
	// maxPayload is the size of the largest payload, in bytes.
	maxPayload = 256 << 10
)

// errCorrupt means that the bytes of a checked stream have changed between its ends.
var errCorrupt = errors.New("the stream was corrupted in transit")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// A header describes the payload of one record.
type header struct {
	position uint64
	length   uint32
	checksum uint32
}

func (h header) encode(to []byte) {
	binary.BigEndian.PutUint64(to, h.position)
	binary.BigEndian.PutUint32(to[8:], h.length)
	binary.BigEndian.PutUint32(to[12:], h.checksum)
	binary.BigEndian.PutUint32(to[16:], crc32.Checksum(to[:16], castagnoli))
}

// decodeHeader decodes the header of the record that must begin at position.
func decodeHeader(from []byte, position uint64) (header, error) {
	h := header{
		position: binary.BigEndian.Uint64(from),
		length:   binary.BigEndian.Uint32(from[8:]),
		checksum: binary.BigEndian.Uint32(from[12:]),
	}

	switch {
	case binary.BigEndian.Uint32(from[16:]) != crc32.Checksum(from[:16], castagnoli):
		return h, corruptAt(position, "has a wrong header checksum")
	case h.position != position:
		return h, corruptAt(position, fmt.Sprint("belongs at byte ", h.position))
	case h.length > maxPayload:
		return h, corruptAt(position, "is too long")
	}
	return h, nil
}

func (h header) verify(payload []byte) error {
	if crc32.Checksum(payload, castagnoli) != h.checksum {
		return corruptAt(h.position, "has a wrong checksum")
	}
	return nil
}

func corruptAt(position uint64, fault string) error {
	return fmt.Errorf("%w: the record at byte %d %s", errCorrupt, position, fault)
}

// encodeRecords returns the records that carry all, which it does not copy, and the position after them. If all has
// no bytes, the result is one empty record.
func encodeRecords(all net.Buffers, position uint64) (records net.Buffers, end uint64) {
	h, encoded := header{position: position}, make([]byte, headerSize)
	records = append(make(net.Buffers, 0, len(all)+1), encoded)

	for _, p := range all {
		for len(p) > 0 {
			if h.length == maxPayload {
				h.encode(encoded)
				h, encoded = header{position: h.position + maxPayload}, make([]byte, headerSize)
				records = append(records, encoded)
			}

			part := p[:min(len(p), maxPayload-int(h.length))]
			p = p[len(part):]
			records = append(records, part)
			h.length += uint32(len(part))
			h.checksum = crc32.Update(h.checksum, castagnoli, part)
		}
	}

	h.encode(encoded)
	return records, h.position + uint64(h.length)
}
