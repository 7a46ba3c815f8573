package layout

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/bitflip"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A sealed file ends with the little-endian CRC32C of all its other bytes.
const sealLen = 4

func seal(b []byte) []byte { return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli)) }

// readSealed returns the content of a sealed file of up to limit bytes, without the checksum. It corrects one
// flipped bit, and returns [chunk.ErrDamaged] for any other corruption.
func readSealed(dir vfs.FS, name string, limit int64) (content []byte, corrected bool, err error) {
	file, err := dir.Open(name)
	if err != nil {
		return nil, false, err
	}
	defer file.Close()
	size, err := file.Size()
	if err != nil {
		return nil, false, err
	}
	if size < sealLen || size > limit {
		return nil, false, fmt.Errorf("%w: file %q is %d bytes long", chunk.ErrDamaged, name, size)
	}
	b := make([]byte, size)
	if err := file.ReadAt(b, 0); err != nil {
		return nil, false, err
	}
	content = b[:size-sealLen]
	got, stored := crc32.Checksum(content, castagnoli), binary.LittleEndian.Uint32(b[len(content):])
	if _, ok := bitflip.Correct(content, got, stored); !ok {
		return nil, false, fmt.Errorf("%w: file %q", chunk.ErrDamaged, name)
	}
	return content, got != stored, nil
}
