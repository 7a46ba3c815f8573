package turn

import (
	"net"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/internal/race"
)

func TestSocketsCostNoMemory(t *testing.T) {
	if race.Enabled {
		t.Skip("the race detector changes allocation counts")
	}
	near, far := connected(t)
	out, in := SocketOf(near), Reader(far)
	data, p := make([]byte, 100), make([]byte, 200)
	pieces := make(net.Buffers, 2)
	if n := testing.AllocsPerRun(100, func() {
		pieces[0], pieces[1] = data, data
		out.Write(pieces)
		if n, err := in.Read(p); n != len(p) || err != nil {
			t.Fatal(n, err)
		}
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}
