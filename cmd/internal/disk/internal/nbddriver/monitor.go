package nbddriver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// A Monitor finds the kernel's dead connections.
type Monitor struct {
	// ended holds the devices that the last poll found disconnected but open. They are not probed
	// again, because the kernel would log each attempt.
	ended map[deviceUse]bool
}

// deviceUse identifies one use of a device. The kernel reuses indexes.
type deviceUse struct {
	index int
	name  string // of the disk
	pid   string // of the thread that connected the device
}

// Listen calls died for each disk that loses its connection, until ctx is done or it fails.
func (*Monitor) Listen(ctx context.Context, died func(name string)) error {
	c, err := openControl()
	if err != nil {
		return err
	}
	defer c.close()
	for _, g := range c.family.Groups {
		if err := c.conn.JoinGroup(g.ID); err != nil {
			return fmt.Errorf("listen to the nbd driver: %w", err)
		}
	}
	stop := context.AfterFunc(ctx, func() { c.conn.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	for {
		messages, _, err := c.conn.Receive()
		if err != nil {
			return fmt.Errorf("listen to the nbd driver: %w", err)
		}
		for _, m := range messages {
			index, ok := attribute(m, attrIndex)
			if !ok || m.Header.Command != nbdLinkDead {
				continue
			}
			if name := nameOfDevice(index); name != "" {
				died(name)
			}
		}
	}
}

// Poll returns the disks that have no working connection, among those that want selects.
func (m *Monitor) Poll(want func(name string) bool) (dead []string, err error) {
	indexes, err := identifiedDevices()
	if err != nil || len(indexes) == 0 {
		return nil, err
	}
	c, err := openControl()
	if err != nil {
		return nil, err
	}
	defer c.close()
	var errs []error
	ended := make(map[deviceUse]bool)
	for _, index := range indexes {
		size, _ := readSysfs(index, "size")
		pid, _ := readSysfs(index, "pid") // missing if the device has just been removed
		use := deviceUse{index, nameOfDevice(index), pid}
		if m.ended[use] {
			ended[use] = true
			continue
		}
		if size == "0" || use.name == "" || !want(use.name) {
			continue
		}
		isDead, err := c.probe(index, use.name)
		switch {
		case errors.Is(err, unix.EINVAL): // see ended
			ended[use] = true
		case err != nil:
			errs = append(errs, fmt.Errorf("%s: %w", deviceOf(index), err))
		case isDead:
			dead = append(dead, use.name)
		}
	}
	m.ended = ended
	return dead, errors.Join(errs...)
}

// probe reports whether a device's connection is dead. The driver has no such query, but it accepts
// a new socket only in place of a dead one. So probe offers a socket whose peer is closed. A working
// connection is not affected, and a dead one stays dead.
func (c *control) probe(index int, name string) (dead bool, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false, os.NewSyscallError("socketpair", err)
	}
	unix.Close(pair[1])
	l := &link{file: os.NewFile(uintptr(pair[0]), "probe")}
	defer l.close()
	if err := c.reconfigure(index, name, func(ae *netlink.AttributeEncoder) { socket(ae, l) }); err != nil {
		return false, err
	}
	return l.handedOver()
}
