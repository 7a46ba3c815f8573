package nbd

import (
	"context"
	"encoding/binary"
	"io"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/internal/race"
)

// instant is an export whose requests complete immediately.
type instant struct{ *shelf }

func (i instant) Open(ctx context.Context, name string) (Device, error) {
	d, err := i.shelf.Open(ctx, name)
	return instantDevice{d}, err
}

type instantDevice struct{ Device }

func (instantDevice) StartRead(_ context.Context, _, n int64, done func([]byte, error)) bool {
	done(buffer.Take(int(n)), nil)
	return true
}

func (instantDevice) StartWrite(_ context.Context, _ []byte, _ int64, done func(error)) bool {
	done(nil)
	return true
}

func (instantDevice) Flushed() bool { return true }

func TestDurableDeviceIsNotFlushed(t *testing.T) {
	t.Parallel()
	m := newMemory(1 << 20)
	m.on = func(context.Context, string, int64, int64) error { return ErrNoSpace }
	address, _ := serve(t, &Server{Exports: instant{newShelf(t, map[string]*memory{"m": m})}})
	if a := open(t, address, "m", true).call(0, cmdFlush, 0, 0, nil); a.errno != 0 {
		t.Errorf("the flush reached the device: errno %d", a.errno)
	}
}

func TestSmallRequestsCostNoMemory(t *testing.T) {
	if race.Enabled {
		t.Skip("the race detector empties pools at random")
	}
	address, _ := serve(t, &Server{Exports: instant{newShelf(t, map[string]*memory{"m": newMemory(1 << 20)})}})
	c := open(t, address, "m", false)
	for _, test := range []struct {
		command          uint16
		request, replied int // bytes of data
	}{{cmdRead, 0, 4096}, {cmdWrite, 4096, 0}} {
		request := append(requestHeader(0, test.command, 1, 8192, 4096), make([]byte, test.request)...)
		reply := make([]byte, 16+test.replied)
		n := testing.AllocsPerRun(1000, func() {
			if _, err := c.conn.Write(request); err != nil {
				t.Fatal(err)
			}
			if _, err := io.ReadFull(c.in, reply); err != nil || binary.BigEndian.Uint32(reply[4:]) != 0 {
				t.Fatal(err, reply[:16])
			}
		})
		if n != 0 {
			t.Errorf("%s: %v allocations", commands[test.command].name, n)
		}
	}
}
