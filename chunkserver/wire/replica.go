package wire

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
)

// Encoding of a replica.Message, little-endian:
//
//	0 u8  kind, then 3 zero bytes
//	4 u32 copyset
//	8 u64 epoch
//
// followed, at offset 16, by the fields of its kind:
//
//	Probe   u64 round | u64 last LSN | u64 last epoch | the configuration, as for Appoint
//	Status  u64 round | u64 LSN | u64 last LSN | u64 last epoch | u64 commit point
//	Append  u64 entry's epoch | u64 LSN | u64 commit point | the operation, as in chunk.ParseOp
//	Ack     u64 LSN
//	Commit  u64 LSN
//	Reset   u64 round | u64 LSN | u64 epoch of the entry there
//	Copies  u64 round | u64 LSN | the copies, as in chunk.AppendCopies
//	Tokens  u64 round | (u64 volume, u64 attachment, u64 sequence number) of each, ascending
//	Appoint u32 primary | (u32 chunkserver, u32 state, u64 incarnation) of each member | extension
//
// The extension of a configuration is omitted if it is all zeros:
//
//	u32 replicas | u64 attachment of the loss | u64 volume of the loss
const (
	messageLen = 16
	probeLen   = 24
	primaryLen = 4
	memberLen  = 16
	extendLen  = 20
	statusLen  = 40
	entryLen   = 24
	lsnLen     = 8
	roundLen   = 8
	copyLen    = 16
	resetLen   = 24
	tokenLen   = 24
)

// appendMessage appends the encoding of m without its messageData, which
// follows it.
func appendMessage(b []byte, m *replica.Message) []byte {
	b = append(b, byte(m.Kind), 0, 0, 0)
	b = binary.LittleEndian.AppendUint32(b, uint32(m.Copyset))
	b = binary.LittleEndian.AppendUint64(b, uint64(m.Epoch))
	switch m.Kind {
	case replica.Probe:
		b = binary.LittleEndian.AppendUint64(b, m.Round)
		b = binary.LittleEndian.AppendUint64(b, uint64(m.Last))
		b = binary.LittleEndian.AppendUint64(b, uint64(m.LastEpoch))
		b = appendConfig(b, m.Config)
	case replica.Appoint:
		b = appendConfig(b, m.Config)
	case replica.Status:
		b = binary.LittleEndian.AppendUint64(b, m.Round)
		b = binary.LittleEndian.AppendUint64(b, uint64(m.LSN))
		b = binary.LittleEndian.AppendUint64(b, uint64(m.Last))
		b = binary.LittleEndian.AppendUint64(b, uint64(m.LastEpoch))
		b = binary.LittleEndian.AppendUint64(b, uint64(m.Committed))
	case replica.Append:
		b = binary.LittleEndian.AppendUint64(b, uint64(m.Entry.Epoch))
		b = binary.LittleEndian.AppendUint64(b, uint64(m.Entry.LSN))
		b = binary.LittleEndian.AppendUint64(b, uint64(m.Entry.Commit))
		b = m.Entry.Op.AppendHeader(b)
	case replica.Ack, replica.Commit:
		b = binary.LittleEndian.AppendUint64(b, uint64(m.LSN))
	case replica.Reset:
		b = binary.LittleEndian.AppendUint64(b, m.Round)
		b = binary.LittleEndian.AppendUint64(b, uint64(m.LSN))
		b = binary.LittleEndian.AppendUint64(b, uint64(m.LastEpoch))
	case replica.Copies:
		b = binary.LittleEndian.AppendUint64(b, m.Round)
		b = binary.LittleEndian.AppendUint64(b, uint64(m.LSN))
	case replica.Tokens:
		b = binary.LittleEndian.AppendUint64(b, m.Round)
		for _, volume := range slices.Sorted(maps.Keys(m.Tokens)) {
			token := m.Tokens[volume]
			b = binary.LittleEndian.AppendUint64(b, uint64(volume))
			b = binary.LittleEndian.AppendUint64(b, token.Attachment)
			b = binary.LittleEndian.AppendUint64(b, uint64(token.Seq))
		}
	}
	return b
}

// currentFlag is set in the encoded state of a current member.
const currentFlag = 1 << 8

// appendConfig appends a configuration without its ID, epoch and fences.
func appendConfig(b []byte, config *chunk.Copyset) []byte {
	b = binary.LittleEndian.AppendUint32(b, uint32(config.Primary))
	for _, m := range config.Members {
		b = binary.LittleEndian.AppendUint32(b, uint32(m.Chunkserver))
		state := uint32(m.State)
		if m.Current {
			state |= currentFlag
		}
		b = binary.LittleEndian.AppendUint32(b, state)
		b = binary.LittleEndian.AppendUint64(b, uint64(m.Incarnation))
	}
	if extended(config) {
		b = binary.LittleEndian.AppendUint32(b, uint32(config.Replicas))
		b = binary.LittleEndian.AppendUint64(b, config.Loss.Attachment)
		b = binary.LittleEndian.AppendUint64(b, uint64(config.Loss.Volume))
	}
	return b
}

// extended reports whether the encoding of a configuration has an extension.
func extended(config *chunk.Copyset) bool { return config.Replicas != 0 || config.Loss != chunk.Loss{} }

// messageData returns the tail of m's encoding: its entry's data or its copies.
// Only the last are copied.
func messageData(m *replica.Message) part {
	if m.Kind == replica.Copies {
		size := 0
		for i := range m.Copies {
			size += len(m.Copies[i].Content)
		}
		// The headers are small, except with many shares. Then the buffer is outgrown and not reused.
		pooled := buffer.Take(size + len(m.Copies)*1024)
		data := chunk.AppendCopies(pooled[:0], m.Copies)
		return part{data: data, recycle: cap(data) == cap(pooled)}
	}
	return part{data: m.Entry.Op.Data, memory: m.Entry.Op.Memory}
}

// Message decodes a KindReplica or KindRelay request and verifies the data's checksums.
func (r *Request) Message() (replica.Message, error) {
	_, b := r.PayloadID()
	m, err := parseMessage(b)
	for i := range m.Copies {
		m.Copies[i].Memory = r.shared
	}
	r.lend(&m.Entry.Op)
	return m, err
}

// parseMessageHeader decodes the fields that all messages have, and returns the bytes after them.
func parseMessageHeader(b []byte) (m replica.Message, body []byte, err error) {
	if len(b) < messageLen || b[1]|b[2]|b[3] != 0 {
		return m, nil, fmt.Errorf("%w: replica message of %d bytes", chunk.ErrInvalid, len(b))
	}
	m.Kind = replica.MessageKind(b[0])
	m.Copyset = chunk.CopysetID(binary.LittleEndian.Uint32(b[4:]))
	m.Epoch = chunk.Epoch(binary.LittleEndian.Uint64(b[8:]))
	return m, b[messageLen:], nil
}

// parseMessage decodes a message and verifies its checksums. The data of its entry or copy aliases
// b.
func parseMessage(b []byte) (replica.Message, error) {
	m, body, err := parseMessageHeader(b)
	if err != nil {
		return m, err
	}
	ok := true
	switch m.Kind {
	case replica.Probe:
		ok = len(body) >= probeLen
		if ok {
			m.Round = binary.LittleEndian.Uint64(body)
			m.Last = parseLSN(body[8:])
			m.LastEpoch = chunk.Epoch(binary.LittleEndian.Uint64(body[16:]))
			ok = parseConfig(&m, body[probeLen:])
		}
	case replica.Appoint:
		ok = parseConfig(&m, body)
	case replica.Status:
		ok = len(body) == statusLen
		if ok {
			m.Round = binary.LittleEndian.Uint64(body)
			m.LSN = parseLSN(body[8:])
			m.Last = parseLSN(body[16:])
			m.LastEpoch = chunk.Epoch(binary.LittleEndian.Uint64(body[24:]))
			m.Committed = parseLSN(body[32:])
		}
	case replica.Append:
		ok = len(body) >= entryLen
		if ok {
			err = parseEntry(&m, body)
		}
	case replica.Ack, replica.Commit:
		ok = len(body) == lsnLen
		if ok {
			m.LSN = parseLSN(body)
		}
	case replica.Reset:
		ok = len(body) == resetLen
		if ok {
			m.Round = binary.LittleEndian.Uint64(body)
			m.LSN = parseLSN(body[8:])
			m.LastEpoch = chunk.Epoch(binary.LittleEndian.Uint64(body[16:]))
		}
	case replica.Copies:
		ok = len(body) > copyLen
		if ok {
			err = parseCopies(&m, body)
		}
	case replica.Tokens:
		ok = parseTokens(&m, body)
	default:
		ok = false
	}
	if !ok {
		err = fmt.Errorf("%w: malformed", chunk.ErrInvalid)
	}
	if err != nil {
		return replica.Message{}, fmt.Errorf("replica message, %v of %d bytes: %w", m.Kind, len(b), err)
	}
	return m, nil
}

func parseLSN(b []byte) chunk.LSN { return chunk.LSN(binary.LittleEndian.Uint64(b)) }

func parseConfig(m *replica.Message, b []byte) bool {
	if len(b) < primaryLen {
		return false
	}
	config := &chunk.Copyset{ID: m.Copyset, Epoch: m.Epoch, Primary: chunk.ChunkserverID(binary.LittleEndian.Uint32(b))}
	b = b[primaryLen:]
	if len(b)%memberLen != 0 {
		members := len(b) - extendLen
		if members < 0 || members%memberLen != 0 || !parseExtension(config, b[members:]) {
			return false
		}
		b = b[:members]
	}
	for ; len(b) > 0; b = b[memberLen:] {
		flagged := binary.LittleEndian.Uint32(b[4:])
		state := flagged &^ currentFlag
		if state < uint32(chunk.InSync) || state > uint32(chunk.Out) {
			return false
		}
		config.Members = append(config.Members, chunk.Member{
			Chunkserver: chunk.ChunkserverID(binary.LittleEndian.Uint32(b)),
			State:       chunk.MemberState(state),
			Current:     flagged&currentFlag != 0,
			Incarnation: chunk.Incarnation(binary.LittleEndian.Uint64(b[8:])),
		})
	}
	m.Config = config
	return true
}

func parseExtension(config *chunk.Copyset, b []byte) bool {
	replicas := binary.LittleEndian.Uint32(b)
	config.Replicas = uint8(replicas)
	config.Loss = chunk.Loss{Attachment: binary.LittleEndian.Uint64(b[4:]), Volume: chunk.VolumeID(binary.LittleEndian.Uint64(b[12:]))}
	return replicas <= 2 && extended(config)
}

func parseCopies(m *replica.Message, b []byte) (err error) {
	m.Round, m.LSN = binary.LittleEndian.Uint64(b), parseLSN(b[8:])
	m.Copies, err = chunk.ParseCopies(b[copyLen:])
	for i := 0; err == nil && i < len(m.Copies); i++ {
		err = m.Copies[i].Verify()
	}
	return err
}

func parseTokens(m *replica.Message, b []byte) bool {
	if len(b) < roundLen || (len(b)-roundLen)%tokenLen != 0 {
		return false
	}
	m.Round = binary.LittleEndian.Uint64(b)
	m.Tokens = make(map[chunk.VolumeID]chunk.Token)
	last := chunk.VolumeID(0)
	for b = b[roundLen:]; len(b) > 0; b = b[tokenLen:] {
		volume := chunk.VolumeID(binary.LittleEndian.Uint64(b))
		if volume <= last {
			return false
		}
		m.Tokens[volume] = chunk.Token{
			Attachment: binary.LittleEndian.Uint64(b[8:]),
			Seq:        chunk.Seq(binary.LittleEndian.Uint64(b[16:])),
		}
		last = volume
	}
	return true
}

func parseEntry(m *replica.Message, b []byte) error {
	op, err := chunk.ParseOp(b[entryLen:])
	if err != nil {
		return err
	}
	m.Entry = entryOf(m.Copyset, b, op)
	return op.Verify()
}

// entryOf returns the entry of op whose other fields begin b.
func entryOf(copyset chunk.CopysetID, b []byte, op chunk.Op) chunk.Entry {
	return chunk.Entry{
		Copyset: copyset,
		Epoch:   chunk.Epoch(binary.LittleEndian.Uint64(b)),
		LSN:     parseLSN(b[8:]),
		Commit:  parseLSN(b[16:]),
		Op:      op,
	}
}
