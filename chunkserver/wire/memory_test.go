package wire

import (
	"fmt"
	"net"
	"runtime"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/internal/race"
)

// liveHeap returns the size of the heap without garbage and pooled buffers.
func liveHeap() int {
	runtime.GC()
	runtime.GC() // a sync.Pool survives one collection
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// In a cluster of 240 drives, a node with 24 of them has over 11,000 connections.
func TestIdleConnectionsHoldNoBuffers(t *testing.T) {
	if race.Enabled {
		t.Skip("the race detector changes allocations")
	}
	id := issuer(t)(RoleChunkserver)
	for name, test := range map[string]struct {
		tls     bool
		message int // bytes that each connection has carried
		limit   int // bytes for each end
	}{
		"plain after data": {false, 512 << 10, 24 << 10},
		"TLS after a ping": {true, 16, 40 << 10},        // mostly keys and certificates
		"TLS after data":   {true, 512 << 10, 80 << 10}, // crypto/tls retains space for a record
	} {
		t.Run(name, func(t *testing.T) {
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			dial := Dialer(DialTCP)
			if test.tls {
				ln, dial = id.Listen(ln, RoleChunkserver), id.Dialer(RoleChunkserver)
			}
			reply := handle(func(r *Request) { r.Reply(make([]byte, len(r.Payload)), nil) })
			address := serveOn(t, ln, func(*Conn, Hello) (Handler, error) { return reply, nil })

			const connections = 50
			before := liveHeap()
			for i := range connections {
				c, err := Dial(t.Context(), dial, address, Hello{Role: RoleChunkserver, Session: fmt.Sprint(i)}, silent())
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(c.Close)
				for _, size := range []int{test.message, 0} { // the second reply proves that the first writes have ended
					if _, err := c.Call(t.Context(), KindPing, make([]byte, size), nil); err != nil {
						t.Fatal(err)
					}
				}
			}

			each := (liveHeap() - before) / (2 * connections)
			t.Logf("each end holds %d bytes", each)
			if each > test.limit {
				t.Errorf("want at most %d", test.limit)
			}
		})
	}
}
