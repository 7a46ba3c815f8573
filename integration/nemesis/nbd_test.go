package nemesis

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"sync"
	"time"
)

// NBD protocol constants.
const (
	nbdMagic       = 0x4e42444d41474943
	nbdOptionMagic = 0x49484156454f5054
	nbdReplyMagic  = 0x3e889045565a9
	nbdRequest     = 0x25609513
	nbdSimpleReply = 0x67446698

	nbdFlags  = 3 // fixed newstyle, no zeroes
	nbdGo     = 7
	nbdAck    = 1
	nbdInfo   = 3
	nbdRefuse = 1 << 31

	nbdRead  = 0
	nbdWrite = 1
	nbdTrim  = 4
	nbdZero  = 6
)

// A disk is an export that is open, over one connection. Calls may overlap.
type disk struct {
	size uint64
	done chan struct{} // closed when no reply will come any more

	// next reconnects after a connection ends. Requests without a reply are then resent, as the
	// kernel and QEMU do. It may be nil.
	next func() (net.Conn, io.Reader, error)

	mu      sync.Mutex // also orders what is sent
	conn    net.Conn
	cookie  uint64
	waiting map[uint64]*call
	broken  error // why no more calls are taken
	closed  bool  // no further connection may be opened
}

// call is a request without a reply yet.
type call struct {
	request []byte
	into    []byte // takes what is read
	done    chan error
}

var errRefused = errors.New("the export is refused")

// openDisk opens an export of a gateway. The caller closes it.
func openDisk(socket, export string) (*disk, error) {
	conn, replies, size, err := connect(socket, export)
	if err != nil {
		return nil, err
	}
	return newDisk(conn, replies, size, nil), nil
}

func newDisk(conn net.Conn, replies io.Reader, size uint64, next func() (net.Conn, io.Reader, error)) *disk {
	d := &disk{conn: conn, size: size, next: next, done: make(chan struct{}), waiting: make(map[uint64]*call)}
	go d.receive(replies)
	return d
}

func connect(socket, export string) (conn net.Conn, replies io.Reader, size uint64, err error) {
	conn, err = net.DialTimeout("unix", socket, toolLimit)
	if err != nil {
		return nil, nil, 0, err
	}
	replies = bufio.NewReaderSize(conn, 64<<10)
	conn.SetDeadline(time.Now().Add(toolLimit))
	if size, err = negotiate(conn, replies, export); err != nil {
		conn.Close()
		return nil, nil, 0, fmt.Errorf("open %s: %w", export, err)
	}
	conn.SetDeadline(time.Time{})
	return conn, replies, size, nil
}

func negotiate(conn net.Conn, replies io.Reader, export string) (size uint64, err error) {
	var hello struct {
		Magic, Option uint64
		Flags         uint16
	}
	if err := binary.Read(replies, binary.BigEndian, &hello); err != nil {
		return 0, err
	}
	if hello.Magic != nbdMagic || hello.Option != nbdOptionMagic {
		return 0, fmt.Errorf("no NBD server: it said %+v", hello)
	}
	b := binary.BigEndian.AppendUint32(nil, nbdFlags)
	b = binary.BigEndian.AppendUint64(b, nbdOptionMagic)
	b = binary.BigEndian.AppendUint32(b, nbdGo)
	b = binary.BigEndian.AppendUint32(b, uint32(4+len(export)+2))
	b = binary.BigEndian.AppendUint32(b, uint32(len(export)))
	b = append(append(b, export...), 0, 0) // no information is asked for
	if _, err := conn.Write(b); err != nil {
		return 0, err
	}
	for {
		var reply struct {
			Magic                uint64
			Option, Kind, Length uint32
		}
		if err := binary.Read(replies, binary.BigEndian, &reply); err != nil {
			return 0, err
		}
		if reply.Magic != nbdReplyMagic || reply.Length > 64<<10 {
			return 0, fmt.Errorf("no reply to an option: %+v", reply)
		}
		data := make([]byte, reply.Length)
		if _, err := io.ReadFull(replies, data); err != nil {
			return 0, err
		}
		switch {
		case reply.Kind&nbdRefuse != 0:
			return 0, fmt.Errorf("%w: %s", errRefused, data)
		case reply.Kind == nbdAck:
			return size, nil
		case reply.Kind == nbdInfo && len(data) >= 10 && binary.BigEndian.Uint16(data) == 0:
			size = binary.BigEndian.Uint64(data[2:])
		}
	}
}

// readAt fills p.
func (d *disk) readAt(p []byte, off uint64) error { return d.call(nbdRead, p, nil, off, len(p)) }

// writeAt writes p. It is durable when that returns.
func (d *disk) writeAt(p []byte, off uint64) error { return d.call(nbdWrite, nil, p, off, len(p)) }

// clear makes a range read as zeros, with nbdTrim or nbdZero.
func (d *disk) clear(command uint16, off uint64, length int) error {
	return d.call(command, nil, nil, off, length)
}

// call sends a request and waits for its reply, however long that takes: it
// ends with the connection at the latest.
func (d *disk) call(command uint16, into, data []byte, off uint64, length int) error {
	c := &call{into: into, done: make(chan error, 1)}
	if err := d.send(c, command, data, off, length); err != nil {
		return err
	}
	return <-c.done
}

func (d *disk) send(c *call, command uint16, data []byte, off uint64, length int) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.broken != nil {
		return d.broken
	}
	d.cookie++
	b := make([]byte, 0, 28+len(data))
	b = binary.BigEndian.AppendUint32(b, nbdRequest)
	b = binary.BigEndian.AppendUint16(b, 0)
	b = binary.BigEndian.AppendUint16(b, command)
	b = binary.BigEndian.AppendUint64(b, d.cookie)
	b = binary.BigEndian.AppendUint64(b, off)
	b = binary.BigEndian.AppendUint32(b, uint32(length))
	c.request = append(b, data...)
	d.waiting[d.cookie] = c
	// A failed write closes the connection; receive then resends or fails the call.
	if _, err := d.conn.Write(c.request); err != nil {
		d.conn.Close()
	}
	return nil
}

// receive takes replies until the last connection ends.
func (d *disk) receive(replies io.Reader) {
	defer close(d.done)
	var err error
	for err == nil {
		for err == nil {
			err = d.reply(replies)
		}
		d.cut()
		if d.next != nil && !d.isClosed() {
			replies, err = d.repeat()
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.broken = fmt.Errorf("the gateway is gone: %w", err)
	for _, c := range d.waiting {
		c.done <- d.broken
	}
	d.waiting = nil
}

// repeat sends what has no reply on the next connection.
func (d *disk) repeat() (io.Reader, error) {
	conn, replies, err := d.next()
	if err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		conn.Close()
		return nil, net.ErrClosed
	}
	d.conn = conn
	for _, cookie := range slices.Sorted(maps.Keys(d.waiting)) {
		if _, err := conn.Write(d.waiting[cookie].request); err != nil {
			conn.Close()
			break
		}
	}
	return replies, nil
}

func (d *disk) reply(replies io.Reader) error {
	var header struct {
		Magic, Errno uint32
		Cookie       uint64
	}
	if err := binary.Read(replies, binary.BigEndian, &header); err != nil {
		return err
	}
	d.mu.Lock()
	c := d.waiting[header.Cookie]
	d.mu.Unlock()
	if header.Magic != nbdSimpleReply || c == nil {
		return fmt.Errorf("no reply to a request: %+v", header)
	}
	var failed error
	if header.Errno != 0 {
		failed = fmt.Errorf("NBD error %d", header.Errno)
	} else if _, err := io.ReadFull(replies, c.into); err != nil {
		return err
	}
	d.mu.Lock()
	delete(d.waiting, header.Cookie)
	d.mu.Unlock()
	c.done <- failed
	return nil
}

// cut breaks the connection off.
func (d *disk) cut() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.conn.Close()
}

func (d *disk) isClosed() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.closed
}

// close disconnects permanently, and waits until all calls have returned.
func (d *disk) close() {
	d.mu.Lock()
	d.closed = true
	d.mu.Unlock()
	d.cut()
	<-d.done
}
