package volume

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A client that does not know that its volume is encrypted, such as a guest's installer, would overwrite the LUKS
// header and store plain text. So the gateway refuses three changes that LUKS itself never makes:
//
//   - One that removes the magic at the start of the header.
//   - One that removes the magic of LUKS2's second header. A partitioner keeps the first bytes of a disk as boot code,
//     but its GPT covers both headers.
//   - One that adds the signature of an MBR or of a GPT's header. Those lie between the two magics, and a partitioner
//     may write each in a request of its own.
//
// A volume without the first magic stays writable.

// ErrRemovesHeader means that a change was refused, and had no effect.
var ErrRemovesHeader = errors.New("the volume is encrypted, and the change would remove its LUKS header")

const (
	secondMagic = "SKUL\xba\xbe"
	// The second header follows the first, whose size is a power of two between these numbers of bytes.
	minHeaderSize, maxHeaderSize = 16 << 10, 4 << 20
)

// A tableSignature is a text by which a partition table is recognized, with its offset in the first two blocks.
type tableSignature struct {
	text string
	at   uint64
}

// A GPT's header is in the second sector, and a sector has 512 or 4,096 bytes.
var tableSignatures = []tableSignature{{"\x55\xaa", 510}, {"EFI PART", 512}, {"EFI PART", 4096}}

// isIn reports whether a block that begins the volume has the signature.
func (s tableSignature) isIn(first []byte) bool {
	return s.at < uint64(len(first)) && bytes.HasPrefix(first[s.at:], []byte(s.text))
}

// headerGuard is the state of that protection for one attachment.
type headerGuard struct {
	on     bool      // see wire.Opened.KeepsHeader
	logged sync.Once // the first refusal
}

// An overwrite replaces the bytes from off to end with src, or with zeros if that is nil.
type overwrite struct {
	off, end uint64
	src      []byte
}

// alters reports whether w would change a text that is stored at an offset.
func (w overwrite) alters(text string, at uint64) bool {
	from, to := max(w.off, at), min(w.end, at+uint64(len(text)))
	if from >= to {
		return false
	}
	return w.src == nil || string(w.src[from-w.off:to-w.off]) != text[from-at:to-at]
}

// writes reports whether w stores all of a signature.
func (w overwrite) writes(s tableSignature) bool {
	covers := w.off <= s.at && s.at+uint64(len(s.text)) <= w.end
	return covers && !w.alters(s.text, s.at)
}

// isAtRisk reports whether writing src, or zeros if that is nil, from off to end could damage a protected header.
// It reads nothing, so it does not know where the second header is.
func (g *headerGuard) isAtRisk(off, end uint64, src []byte) bool {
	if !g.on || off >= maxHeaderSize+uint64(len(secondMagic)) {
		return false
	}

	w := overwrite{off, end, src}
	for at := uint64(minHeaderSize); at <= maxHeaderSize; at *= 2 {
		if w.alters(secondMagic, at) {
			return true
		}
	}
	return w.alters(chunk.LUKSMagic, 0) || slices.ContainsFunc(tableSignatures, w.writes)
}

// checkHeader returns ErrRemovesHeader if c must be refused. The caller has locked the blocks of c.
func (c *change) checkHeader(ctx context.Context) error {
	v := c.volume
	if !v.header.isAtRisk(c.off, c.end, c.src) {
		return nil
	}

	damages, err := v.damagesHeader(ctx, overwrite{c.off, c.end, c.src})
	if err != nil || !damages {
		return err
	}

	v.header.logged.Do(func() {
		v.session.log.Warn("refusing to overwrite the LUKS header of an encrypted volume; its client must open it with LUKS", "volume", v.volume.ID)
	})
	return ErrRemovesHeader
}

// damagesHeader compares w with the header that the volume has now.
func (v *Volume) damagesHeader(ctx context.Context, w overwrite) (bool, error) {
	first, err := v.fetchBlock(ctx, 0)
	if err != nil {
		return false, err
	}
	defer buffer.Give(first)
	if !bytes.HasPrefix(first, []byte(chunk.LUKSMagic)) {
		return false, nil
	}

	// A key's salt in LUKS1 can look like an MBR's signature, and LUKS writes it again with each update.
	addsSignature := slices.ContainsFunc(tableSignatures, func(s tableSignature) bool { return w.writes(s) && !s.isIn(first) })
	if addsSignature || w.alters(chunk.LUKSMagic, 0) {
		return true, nil
	}

	at, hasSecond := secondHeaderOf(first)
	if !hasSecond || !w.alters(secondMagic, at) {
		return false, nil
	}
	second, err := v.fetchBlock(ctx, at)
	if err != nil {
		return false, err
	}
	defer buffer.Give(second)
	return bytes.HasPrefix(second, []byte(secondMagic)), nil
}

// secondHeaderOf returns the offset of the second header, if first is the first block of a LUKS2 volume.
func secondHeaderOf(first []byte) (at uint64, found bool) {
	const versionAt, sizeAt = 6, 8
	version, size := binary.BigEndian.Uint16(first[versionAt:]), binary.BigEndian.Uint64(first[sizeAt:])

	isPowerOfTwo := size&(size-1) == 0
	inRange := minHeaderSize <= size && size <= maxHeaderSize
	return size, version == 2 && isPowerOfTwo && inRange
}

// fetchBlock reads the block at an offset of the volume. The caller gives the result back to package buffer.
func (v *Volume) fetchBlock(ctx context.Context, off uint64) ([]byte, error) {
	index, in, _ := v.volume.Layout.Locate(off)
	return v.fetch(ctx, index, in, chunk.BlockSize)
}
