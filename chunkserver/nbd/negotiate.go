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
	"slices"
)

// session is what a client has negotiated.
type session struct {
	conn    net.Conn
	in      *bufio.Reader // reads conn
	backlog *backlog      // below in, and below TLS

	export      string
	device      Device  // nil until opened
	budget      *budget // nil until opened
	info        Info
	structured  bool      // replies to requests are structured
	conditional bool      // the client may send conditional reads
	contexts    []Context // reported by BLOCK_STATUS
}

// negotiation is a connection's first phase, which builds the session.
type negotiation struct {
	session
	exports Exports
	join    func() (*budget, error) // reserves memory for the connection
	out     *bufio.Writer           // Flush returns its first error

	tls       *tls.Config // nil if TLS is disabled
	exportsOf func(net.Conn) Exports
	secured   bool

	noZeroes bool // the client wants no padding after EXPORT_NAME
	selected selection
}

// errAborted means that the client sent ABORT.
var errAborted = errors.New("client aborted the negotiation")

// run answers options until a device is open.
func (n *negotiation) run(ctx context.Context) error {
	if err := n.greet(); err != nil {
		return err
	}
	for n.device == nil {
		option, data, err := n.next()
		if err != nil {
			return err
		}
		err = n.answer(ctx, option, data)
		if err := errors.Join(err, n.out.Flush()); err != nil {
			return fmt.Errorf("option %d: %w", option, err)
		}
	}
	return nil
}

// greet exchanges the handshake flags.
func (n *negotiation) greet() error {
	const offered = handshakeFixedNewstyle | handshakeNoZeroes
	n.number64(magicServer)
	n.number64(magicOption)
	n.number16(offered)
	if err := n.out.Flush(); err != nil {
		return err
	}
	var raw [4]byte
	if _, err := io.ReadFull(n.in, raw[:]); err != nil {
		return err
	}
	flags := binary.BigEndian.Uint32(raw[:])
	if flags&^offered != 0 {
		return fmt.Errorf("client has unknown flags %#x", flags)
	}
	n.noZeroes = flags&handshakeNoZeroes != 0
	return nil
}

// next reads an option and its data. It rejects options longer than maxOption itself.
func (n *negotiation) next() (option uint32, data []byte, err error) {
	for {
		var header [16]byte
		if _, err := io.ReadFull(n.in, header[:]); err != nil {
			return 0, nil, err
		}
		if magic := binary.BigEndian.Uint64(header[:]); magic != magicOption {
			return 0, nil, fmt.Errorf("option begins with %#x", magic)
		}
		option = binary.BigEndian.Uint32(header[8:])
		length := binary.BigEndian.Uint32(header[12:])
		switch {
		case length <= maxOption:
			data = make([]byte, length)
			_, err := io.ReadFull(n.in, data)
			return option, data, midMessage(err)
		case length > maxDiscard, option == optExportName: // which has no error reply
			return 0, nil, fmt.Errorf("option %d has %d bytes of data", option, length)
		}
		if _, err := n.in.Discard(int(length)); err != nil {
			return 0, nil, midMessage(err)
		}
		n.reply(option, repErrTooBig, nil)
		if err := n.out.Flush(); err != nil {
			return 0, nil, err
		}
	}
}

// answer queues the replies to an option. An error ends the connection.
func (n *negotiation) answer(ctx context.Context, option uint32, data []byte) error {
	if barred, err := n.barred(option); barred {
		return err
	}
	d := decoder{rest: data}
	var err error
	switch option {
	case optStartTLS:
		return n.startTLS(ctx, &d)
	case optExportName:
		return n.exportName(ctx, string(data))
	case optAbort:
		n.reply(option, repAck, nil)
		return errAborted
	case optList:
		err = n.list(ctx, &d)
	case optInfo, optGo:
		err = n.describe(ctx, option, &d)
	case optStructuredReply:
		if err = d.end(); err == nil {
			n.structured = true
		}
	case optConditionalReads:
		err = n.allowConditionalReads(&d)
	case optListMetaContext, optSetMetaContext:
		err = n.metaContexts(ctx, option, &d)
	default:
		n.reply(option, repErrUnsup, nil)
		return nil
	}
	if err != nil {
		n.reply(option, classify(err).option, []byte(message(err)))
	} else {
		n.reply(option, repAck, nil)
	}
	return nil
}

// exportName handles the legacy EXPORT_NAME option, which has no error reply.
func (n *negotiation) exportName(ctx context.Context, name string) error {
	if len(name) > maxName {
		return fmt.Errorf("export name of %d bytes", len(name))
	}
	if err := n.open(ctx, name); err != nil {
		return fmt.Errorf("open %q: %w", name, err)
	}
	n.number64(uint64(n.info.Size))
	n.number16(n.transmissionFlags(n.info))
	if !n.noZeroes {
		n.out.Write(make([]byte, 124))
	}
	return nil
}

func (n *negotiation) list(ctx context.Context, d *decoder) error {
	if err := d.end(); err != nil {
		return err
	}
	names, err := n.exports.List(ctx)
	if err != nil {
		return err
	}
	for _, name := range names {
		if len(name) > maxString { // other clients would reject the entire list
			continue
		}
		length := binary.BigEndian.AppendUint32(nil, uint32(len(name)))
		n.reply(optList, repServer, append(length, name...))
	}
	return nil
}

// describe handles INFO and GO; GO also opens the export. It always sends the block sizes, and
// the name only on request.
func (n *negotiation) describe(ctx context.Context, option uint32, d *decoder) error {
	name := d.string()
	var wanted []uint16
	for range d.uint16() {
		wanted = append(wanted, d.uint16())
	}
	if err := d.end(); err != nil {
		return err
	}

	var info Info
	var err error
	if option == optGo {
		err = n.open(ctx, name)
		info = n.info
	} else {
		info, err = n.exports.Stat(ctx, name)
	}
	if err != nil {
		return err
	}

	export := binary.BigEndian.AppendUint64(nil, uint64(info.Size))
	n.info16(option, infoExport, binary.BigEndian.AppendUint16(export, n.transmissionFlags(info)))
	var sizes []byte
	for _, size := range []uint32{minBlock, preferredBlock, maxPayload} {
		sizes = binary.BigEndian.AppendUint32(sizes, size)
	}
	n.info16(option, infoBlockSize, sizes)
	if slices.Contains(wanted, infoName) {
		n.info16(option, infoName, []byte(name))
	}
	return nil
}

// open opens an export for the session.
func (n *negotiation) open(ctx context.Context, name string) error {
	budget, err := n.join()
	if err != nil {
		return err
	}
	device, err := n.exports.Open(ctx, name)
	if err != nil {
		budget.leave()
		return err
	}
	n.export, n.device, n.info, n.budget = name, device, device.Info(), budget
	if err := n.session.describe(ctx, n.exports, n.selected); err != nil {
		err = errors.Join(err, n.session.close(false))
		budget.leave()
		n.device, n.budget, n.contexts = nil, nil, nil
		return err
	}
	return nil
}

// transmissionFlags returns the flags that advertise an export's supported requests.
func (n *negotiation) transmissionFlags(info Info) uint16 {
	flags := exportHasFlags | exportSendFlush
	if !info.Single {
		flags |= exportCanMultiConn
	}
	if info.ReadOnly {
		flags |= exportReadOnly
	} else {
		flags |= exportSendFUA | exportSendTrim | exportSendWriteZeroes | exportSendFastZero
	}
	if n.structured {
		flags |= exportSendDF
	}
	return uint16(flags)
}

func (n *negotiation) info16(option uint32, kind uint16, data []byte) {
	n.reply(option, repInfo, append(binary.BigEndian.AppendUint16(nil, kind), data...))
}

func (n *negotiation) reply(option, kind uint32, data []byte) {
	n.number64(magicReply)
	n.number32(option)
	n.number32(kind)
	n.number32(uint32(len(data)))
	n.out.Write(data)
}

func (n *negotiation) number16(v uint16) {
	n.out.Write(binary.BigEndian.AppendUint16(n.out.AvailableBuffer(), v))
}

func (n *negotiation) number32(v uint32) {
	n.out.Write(binary.BigEndian.AppendUint32(n.out.AvailableBuffer(), v))
}

func (n *negotiation) number64(v uint64) {
	n.out.Write(binary.BigEndian.AppendUint64(n.out.AvailableBuffer(), v))
}

// decoder parses an option's data. After the first error it returns only zero values.
type decoder struct {
	rest []byte
	err  error
}

func (d *decoder) take(n int) []byte {
	if d.err == nil && n > len(d.rest) {
		d.err = fmt.Errorf("%w: option data ends early", ErrInvalid)
	}
	if d.err != nil {
		return make([]byte, n) // at most maxName
	}
	taken := d.rest[:n]
	d.rest = d.rest[n:]
	return taken
}

func (d *decoder) uint16() uint16 { return binary.BigEndian.Uint16(d.take(2)) }
func (d *decoder) uint32() uint32 { return binary.BigEndian.Uint32(d.take(4)) }

func (d *decoder) string() string {
	length := d.uint32()
	if d.err == nil && length > maxName {
		d.err = fmt.Errorf("%w: string of %d bytes", ErrInvalid, length)
	}
	if d.err != nil {
		return ""
	}
	return string(d.take(int(length)))
}

// end returns the first error, or an error if data is left over.
func (d *decoder) end() error {
	if d.err == nil && len(d.rest) > 0 {
		d.err = fmt.Errorf("%w: %d surplus bytes of option data", ErrInvalid, len(d.rest))
	}
	return d.err
}

// midMessage marks the end of the stream as unexpected.
func midMessage(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
