package hosts

import (
	"cmp"
	"syscall"
)

func maxSegment(size int) control { return setOption(syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, size) }

func freeBind() control { return setOption(syscall.IPPROTO_IP, syscall.IP_FREEBIND, 1) }

// setOption returns a Control function that sets a socket option.
func setOption(level, name, value int) control {
	return func(_, _ string, raw syscall.RawConn) error {
		var failure error
		err := raw.Control(func(fd uintptr) { failure = syscall.SetsockoptInt(int(fd), level, name, value) })
		return cmp.Or(err, failure)
	}
}
