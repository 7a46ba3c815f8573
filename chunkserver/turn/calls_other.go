//go:build !linux

package turn

import (
	"errors"
	"syscall"
)

// These declarations let the NBD client compile on other systems. They are never called, because SocketOf returns nil there.

type vectors struct{}

func (vectors) write(int, [][]byte) (int, error) { return 0, errors.ErrUnsupported }
func read(int, []byte) (int, error)              { return 0, errors.ErrUnsupported }
func unread(syscall.RawConn) int                 { return 0 }
