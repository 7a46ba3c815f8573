package bitflip

import (
	"bytes"
	"hash/crc32"
	"testing"
)

func checksum(b []byte) uint32 { return crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)) }

func TestOneBitIsCorrectedAndTwoAreNot(t *testing.T) {
	intact := []byte("sixteen bytes...")
	want := checksum(intact)
	for first := range Bit(8 * len(intact)) {
		b := bytes.Clone(intact)
		first.Flip(b)
		if sum, ok := Correct(b, checksum(b), want); !ok || sum != want || !bytes.Equal(b, intact) {
			t.Fatalf("bit %d: got %q, %t", first, b, ok)
		}
		first.Flip(b)
		for second := range first {
			second.Flip(b)
			if at, found := Locate(len(b), checksum(b), want); found {
				t.Fatalf("bits %d and %d pass for bit %d", first, second, at)
			}
			second.Flip(b)
		}
	}
	for bit := range 32 {
		if sum, ok := Correct(intact, want, want^1<<bit); !ok || sum != want {
			t.Errorf("bit %d of the checksum: got %x, %t", bit, sum, ok)
		}
	}
}
