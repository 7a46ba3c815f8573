package store

import (
	"bytes"
	"encoding/binary"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// stampFactor spreads stamps over 64 bits; times stampInverse it is 1.
const (
	stampFactor  = 0x9e3779b97f4a7c15
	stampInverse = 0xf1de83e19937733d
)

// stamped returns n blocks in which every sector identifies the stamp.
func stamped(stamp uint64, n int) []byte {
	p := bytes.Repeat(unstamped, n)
	setStamp(p, stamp)
	return p
}

// unstamped is a block in which all words differ.
var unstamped = func() (p []byte) {
	for i := range uint64(chunk.BlockSize / 8) {
		p = binary.LittleEndian.AppendUint64(p, i*stampInverse)
	}
	return p
}()

// setStamp changes the stamp of blocks that stamped has made.
func setStamp(p []byte, stamp uint64) {
	for i := 0; i < len(p); i += 512 {
		binary.LittleEndian.PutUint64(p[i:], stamp*stampFactor+uint64(i%chunk.BlockSize))
	}
}

// stampOf returns the stamp of a block that stamped has made.
func stampOf(p []byte) uint64 {
	return binary.LittleEndian.Uint64(p) * stampInverse
}

// distinct returns n blocks with the stamps from first on.
func distinct(first uint64, n int) (p []byte) {
	for i := range uint64(n) {
		p = append(p, stamped(first+i, 1)...)
	}
	return p
}
