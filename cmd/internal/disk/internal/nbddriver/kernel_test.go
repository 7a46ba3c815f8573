package nbddriver

import (
	"errors"
	"testing"

	"github.com/mdlayher/genetlink"
	"github.com/mdlayher/genetlink/genltest"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

func TestOldKernelIsRejected(t *testing.T) {
	t.Parallel()
	for highest, want := range map[uint32]error{attrBackend - 1: ErrOldKernel, attrBackend: nil} {
		conn := genltest.Dial(func(genetlink.Message, netlink.Message) ([]genetlink.Message, error) {
			ae := netlink.NewAttributeEncoder()
			ae.Uint16(unix.CTRL_ATTR_FAMILY_ID, 30)
			ae.Uint32(unix.CTRL_ATTR_MAXATTR, highest)
			data, err := ae.Encode()
			return []genetlink.Message{{Data: data}}, err
		})
		if _, err := findDriver(conn); !errors.Is(err, want) {
			t.Errorf("highest attribute %d: %v, want %v", highest, err, want)
		}
		conn.Close()
	}
}
