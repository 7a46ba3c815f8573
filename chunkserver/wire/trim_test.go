package wire

import (
	"errors"
	"reflect"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func TestTrimQuery(t *testing.T) {
	whole := TrimRange{Copyset: 3, Epoch: 1 << 41, Index: 1 << 20, Len: chunk.Size}
	want := TrimQuery{
		Token:  chunk.Token{Attachment: 5, Seq: 6},
		Ranges: []TrimRange{whole, {Copyset: 4, Epoch: 2, Index: 7, Off: 2 * chunk.BlockSize, Len: chunk.BlockSize}},
		View:   []byte("view"),
	}
	encoded := want.Append(nil)
	if got, err := ParseTrimQuery(encoded); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	for name, invalid := range map[string][]byte{
		"no header":         encoded[:trimQueryLen-1],
		"a truncated range": encoded[:trimQueryLen+2*trimRangeLen-1],
		"too many ranges":   (&TrimQuery{Ranges: slices.Repeat([]TrimRange{whole}, MaxTrimRanges+1)}).Append(nil),
		"beyond the chunk":  (&TrimQuery{Ranges: []TrimRange{{Off: chunk.BlockSize, Len: chunk.Size}}}).Append(nil),
	} {
		if _, err := ParseTrimQuery(invalid); !errors.Is(err, chunk.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
