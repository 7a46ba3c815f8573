package role

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/store"
)

// requested is the part of a volume that is read and written, in bytes.
const requested = 256 << 20

// BenchmarkRequests measures the memory and CPU time per NBD request, summed over all roles,
// which run in this process. Setup, heartbeats and checkpoints are included, so -benchtime
// 100000x is more accurate than the default.
func BenchmarkRequests(b *testing.B) {
	buffer.Spoil(false)
	d := &Dev{}
	users := d.startWith(b, store.Options{ReserveBytes: 1 << 20})
	if err := users.CreateFile(b.Context(), client.CreateFileRequest{User: "ann", File: "/v", Size: 1}); err != nil {
		b.Fatal(err)
	}
	exchange(b, dialExport(b, d.Socket, "/v"), 1, 1<<20, 8, requested>>20) // so that there is something to read
	for _, c := range []struct {
		name    string
		command uint16
		bytes   int
		depth   int
	}{
		{"write 4 KiB, depth 1", 1, 4 << 10, 1},
		{"write 4 KiB, depth 32", 1, 4 << 10, 32},
		{"read 4 KiB, depth 1", 0, 4 << 10, 1},
		{"read 4 KiB, depth 32", 0, 4 << 10, 32},
		{"write 1 MiB, depth 8", 1, 1 << 20, 8},
		{"read 1 MiB, depth 8", 0, 1 << 20, 8},
	} {
		b.Run(c.name, func(b *testing.B) {
			conn := dialExport(b, d.Socket, "/v")
			exchange(b, conn, c.command, c.bytes, c.depth, 2*c.depth)
			b.ReportAllocs()
			b.SetBytes(int64(c.bytes))
			before := processorTime(b)
			b.ResetTimer()
			exchange(b, conn, c.command, c.bytes, c.depth, b.N)
			b.ReportMetric(float64((processorTime(b)-before).Microseconds())/float64(b.N), "cpu-us/op")
		})
	}
}

func processorTime(t testing.TB) time.Duration {
	t.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		t.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// dialExport opens an export with as little as NBD allows.
func dialExport(t testing.TB, socket, name string) net.Conn {
	t.Helper()
	conn, err := net.Dial("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	be := binary.BigEndian
	option := be.AppendUint32(nil, 3) // fixed newstyle, no zeroes
	option = append(option, "IHAVEOPT"...)
	option = be.AppendUint32(be.AppendUint32(option, 1), uint32(len(name))) // NBD_OPT_EXPORT_NAME
	if _, err := io.ReadFull(conn, make([]byte, 18)); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Write(append(option, name...)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(conn, make([]byte, 10)); err != nil {
		t.Fatal(err)
	}
	return conn
}

// exchange sends n scattered requests, with depth of them in flight, without allocating.
func exchange(t testing.TB, conn net.Conn, command uint16, bytes, depth, n int) {
	t.Helper()
	be := binary.BigEndian
	request := be.AppendUint32(nil, 0x25609513)
	request = be.AppendUint32(request, uint32(command))
	request = be.AppendUint32(append(request, make([]byte, 16)...), uint32(bytes))
	reply := 16
	if command == 1 {
		request = append(request, make([]byte, bytes)...)
	} else {
		reply += bytes
	}
	window, failed := make(chan struct{}, depth), make(chan error, 1)
	go func() {
		for i := range n {
			window <- struct{}{}
			be.PutUint64(request[8:], uint64(i))
			place := uint64(i) * 0x9e3779b97f4a7c15 % uint64(requested/bytes) // each once in a round
			be.PutUint64(request[16:], place*uint64(bytes))
			if _, err := conn.Write(request); err != nil {
				failed <- err
				return
			}
		}
		failed <- nil
	}()
	in := bufio.NewReaderSize(conn, 64<<10)
	for range n {
		head, err := in.Peek(16)
		if err == nil && be.Uint32(head[4:]) != 0 {
			err = fmt.Errorf("errno %d", be.Uint32(head[4:]))
		}
		if err == nil {
			_, err = in.Discard(reply)
		}
		if err != nil {
			t.Fatal(err)
		}
		<-window
	}
	if err := <-failed; err != nil {
		t.Fatal(err)
	}
}
