package wire

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// PayloadID names the data of a write that reaches a secondary apart from its entry. It is never
// reused. Its encoding begins each message of KindDeposited, KindRelay, KindDetached and KindPayload:
//
//	0  u32 recipient
//	4  u64 issuer
//	12 u64 serial number
type PayloadID struct {
	Recipient chunk.ChunkserverID
	Issuer    chunk.Incarnation
	Serial    uint64
}

const payloadIDLen = 20

// Append appends the encoding of id.
func (id PayloadID) Append(b []byte) []byte {
	b = binary.LittleEndian.AppendUint32(b, uint32(id.Recipient))
	b = binary.LittleEndian.AppendUint64(b, uint64(id.Issuer))
	return binary.LittleEndian.AppendUint64(b, id.Serial)
}

// PayloadID splits the request into its ID and the rest. The ID is zero if the request has none.
func (r *Request) PayloadID() (id PayloadID, rest []byte) {
	b := r.Payload
	named := r.Kind == KindDeposited || r.Kind == KindRelay || r.Kind == KindDetached || r.Kind == KindPayload
	if !named || len(b) < payloadIDLen {
		return id, b
	}
	id.Recipient = chunk.ChunkserverID(binary.LittleEndian.Uint32(b))
	id.Issuer = chunk.Incarnation(binary.LittleEndian.Uint64(b[4:]))
	id.Serial = binary.LittleEndian.Uint64(b[12:])
	return id, b[payloadIDLen:]
}

// Memory returns the buffer that backs the request's payload, or nil if that is empty.
func (r *Request) Memory() chunk.Memory {
	if r.shared == nil {
		return nil
	}
	return r.shared
}

// Detaches reports whether it is worthwhile to send data apart from its entry on c, which Dial has
// opened: the peer is not reached through a Unix socket.
func (c *Conn) Detaches() bool { return c.detaches }

// RelayLater is TellLater for an entry whose data the receiver passes on to id.Recipient.
func (c *Conn) RelayLater(id PayloadID, m *replica.Message) {
	c.tellNamed(KindRelay, id, m, messageData(m))
}

// DetachLater is TellLater for an entry whose data the receiver gets in another way.
func (c *Conn) DetachLater(id PayloadID, m *replica.Message) {
	c.tellNamed(KindDetached, id, m, part{})
}

func (c *Conn) tellNamed(kind Kind, id PayloadID, m *replica.Message, data part) {
	head := func(b []byte) []byte { return appendMessage(id.Append(b), m) }
	c.out.enqueueWith(header{kind: kind, flags: flagOneWay}, head, data)
	turn.Later(&c.out.later)
}

// TellPayload sends the data of a write. It is lost if the connection fails.
func (c *Conn) TellPayload(id PayloadID, op *chunk.Op) {
	c.out.enqueueWith(header{kind: KindPayload, flags: flagOneWay}, id.Append, part{data: op.Data, memory: op.Memory})
	c.out.send()
}

// Detached decodes a KindDetached message. The result does not refer to the request. The caller must
// add the operation's data, and verify it.
func (r *Request) Detached() (replica.Message, error) {
	_, b := r.PayloadID()
	m, body, err := parseMessageHeader(b)
	if err != nil {
		return m, err
	}
	if m.Kind != replica.Append || len(body) < entryLen {
		return m, fmt.Errorf("%w: detached %v of %d bytes", chunk.ErrInvalid, m.Kind, len(b))
	}
	op, rest, err := chunk.ParseWrite(body[entryLen:])
	if err != nil {
		return m, err
	}
	if len(rest) > 0 {
		return m, fmt.Errorf("%w: %d bytes after a detached entry", chunk.ErrInvalid, len(rest))
	}
	op.Sums = slices.Clone(op.Sums)
	m.Entry = entryOf(m.Copyset, body, op)
	return m, nil
}
