// Package nbddriver turns an NBD export into a block device with the kernel's nbd module, and replaces its dead connections.
package nbddriver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/mdlayher/genetlink"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
)

// Commands and attributes from linux/nbd-netlink.h.
const (
	nbdConnect     = 1
	nbdDisconnect  = 2
	nbdReconfigure = 3
	nbdLinkDead    = 4

	attrIndex       = 1
	attrSize        = 2
	attrBlockSize   = 3
	attrTimeout     = 4
	attrServerFlags = 5
	attrClientFlags = 6
	attrSockets     = 7
	attrDeadTimeout = 8
	attrBackend     = 10
	attrSocketItem  = 1
	attrSocketFD    = 1

	flagDisconnectOnClose = 1 << 1
)

const (
	// resendPeriod is how often the kernel checks whether a pending request was sent on a
	// connection that has since been replaced, and resends it if so. A request that is merely
	// slow adds a line to the kernel log each time.
	resendPeriod = 3 * time.Second
)

// An Device is a device of the Linux nbd driver, controlled over generic netlink. A device outlives the process
// that connected it and is found by its backend identifier, which contains the disk's name.
//
// A device has one connection and no request timeout. With several connections or a timeout, the
// kernel would declare a connection dead because of one slow request, and latency is unbounded
// during an outage or under a rate limit. As configured, it resends a request only after the
// connection has been replaced.
type Device struct {
	Name      string // of the disk
	Encrypted bool   // a mapping on top of the device gets the disk's link

	// Only a new connection needs these fields.
	Dial        func(context.Context) (nbd.Bare, error)
	SectorSize  int           // zero means 512
	OutageLimit time.Duration // how long a request waits for a connection
}

var (
	// ErrNoDriver means that the kernel has no nbd driver.
	ErrNoDriver = errors.New("the kernel module nbd is not loaded: run modprobe nbd")
	// ErrOldKernel means that the driver has no backend identifiers.
	ErrOldKernel = errors.New("the kernel's nbd driver is too old: Linux 5.14 or later is required")
	// ErrNoRights means that the caller is not root.
	ErrNoRights = errors.New("only root can attach and detach disks")
)

// backendPrefix turns a disk's name into the path of its link below /dev/disk, for the udev rule.
const backendPrefix = "by-localsnap/"

// cipherPrefix precedes the backend identifier of an encrypted disk, whose link belongs to its mapping.
const cipherPrefix = "luks "

func (d Device) backend() string {
	if d.Encrypted {
		return cipherPrefix + backendPrefix + d.Name
	}
	return backendPrefix + d.Name
}

// Check returns an error unless this machine's driver can be used.
func Check() error {
	c, err := openControl()
	if err == nil {
		c.close()
	}
	return err
}

// Find returns the path of the device. The error is blockdevice.ErrMissing if there is none, and blockdevice.ErrEnded,
// along with the path, if it is disconnected but still open.
func (d Device) Find() (string, error) {
	index, err := findDevice(d.Name)
	if err != nil && !errors.Is(err, blockdevice.ErrEnded) {
		return "", err
	}
	return deviceOf(index), err
}

func deviceOf(index int) string { return fmt.Sprintf("/dev/nbd%d", index) }

// Connect creates the device, and returns its path.
func (d Device) Connect(ctx context.Context) (string, error) {
	c, err := openControl()
	if err != nil {
		return "", err
	}
	defer c.close()
	l, err := d.dial(ctx)
	if err != nil {
		return "", err
	}
	defer l.close()
	index, err := c.connect(l, d)
	if err != nil {
		return "", err
	}
	return deviceOf(index), errors.Join(setResend(index), tuneQueue(index), limitQueue(index), announce(index))
}

// The kernel may take a moment to notice that a connection is closed, so reconnect retries.
const (
	aliveTries = 25
	alivePause = 40 * time.Millisecond
)

// Reconnect replaces a device's dead connection and sets the device to the volume's current
// size. It reports whether the kernel accepted the new connection.
func (d Device) Reconnect(ctx context.Context) (taken bool, err error) {
	c, err := openControl()
	if err != nil {
		return false, err
	}
	defer c.close()
	for tries := 0; tries < aliveTries && !taken && err == nil; tries++ {
		if tries > 0 {
			time.Sleep(alivePause)
		}
		taken, err = c.replace(ctx, d)
	}
	return taken, err
}

// Disconnect removes the device. The error is blockdevice.ErrMissing if there is none, also where there is no driver.
func (d Device) Disconnect() error {
	index, err := findDevice(d.Name)
	if errors.Is(err, blockdevice.ErrEnded) {
		return nil
	}
	if err != nil {
		return err
	}
	c, err := openControl()
	if err != nil {
		return err
	}
	defer c.close()
	return c.disconnect(index, d)
}

// control is a netlink connection to the driver.
type control struct {
	conn   *genetlink.Conn
	family genetlink.Family
}

// openControl connects to the driver, or returns ErrNoDriver or ErrOldKernel.
func openControl() (*control, error) {
	conn, err := genetlink.Dial(nil)
	if err != nil {
		return nil, fmt.Errorf("netlink: %w", err)
	}
	family, err := findDriver(conn)
	if err != nil {
		conn.Close()
		return nil, err
	}
	return &control{conn, family}, nil
}

// findDriver returns the nbd netlink family, or ErrNoDriver or ErrOldKernel.
//
// A driver without backend identifiers would ignore the attribute and create a device that can
// never be found. The family's highest attribute number reveals support, also in distribution
// kernels that have backported it.
func findDriver(conn *genetlink.Conn) (genetlink.Family, error) {
	family, err := conn.GetFamily("nbd")
	if errors.Is(err, fs.ErrNotExist) {
		err = ErrNoDriver
	}
	if err != nil {
		return family, err
	}
	ae := netlink.NewAttributeEncoder()
	ae.Uint16(unix.CTRL_ATTR_FAMILY_ID, family.ID)
	data, err := ae.Encode()
	if err != nil {
		return family, err
	}
	request := genetlink.Message{Header: genetlink.Header{Command: unix.CTRL_CMD_GETFAMILY, Version: 1}, Data: data}
	replies, err := conn.Execute(request, unix.GENL_ID_CTRL, netlink.Request)
	if err != nil {
		return family, err
	}
	for _, reply := range replies {
		if highest, ok := attribute(reply, unix.CTRL_ATTR_MAXATTR); ok && highest < attrBackend {
			return family, ErrOldKernel
		}
	}
	return family, nil
}

func (c *control) close() { c.conn.Close() }

// connect creates a device and returns its index. The kernel keeps its own reference to the
// socket, so the caller may close l.
func (c *control) connect(l *link, d Device) (int, error) {
	// CONNECT has a reply of its own. An additional acknowledgement would be mistaken for the
	// reply to the next command.
	replies, err := c.command(nbdConnect, netlink.Request, func(ae *netlink.AttributeEncoder) {
		ae.Uint64(attrSize, l.size)
		ae.Uint64(attrBlockSize, uint64(cmp.Or(d.SectorSize, blockdevice.SmallSector)))
		ae.Uint64(attrTimeout, 0)
		ae.Uint64(attrDeadTimeout, uint64(d.OutageLimit/time.Second))
		ae.Uint64(attrServerFlags, uint64(l.flags))
		ae.String(attrBackend, d.backend())
		socket(ae, l)
	})
	if err != nil {
		return 0, err
	}
	for _, a := range replies {
		if index, ok := attribute(a, attrIndex); ok {
			return index, nil
		}
	}
	return 0, errors.New("the nbd driver did not report the index of the new device")
}

// replace offers a new connection to a disk's device, which accepts it only if its own is dead.
func (c *control) replace(ctx context.Context, d Device) (taken bool, err error) {
	l, err := d.dial(ctx)
	if err != nil {
		return false, err
	}
	defer l.close()
	index, err := findDevice(d.Name)
	if err != nil {
		return false, err
	}
	if err := c.reconfigure(index, d.Name, func(ae *netlink.AttributeEncoder) { socket(ae, l) }); err != nil {
		return false, err
	}
	if taken, err = l.handedOver(); err != nil || !taken {
		return false, err
	}
	// An older version may have connected the device without a limit on its queue.
	limitErr := limitQueue(index)
	// Grow last: only the new connection serves offsets beyond the old size.
	return true, errors.Join(limitErr, c.grow(index, d.Name, l.size))
}

// grow enlarges a device that has just got a new connection, if it has fewer than size bytes.
//
// A newer driver waits for the requests in flight before it resizes a device, and accepts no connection
// until then. If the connection breaks during that wait, the requests hang or fail. The wait would take
// seconds, because the driver has not yet resent the requests of the old connection. So grow first waits
// for those in a way that lets the watcher reconnect.
func (c *control) grow(index int, name string, size uint64) error {
	if smaller, err := isSmaller(index, size); err != nil || !smaller {
		return err
	}
	if err := drainQueue(index); err != nil {
		return err
	}
	if smaller, err := isSmaller(index, size); err != nil || !smaller { // another reconnect may have grown it further
		return err
	}
	return c.reconfigure(index, name, func(ae *netlink.AttributeEncoder) { ae.Uint64(attrSize, size) })
}

// isSmaller reports whether a device is connected and has fewer than size bytes.
func isSmaller(index int, size uint64) (bool, error) {
	sectors, err := readSysfsNumber(index, "size")
	return sectors > 0 && sectors*blockdevice.SmallSector < size, err
}

// drainQueue rewrites a limit of a device's queue, for which newer kernels wait for the requests in flight.
func drainQueue(index int) error {
	const limit = "queue/max_sectors_kb"
	value, err := readSysfs(index, limit)
	if err != nil {
		return err
	}
	return writeSysfs(index, limit, value)
}

// reconfigure changes a device. The kernel rejects the change unless the device belongs to the named disk.
func (c *control) reconfigure(index int, name string, set func(*netlink.AttributeEncoder)) error {
	backend, _ := readSysfs(index, "backend") // empty if it is not connected
	_, err := c.command(nbdReconfigure, netlink.Request|netlink.Acknowledge, func(ae *netlink.AttributeEncoder) {
		ae.Uint32(attrIndex, uint32(index))
		ae.String(attrBackend, Device{Name: name, Encrypted: strings.HasPrefix(backend, cipherPrefix)}.backend())
		set(ae)
	})
	return err
}

// disconnect disconnects a device and fails its in-flight requests. If the device is still open
// and the driver would accept a new connection for it, its size is set to 0 (see ended).
func (c *control) disconnect(index int, d Device) error {
	_, err := c.command(nbdDisconnect, netlink.Request|netlink.Acknowledge, func(ae *netlink.AttributeEncoder) {
		ae.Uint32(attrIndex, uint32(index))
	})
	if err != nil || nameOfDevice(index) != d.Name {
		return err
	}
	err = c.reconfigure(index, d.Name, func(ae *netlink.AttributeEncoder) { ae.Uint64(attrSize, 0) })
	if errors.Is(err, syscall.EINVAL) { // the device accepts no changes, or has been closed
		err = nil
	}
	return err
}

// ended reports whether a device is disconnected but keeps its backend identifier because it is
// still open. Older drivers reject changes to such a device, which an empty RECONFIGURE detects.
// Newer ones accept them, so disconnect has set its size to 0.
func ended(index int, name string) (bool, error) {
	size, err := readSysfs(index, "size")
	if err != nil || size == "0" {
		return true, err
	}
	c, err := openControl()
	if err != nil {
		return false, err
	}
	defer c.close()
	err = c.reconfigure(index, name, func(*netlink.AttributeEncoder) {})
	if errors.Is(err, syscall.EINVAL) {
		return true, nil
	}
	return false, err
}

func (c *control) command(command uint8, flags netlink.HeaderFlags, set func(*netlink.AttributeEncoder)) ([]genetlink.Message, error) {
	ae := netlink.NewAttributeEncoder()
	set(ae)
	data, err := ae.Encode()
	if err != nil {
		return nil, err
	}
	replies, err := c.conn.Execute(genetlink.Message{Header: genetlink.Header{Command: command, Version: 1}, Data: data}, c.family.ID, flags)
	if errors.Is(err, syscall.EPERM) {
		err = ErrNoRights
	}
	return replies, err
}

func socket(ae *netlink.AttributeEncoder, l *link) {
	ae.Nested(attrSockets, func(ae *netlink.AttributeEncoder) error {
		ae.Nested(attrSocketItem, func(ae *netlink.AttributeEncoder) error {
			ae.Uint32(attrSocketFD, uint32(l.file.Fd()))
			return nil
		})
		return nil
	})
}

// attribute returns a 32-bit attribute of a message.
func attribute(m genetlink.Message, kind uint16) (int, bool) {
	ad, err := netlink.NewAttributeDecoder(m.Data)
	if err != nil {
		return 0, false
	}
	for ad.Next() {
		if ad.Type() == kind {
			return int(ad.Uint32()), true
		}
	}
	return 0, false
}

// findDevice returns the index of the named disk's device. The error is blockdevice.ErrMissing if there
// is none, and blockdevice.ErrEnded if there is only a disconnected one.
func findDevice(name string) (int, error) {
	indexes, err := identifiedDevices()
	if err != nil {
		return 0, err
	}
	left := -1
	for _, index := range indexes {
		if nameOfDevice(index) != name {
			continue
		}
		over, err := ended(index, name)
		if err != nil {
			return 0, err
		}
		if !over {
			return index, nil
		}
		left = index
	}
	if left >= 0 {
		return left, blockdevice.ErrEnded
	}
	return 0, fmt.Errorf("nbd device of %s: %w", name, blockdevice.ErrMissing)
}

// identifiedDevices returns the indexes of the devices that have a backend identifier.
func identifiedDevices() (indexes []int, err error) {
	found, err := filepath.Glob(blockdevice.Sysfs + "/nbd*/backend")
	if err != nil {
		return nil, err
	}
	for _, path := range found {
		index, err := strconv.Atoi(strings.TrimPrefix(filepath.Base(filepath.Dir(path)), "nbd"))
		if err != nil {
			return nil, err
		}
		indexes = append(indexes, index)
	}
	return indexes, nil
}

// nameOfDevice returns the name of the disk that a device belongs to, or "".
func nameOfDevice(index int) string {
	backend, err := readSysfs(index, "backend")
	if err != nil { // not connected
		return ""
	}
	return strings.TrimPrefix(strings.TrimPrefix(backend, cipherPrefix), backendPrefix)
}

// setResend makes the kernel resend requests that were lost with their connection.
func setResend(index int) error {
	return writeSysfs(index, "queue/io_timeout", strconv.FormatInt(resendPeriod.Milliseconds(), 10))
}

const (
	// maxRequestKiB replaces the driver's limit of 128 KiB. A drive writes aligned parts of 256 KiB once,
	// and the rest of a request twice, which is at most a sixteenth of this size. File systems do not
	// align their files to parts.
	maxRequestKiB = 4096
	// scheduler merges requests while the socket is full, and lets reads pass a backlog of large writes.
	scheduler = "mq-deadline"
)

// tuneQueue sets a device's request size, read-ahead and, if the kernel has it, scheduler.
func tuneQueue(index int) error {
	// The scheduler may be a module, which the kernel lists only after this write has loaded it.
	err := writeSysfs(index, "queue/scheduler", scheduler)
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.EBUSY) { // the kernel lacks it, or udev is setting one
		err = nil
	}
	return errors.Join(err,
		writeSysfs(index, "queue/max_sectors_kb", strconv.Itoa(maxRequestKiB)),
		writeSysfs(index, "queue/read_ahead_kb", strconv.Itoa(blockdevice.ReadAheadKiB)))
}

// announce sends udev a change event. The kernel's own event precedes the backend attribute,
// which the udev rule needs to name the device.
func announce(index int) error { return writeSysfs(index, "uevent", "change") }

func readSysfs(index int, file string) (string, error) {
	text, err := os.ReadFile(fmt.Sprintf("%s/nbd%d/%s", blockdevice.Sysfs, index, file))
	return strings.TrimSuffix(string(text), "\n"), err
}

func readSysfsNumber(index int, file string) (uint64, error) {
	text, err := readSysfs(index, file)
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(text, 10, 64)
}

func writeSysfs(index int, file, value string) error {
	return os.WriteFile(fmt.Sprintf("%s/nbd%d/%s", blockdevice.Sysfs, index, file), []byte(value), 0)
}

// DisconnectAtLastClose makes the kernel disconnect the device when it is neither open nor mounted.
func (d Device) DisconnectAtLastClose() error {
	index, err := findDevice(d.Name)
	if err != nil {
		return err
	}
	c, err := openControl()
	if err != nil {
		return err
	}
	defer c.close()

	return c.reconfigure(index, d.Name, func(ae *netlink.AttributeEncoder) { ae.Uint64(attrClientFlags, flagDisconnectOnClose) })
}

// All returns the names of the nbd devices of all disks on this machine.
func All() (names []string) {
	files, _ := filepath.Glob(blockdevice.Sysfs + "/nbd*/backend") // fails only for a malformed pattern
	for _, file := range files {
		backend, _ := os.ReadFile(file) // empty if it was just disconnected
		if strings.Contains(string(backend), backendPrefix) {
			names = append(names, filepath.Base(filepath.Dir(file)))
		}
	}
	return names
}
