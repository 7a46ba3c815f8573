package chunk

import (
	"hash/crc32"
	"math/rand/v2"
	"testing"
)

func TestChecksumBehind(t *testing.T) {
	t.Parallel()
	rng := rand.NewChaCha8([32]byte{1})
	for _, blocks := range []int{0, 1, 2, 64} {
		for _, before := range []int{0, 1, 64, 5000} {
			p := make([]byte, before+blocks*BlockSize)
			rng.Read(p)
			sums := Checksums(nil, p[before:])
			if got, want := ChecksumBehind(crc32.Checksum(p[:before], castagnoli), sums), crc32.Checksum(p, castagnoli); got != want {
				t.Errorf("%d blocks after %d bytes: %08x, want %08x", blocks, before, got, want)
			}
		}
	}
}
