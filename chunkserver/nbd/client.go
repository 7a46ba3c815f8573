package nbd

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/internal/hosts"
)

// Client opens exports on any NBD server that supports structured replies.
type Client struct {
	Address string      // HOST:PORT, or the path of a Unix socket
	TLS     *tls.Config // nil disables TLS

	// Dialer, if set, opens the connections. Address then only names the server in errors. A failure to dial
	// becomes ErrShutdown, unless the error has a method Permanent().
	// The server must accept pipelined options, as localsnap's do.
	Dialer interface {
		Dial(context.Context) (net.Conn, error)
	}

	// ConditionalReads makes Open negotiate the request behind [Remote.ReadIfChanged]. It is no error if the server
	// lacks that request.
	ConditionalReads bool
}

// permanent is an error of a Dialer that another attempt would get too.
type permanent interface {
	error
	Permanent()
}

const (
	connectTimeout = 5 * time.Second
	// openTimeout exceeds the time that a server takes to open or reject an export.
	openTimeout = 40 * time.Second
)

// Open connects to an export. The error wraps ErrUnknownExport if the export does not exist, and
// ErrShutdown if the server is currently unavailable.
func (c Client) Open(ctx context.Context, export string) (*Remote, error) {
	a, err := c.apply(ctx, export, optGo, c.extensions)
	if err != nil {
		return nil, err
	}
	return newRemote(a), nil
}

// Bare is a negotiated connection to pass to another NBD implementation, such as the kernel's.
// It uses simple replies.
type Bare struct {
	net.Conn
	Size  uint64 // of the export, in bytes
	Flags uint16 // the export's transmission flags
}

// Connect is like Open, but leaves the transmission phase to the caller.
func (c Client) Connect(ctx context.Context, export string) (Bare, error) {
	a, err := c.apply(ctx, export, optGo, nil)
	if err != nil {
		return Bare{}, err
	}
	return Bare{a.conn, a.size, a.flags}, nil
}

// Stat describes an export without opening it. Its errors are those of Open.
func (c Client) Stat(ctx context.Context, export string) (Info, error) {
	a, err := c.apply(ctx, export, optInfo, nil)
	if err != nil {
		return Info{}, err
	}
	a.conn.Close()
	return a.info(), nil
}

// apply connects, and ends the negotiation with last, which is GO or INFO. If prepare is set, it returns the options that come first.
func (c Client) apply(ctx context.Context, export string, last uint32, prepare func(*application) []proposal) (*application, error) {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	conn, err := c.connect(ctx)
	if _, refused := errors.AsType[permanent](err); refused {
		return nil, err
	}
	if err != nil {
		return nil, silence{err}
	}
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(longAgo) })
	a := &application{conn: conn, in: newReader(conn), export: export, last: last, pipelined: c.Dialer != nil}
	err = a.run(ctx, c.TLS, prepare)
	if !stop() { // the deadline has been or will be set, so the connection is unusable
		err = errors.Join(err, context.Cause(ctx))
	}
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("open %s at %s: %w", export, c.Address, err)
	}
	return a, nil
}

// application holds the client's side of the negotiation.
type application struct {
	conn   net.Conn
	in     *bufio.Reader // reads conn
	export string
	last   uint32 // see apply

	// pipelined sends all options in one round trip. The specification requires a client to await each reply, so only
	// the connections of a Dialer do that: they lead to localsnap's own servers, often over a long link.
	pipelined bool

	size        uint64
	flags       uint16
	allocation  *uint32 // ID of base:allocation; nil if the server lacks it
	conditional bool    // the server accepts conditional reads
}

// A proposal is an option that the client sends.
type proposal struct {
	option   uint32
	data     []byte
	take     func(kind uint32, data []byte) // if set, gets each reply that is no error
	optional bool                           // the negotiation continues if the server refuses it
}

// lost classifies the error of a broken connection. A rejected certificate is permanent, so it
// does not become ErrShutdown.
func lost(err error) error {
	var op *net.OpError
	if errors.As(err, &op) && op.Op == "remote error" {
		return fmt.Errorf("the server refuses the certificate: %w", err)
	}
	return silence{err}
}

// silence is an ErrShutdown inferred from a network error.
type silence struct{ why error }

func (s silence) Error() string { return "server unreachable: " + s.why.Error() }

func (s silence) Unwrap() []error { return []error{ErrShutdown, s.why} }

func (a *application) run(ctx context.Context, config *tls.Config, prepare func(*application) []proposal) error {
	hello := make([]byte, 18)
	if _, err := io.ReadFull(a.in, hello); err != nil {
		return lost(err)
	}
	if binary.BigEndian.Uint64(hello) != magicServer || binary.BigEndian.Uint64(hello[8:]) != magicOption {
		return errors.New("not an NBD server")
	}
	if _, err := a.conn.Write(binary.BigEndian.AppendUint32(nil, handshakeFixedNewstyle|handshakeNoZeroes)); err != nil {
		return lost(err)
	}
	if config != nil {
		if err := a.secure(ctx, config); err != nil {
			return err
		}
	}

	var proposals []proposal
	if prepare != nil {
		proposals = prepare(a)
	}
	data := binary.BigEndian.AppendUint16(appendString(nil, a.export), 0) // no information requests
	proposals = append(proposals, proposal{option: a.last, data: data, take: a.takeInfo})

	if a.pipelined {
		return a.propose(proposals...)
	}
	for _, p := range proposals {
		if err := a.propose(p); err != nil {
			return err
		}
	}
	return nil
}

func (a *application) takeInfo(kind uint32, data []byte) {
	if kind == repInfo && len(data) == 12 && binary.BigEndian.Uint16(data) == infoExport {
		a.size, a.flags = binary.BigEndian.Uint64(data[2:]), binary.BigEndian.Uint16(data[10:])
	}
}

// info describes the export when it is open.
func (a *application) info() Info {
	return Info{Size: int64(a.size), ReadOnly: a.flags&exportReadOnly != 0, Single: a.flags&exportCanMultiConn == 0}
}

// secure negotiates STARTTLS.
func (a *application) secure(ctx context.Context, config *tls.Config) error {
	if err := a.propose(proposal{option: optStartTLS}); err != nil {
		return err
	}
	if a.in.Buffered() > 0 {
		return errors.New("the server sent data before the TLS handshake")
	}
	conn := tls.Client(a.conn, config)
	err := conn.HandshakeContext(ctx)
	if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) {
		return lost(err)
	}
	if err != nil {
		return fmt.Errorf("TLS handshake: %w", err)
	}
	a.conn, a.in = conn, newReader(conn)
	return nil
}

// extensions returns the options for a Remote: structured replies, base:allocation and, on request, conditional reads.
func (c Client) extensions(a *application) []proposal {
	oneContext := binary.BigEndian.AppendUint32(appendString(nil, a.export), 1)
	proposals := []proposal{
		{option: optStructuredReply},
		{option: optSetMetaContext, data: appendString(oneContext, baseAllocation), take: a.takeContext},
	}
	if !c.ConditionalReads {
		return proposals
	}

	take := func(kind uint32, _ []byte) { a.conditional = kind == repAck }
	return append(proposals, proposal{option: optConditionalReads, take: take, optional: true})
}

func (a *application) takeContext(kind uint32, data []byte) {
	if kind == repMetaContext && len(data) > 4 && string(data[4:]) == baseAllocation {
		id := binary.BigEndian.Uint32(data)
		a.allocation = &id
	}
}

// propose sends options together, and reads their replies until one fails.
func (a *application) propose(proposals ...proposal) error {
	var message []byte
	for _, p := range proposals {
		message = binary.BigEndian.AppendUint64(message, magicOption)
		message = binary.BigEndian.AppendUint32(message, p.option)
		message = binary.BigEndian.AppendUint32(message, uint32(len(p.data)))
		message = append(message, p.data...)
	}
	if _, err := a.conn.Write(message); err != nil {
		return lost(err)
	}

	for _, p := range proposals {
		if err := a.readReplies(p); err != nil {
			return err
		}
	}
	return nil
}

// readReplies reads the replies to one option.
func (a *application) readReplies(p proposal) error {
	for {
		head := make([]byte, 20)
		if _, err := io.ReadFull(a.in, head); err != nil {
			return lost(err)
		}
		kind, length := binary.BigEndian.Uint32(head[12:]), binary.BigEndian.Uint32(head[16:])
		if magic := binary.BigEndian.Uint64(head); magic != magicReply || length > maxOption {
			return fmt.Errorf("invalid option reply: magic %#x, length %d", magic, length)
		}
		data := make([]byte, length)
		if _, err := io.ReadFull(a.in, data); err != nil {
			return lost(err)
		}
		switch refused := kind&repError != 0; {
		case refused && p.optional:
			return nil
		case refused:
			return refusal(kind, string(data))
		case p.take != nil:
			p.take(kind, data)
		}
		if kind == repAck {
			return nil
		}
	}
}

// refusal converts an error reply to an option into an error.
func refusal(kind uint32, text string) error {
	switch kind {
	case repErrUnknown:
		return withMessage(ErrUnknownExport, text)
	case repErrShutdown:
		return withMessage(ErrShutdown, text)
	case repErrTLSRequired:
		return withMessage(errors.New("the server requires TLS"), text)
	}
	return withMessage(errors.New("the server rejected the request"), text)
}

// withMessage appends the server's message to err, unless it is redundant.
func withMessage(err error, text string) error {
	text = strings.ToValidUTF8(text, "?")
	if text == "" || text == err.Error() {
		return err
	}
	return fmt.Errorf("%w: %s", err, strings.TrimPrefix(text, err.Error()+": "))
}

func newReader(conn net.Conn) *bufio.Reader { return bufio.NewReaderSize(conn, readAheadSize) }

func appendString(to []byte, s string) []byte {
	return append(binary.BigEndian.AppendUint32(to, uint32(len(s))), s...)
}

// connect opens the network connection.
func (c Client) connect(ctx context.Context) (net.Conn, error) {
	if c.Dialer != nil {
		return c.Dialer.Dial(ctx)
	}

	// Keepalive detects a server whose machine has died.
	alive := net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 5 * time.Second, Count: 3}
	dialer := &net.Dialer{Timeout: connectTimeout, KeepAliveConfig: alive}
	if strings.Contains(c.Address, "/") {
		return dialer.DialContext(ctx, "unix", c.Address)
	}
	return hosts.Dial(ctx, dialer, c.Address)
}
