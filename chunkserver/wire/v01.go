package wire

import (
	"github.com/localsnap/localsnap/chunkserver/replica"
)

// Context is the name that version 0.1.0 used.
//
// Deprecated: Use [Stamp].
type Context = Stamp

// AppendMessage is the name that version 0.1.0 used.
//
// Deprecated: Use [Conn.TellLater].
func AppendMessage(b []byte, m *replica.Message) []byte { return appendMessage(b, m) }

// ParseMessage is the name that version 0.1.0 used.
//
// Deprecated: Use [Request.Message].
func ParseMessage(b []byte) (replica.Message, error) { return parseMessage(b) }

// ParseSubmit is the name that version 0.1.0 used.
//
// Deprecated: Use [Request.Submit].
func ParseSubmit(b []byte) (Submit, error) { return parseSubmit(b) }
