package chunk

import "hash/crc32"

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Checksum returns the CRC32C of a block's content.
func Checksum(block []byte) uint32 { return crc32.Checksum(block, castagnoli) }

// Checksums appends the checksum of each block of p to sums and returns the result. The length of p
// must be a multiple of BlockSize.
func Checksums(sums []uint32, p []byte) []uint32 {
	for ; len(p) > 0; p = p[BlockSize:] {
		sums = append(sums, Checksum(p[:BlockSize]))
	}
	return sums
}

// ChecksumBehind returns the CRC32C of a prefix followed by whole blocks, without reading either.
// before is the CRC32C of the prefix, and sums holds the checksums of the blocks.
func ChecksumBehind(before uint32, sums []uint32) uint32 {
	for _, sum := range sums {
		before = shiftByBlock[0][byte(before)] ^ shiftByBlock[1][byte(before>>8)] ^
			shiftByBlock[2][byte(before>>16)] ^ shiftByBlock[3][byte(before>>24)] ^ sum
	}
	return before
}

// shiftByBlock holds lookup tables, one per byte of a CRC, that advance the CRC over one block. A
// CRC is linear, so the result is the XOR of the four table entries and the block's own checksum.
var shiftByBlock = func() (tables [4][256]uint32) {
	zeros := make([]byte, BlockSize)
	for bit := range 32 {
		moved := ^crc32.Update(^(uint32(1) << bit), castagnoli, zeros) // Update inverts its input and its result
		table := &tables[bit/8]
		for value := range table {
			if value>>(bit%8)&1 != 0 {
				table[value] ^= moved
			}
		}
	}
	return tables
}()
