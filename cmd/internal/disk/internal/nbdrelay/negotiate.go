package nbdrelay

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
)

// These constants are from NBD's specification.
const (
	greeting    = "NBDMAGICIHAVEOPT\x00\x03" // with the flags FIXED_NEWSTYLE and NO_ZEROES
	clientFlags = "\x00\x00\x00\x03"

	magicOption = 0x49484156454f5054
	magicReply  = 0x0003e889045565a9

	optInfo            = 6
	optGo              = 7
	optStructuredReply = 8
	optListMetaContext = 9
	optSetMetaContext  = 10
	optExtendedHeaders = 11

	infoExport = 0

	repAck         = 1
	repInfo        = 3
	repError       = 1 << 31 // set in all errors
	repErrUnsup    = repError + 1
	repErrPolicy   = repError + 2
	repErrShutdown = repError + 7
)

// maxData limits the data of an option or a reply, in bytes.
const maxData = 64 << 10

// beginWithName lists the options whose data begins with an export name.
var beginWithName = []uint32{optInfo, optGo, optListMetaContext, optSetMetaContext}

var errProtocol = errors.New("invalid NBD message")

type option struct {
	kind uint32
	data []byte
}

// An export is what the client and the server have negotiated.
type export struct {
	opened     bool
	size       int64 // in bytes
	structured bool  // replies are structured
}

type optionHeader struct {
	Magic        uint64
	Kind, Length uint32
}

type replyHeader struct {
	Magic                uint64
	Option, Kind, Length uint32
}

// greetClient begins the negotiation, and returns the client's first option.
func greetClient(client io.ReadWriter) (option, error) {
	if _, err := io.WriteString(client, greeting); err != nil {
		return option{}, err
	}
	if _, err := readData(client, uint32(len(clientFlags))); err != nil {
		return option{}, err
	}
	return readOption(client)
}

func greetServer(server io.ReadWriter) error {
	got, err := readData(server, uint32(len(greeting)))
	if err != nil {
		return err
	}
	if string(got) != greeting {
		return errProtocol
	}

	_, err = io.WriteString(server, clientFlags)
	return err
}

// negotiate passes on the client's options, beginning with next, until the server has opened an export. It withholds
// the last acknowledgment, so the client cannot send a request yet.
func negotiate(client, server io.ReadWriter, next option, number uint64) (e export, err error) {
	if err := greetServer(server); err != nil {
		return e, err
	}

	for {
		if err := e.ask(client, server, next, number); err != nil || e.opened {
			return e, err
		}
		if next, err = readOption(client); err != nil {
			return e, err
		}
	}
}

// ask passes on one option and its replies. It refuses extended headers and all later options, such as localsnap's
// conditional reads, because a session cannot parse the messages that they enable.
func (e *export) ask(client, server io.ReadWriter, o option, number uint64) error {
	if o.kind >= optExtendedHeaders {
		return writeReply(client, o.kind, repErrUnsup, nil)
	}

	if err := passOption(server, o, number); err != nil {
		return err
	}
	return e.passReplies(client, server)
}

func passOption(server io.Writer, o option, number uint64) (err error) {
	if slices.Contains(beginWithName, o.kind) {
		if o.data, err = extendName(o.data, fmt.Sprint("//connection=", number)); err != nil {
			return err
		}
	}
	return writeMessage(server, optionHeader{magicOption, o.kind, uint32(len(o.data))}, o.data)
}

// extendName appends suffix to the export name with which data begins.
func extendName(data []byte, suffix string) ([]byte, error) {
	const lengthSize = 4
	if len(data) < lengthSize {
		return nil, errProtocol
	}
	length, rest := binary.BigEndian.Uint32(data), data[lengthSize:]
	if length > uint32(len(rest)) {
		return nil, errProtocol
	}

	newLength := binary.BigEndian.AppendUint32(nil, length+uint32(len(suffix)))
	return slices.Concat(newLength, rest[:length], []byte(suffix), rest[length:]), nil
}

// passReplies passes on the replies to one option, except for an acknowledgment that opens the export.
func (e *export) passReplies(client io.Writer, server io.Reader) error {
	for {
		var header replyHeader
		if err := binary.Read(server, binary.BigEndian, &header); err != nil {
			return err
		}
		data, err := readData(server, header.Length)
		if err != nil {
			return err
		}

		e.record(header, data)
		if e.opened {
			return nil
		}

		last := header.Kind == repAck || header.Kind&repError != 0
		if err := writeMessage(client, header, data); err != nil || last {
			return err
		}
	}
}

// record takes from a reply what the session must know.
func (e *export) record(header replyHeader, data []byte) {
	const exportInfoSize = 12 // its type, the size and the flags
	isExportInfo := header.Kind == repInfo && len(data) == exportInfoSize && binary.BigEndian.Uint16(data) == infoExport

	switch {
	case header.Option == optStructuredReply && header.Kind == repAck:
		e.structured = true
	case header.Option == optGo && isExportInfo:
		e.size = int64(binary.BigEndian.Uint64(data[2:]))
	case header.Option == optGo && header.Kind == repAck:
		e.opened = true
	}
}

// refuse tells the client why the relay cannot pass on an option.
func refuse(client io.Writer, o option, why error) {
	kind := uint32(repErrShutdown)
	if isPermanent(why) {
		kind = repErrPolicy
	}
	_ = writeReply(client, o.kind, kind, []byte(why.Error())) // the client may have left
}

func readOption(client io.Reader) (option, error) {
	var header optionHeader
	if err := binary.Read(client, binary.BigEndian, &header); err != nil {
		return option{}, err
	}
	if header.Magic != magicOption {
		return option{}, errProtocol
	}

	data, err := readData(client, header.Length)
	return option{header.Kind, data}, err
}

func readData(from io.Reader, length uint32) ([]byte, error) {
	if length > maxData {
		return nil, errProtocol
	}
	data := make([]byte, length)
	_, err := io.ReadFull(from, data)
	return data, err
}

func writeReply(client io.Writer, option, kind uint32, data []byte) error {
	return writeMessage(client, replyHeader{magicReply, option, kind, uint32(len(data))}, data)
}

func writeMessage[Header optionHeader | replyHeader](to io.Writer, header Header, data []byte) error {
	message, err := binary.Append(nil, binary.BigEndian, header)
	if err == nil {
		_, err = to.Write(append(message, data...))
	}
	return err
}
