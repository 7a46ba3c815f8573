package longjson

import (
	"bytes"
	"encoding/json"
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
	for name, test := range map[string]struct {
		reply  reply
		pieces int // at least
	}{
		"no list":        {reply{}, 1},
		"a short list":   {reply{List: elements(1000), Message: "<\xff\u2028>"}, 1},
		"a long list":    {reply{List: elements(100_000), Renamed: elements(2)}, 4},
		"a renamed list": {reply{Renamed: elements(100_000)}, 4},
		"many bytes":     {reply{Data: make([]byte, 2*pieceLen)}, 1},
	} {
		var want bytes.Buffer
		encoder := json.NewEncoder(&want)
		encoder.SetEscapeHTML(false)
		if err := encoder.Encode(&test.reply); err != nil {
			t.Fatal(err)
		}

		pieces, err := Encode(&test.reply)
		if got := bytes.Join(pieces, nil); err != nil || !bytes.Equal(got, want.Bytes()) {
			t.Errorf("%s: the pieces have %d bytes, %v; want the %d bytes of encoding/json", name, len(got), err, want.Len())
		}
		splitsShort := want.Len() < pieceLen && len(pieces) > 1
		if len(pieces) < test.pieces || splitsShort {
			t.Errorf("%s: %d bytes are in %d pieces", name, want.Len(), len(pieces))
		}
	}
}
