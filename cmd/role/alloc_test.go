//go:build !race

package role

import (
	"encoding/binary"
	"io"
	"math"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/store"
)

// A small read or write does not allocate between the NBD client and the three journals. The leader
// allocates occasionally, so the quietest interval counts.
func TestSmallRequestsCostNoMemory(t *testing.T) { // not parallel: it measures
	d := new(Dev)
	users := d.startWith(t, store.Options{SegmentBytes: 16 << 20, ReserveBytes: 64 << 20})
	exports := []string{"/volume", "/disk"}
	for _, file := range exports {
		if err := users.CreateFile(t.Context(), client.CreateFileRequest{User: "ann", File: file, Size: 1}); err != nil {
			t.Fatal(err)
		}
	}
	disk, err := users.CreateReservation(t.Context(), client.CreateReservationRequest{User: "ann", File: "/disk", Machine: "m", Device: "d"})
	if err != nil {
		t.Fatal(err)
	}
	exports[1] = disk.Export()
	for _, export := range exports {
		conn, err := nbd.Client{Address: d.Socket}.Connect(t.Context(), export)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		for _, test := range []struct {
			name          string
			command       uint32
			sent, replied int // bytes of data
		}{{"write", 1, chunk.BlockSize, 0}, {"read", 0, 0, chunk.BlockSize}} {
			request, reply := make([]byte, 28+test.sent), make([]byte, 16+test.replied)
			binary.BigEndian.PutUint32(request, 0x25609513)
			binary.BigEndian.PutUint32(request[4:], test.command)
			binary.BigEndian.PutUint32(request[24:], chunk.BlockSize)
			ask := func() {
				if _, err := conn.Write(request); err != nil {
					t.Fatal(err)
				}
				if _, err := io.ReadFull(conn.Conn, reply); err != nil || binary.BigEndian.Uint32(reply[4:]) != 0 {
					t.Fatal(err, reply[:16])
				}
			}
			least := math.Inf(1)
			for i := 0; i < 1000 && least > 0; i++ {
				least = min(least, testing.AllocsPerRun(4, ask))
			}
			if least > 0 {
				t.Errorf("a %s of %s: %v allocations", test.name, export, least)
			}
		}
	}
}
