package longjson

import (
	"bytes"
	"fmt"
	"testing"
)

type element struct{ Name string }

type reply struct {
	Message string
	List    []element `json:",omitempty"`
	Renamed []element `json:"other"`
	Data    []byte
}

func elements(n int) (list []element) {
	for i := range n {
		list = append(list, element{fmt.Sprint("<", i, "]")})
	}
	return list
}

func TestPiecesEqualTheWholeEncoding(t *testing.T) {
	t.Parallel()
	const decoy = `"List":[{"Name":"<0]"}`
	for name, test := range map[string]struct {
		reply  reply
		pieces int
	}{
		"no list":        {reply{}, 1},
		"a short list":   {reply{List: elements(elementsPerPiece)}, 1},
		"a long list":    {reply{List: elements(elementsPerPiece + 1), Message: decoy}, 3},
		"a longer list":  {reply{List: elements(2*elementsPerPiece + 2), Renamed: elements(2)}, 5},
		"a renamed list": {reply{Renamed: elements(2 * elementsPerPiece)}, 1},
		"many bytes":     {reply{Data: make([]byte, 2*elementsPerPiece)}, 1},
	} {
		want, _ := encode(&test.reply)
		pieces, err := Encode(&test.reply)
		if got := bytes.Join(pieces, nil); err != nil || !bytes.Equal(got, want) || len(pieces) != test.pieces {
			t.Errorf("%s: %d pieces have %d bytes, %v; want %d pieces with the %d bytes of encoding/json", name, len(pieces), len(got), err, test.pieces, len(want))
		}
	}
}
