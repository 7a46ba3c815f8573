// Package longjson encodes a reply with a long list in pieces.
//
// One buffer for the whole result would be copied whenever it grows. The Go runtime cannot interrupt a
// copy. At 100 MiB, it can stall a process on two cores for longer than Raft's election timeout.
package longjson

import (
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
)

// pieceLen is the length from which a piece gets no more bytes.
const pieceLen = 256 << 10

var options = jsonv2.JoinOptions(json.DefaultOptionsV1(), jsontext.EscapeForHTML(false))

// Encode returns the JSON of a reply, as encoding/json would, and a newline. It does not escape HTML. A short reply has one piece.
func Encode(reply any) ([][]byte, error) {
	var text pieces
	if err := jsonv2.MarshalWrite(&text, reply, options); err != nil {
		return nil, err
	}

	text.add([]byte("\n"))
	return text, nil
}

// pieces collects what the encoder flushes.
type pieces [][]byte

func (p *pieces) Write(data []byte) (int, error) {
	p.add(data)
	return len(data), nil
}

func (p *pieces) add(data []byte) {
	last := len(*p) - 1
	if last < 0 || len((*p)[last]) >= pieceLen {
		*p, last = append(*p, nil), last+1
	}
	(*p)[last] = append((*p)[last], data...)
}
