package nbddriver

import (
	"context"
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/nbd"
)

// handedOver detects another reference to the socket. A duplicate descriptor stands in for the kernel.
// The test is not parallel, because a child that another test forks holds such a reference until exec.
func TestHandedOver(t *testing.T) {
	gateway, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer gateway.Close()
	d := Device{Dial: func(context.Context) (nbd.Bare, error) {
		conn, err := net.Dial("tcp", gateway.Addr().String())
		return nbd.Bare{Conn: conn, Size: 5 << 30}, err
	}}

	for _, taken := range []bool{true, false} {
		l, err := d.dial(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if l.size != 5<<30 {
			t.Errorf("size is %d", l.size)
		}
		if taken {
			kernels, err := unix.Dup(int(l.file.Fd()))
			if err != nil {
				t.Fatal(err)
			}
			defer unix.Close(kernels)
		}
		if got, err := l.handedOver(); err != nil || got != taken {
			t.Errorf("taken: %v, %v, want %v", got, err, taken)
		}
	}
}
