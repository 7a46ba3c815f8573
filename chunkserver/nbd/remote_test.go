package nbd

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// reach opens an export until the test ends.
func reach(t *testing.T, c Client, export string) *Remote {
	t.Helper()
	var r *Remote
	polltest.Await(t, "the export opens", func() (ok bool) {
		opened, err := c.Open(t.Context(), export)
		if err != nil && !errors.Is(err, ErrShutdown) {
			t.Fatal(err)
		}
		r = opened
		return err == nil
	})
	t.Cleanup(func() { r.Close(true) })
	return r
}

// exercise writes and reads the entire export with many concurrent requests, and returns the expected content.
func exercise(t *testing.T, r *Remote, content []byte) []byte {
	t.Helper()
	content = bytes.Clone(content)
	random := testseed.Rand(t, 0)
	const part = 64 << 10
	var group errgroup.Group
	for at := 0; at+part <= len(content); at += part {
		mine := content[at:][:part]
		written, zeroed := random.IntN(3) == 0, random.IntN(5) == 0
		if written {
			rand.NewChaCha8([32]byte{byte(at), byte(at >> 8), byte(at >> 16)}).Read(mine[100:9000])
		}
		if zeroed {
			clear(mine[4096:8192])
		}
		group.Go(func() error {
			ctx, off := t.Context(), int64(at)
			if written {
				if err := r.WriteAt(ctx, mine[100:9000], off+100); err != nil {
					return err
				}
			}
			if zeroed {
				if err := r.Zero(ctx, off+4096, 4096, true); err != nil {
					return err
				}
			}
			got, err := r.Read(ctx, off+1, part-1)
			if err != nil {
				return err
			}
			if !bytes.Equal(got, mine[1:]) {
				t.Errorf("wrong data at offset %d", off)
			}
			buffer.Give(got)
			return nil
		})
	}
	if err := errors.Join(group.Wait(), r.Flush(t.Context())); err != nil {
		t.Fatal(err)
	}
	return content
}

func TestRemoteWithOwnServer(t *testing.T) {
	t.Parallel()
	disk := newMemory(4 << 20)
	exports := newShelf(t, map[string]*memory{"disk": disk, "iso": {info: Info{Size: 4096, ReadOnly: true}, data: make([]byte, 4096), used: make([]bool, 1)}})
	address, _ := serve(t, &Server{Exports: exports})
	server := Client{Address: address}
	r := reach(t, server, "disk")
	if info := r.Info(); info != disk.info {
		t.Errorf("info %+v", info)
	}
	if want := exercise(t, r, disk.content()); !bytes.Equal(disk.content(), want) {
		t.Error("the device has the wrong content")
	}
	if err := r.WriteAt(t.Context(), make([]byte, 4096), 4<<20); !errors.Is(err, ErrNoSpace) {
		t.Errorf("a write past the end: %v", err)
	}
	if _, err := r.Read(t.Context(), 4<<20, 1); !errors.Is(err, ErrInvalid) {
		t.Errorf("a read past the end: %v", err)
	}
	if err := reach(t, server, "iso").WriteAt(t.Context(), make([]byte, 1), 0); !errors.Is(err, ErrReadOnly) {
		t.Errorf("a write to what is read-only: %v", err)
	}
	if _, err := server.Open(t.Context(), "missing"); !errors.Is(err, ErrUnknownExport) {
		t.Errorf("an unknown export: %v", err)
	}
	if _, err := (Client{Address: filepath.Join(t.TempDir(), "missing")}).Open(t.Context(), "disk"); !errors.Is(err, ErrShutdown) {
		t.Errorf("no server: %v", err)
	}
}

// A negotiated connection can be handed to another client, such as the kernel, without losing buffered data.
func TestConnectionHandover(t *testing.T) {
	t.Parallel()
	disk := newMemory(1 << 20)
	address, _ := serve(t, &Server{Exports: newShelf(t, map[string]*memory{"disk": disk})})
	conn, err := Client{Address: address}.Connect(t.Context(), "disk")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	const can = exportHasFlags | exportSendFlush | exportSendFUA | exportSendTrim | exportSendWriteZeroes
	if conn.Size != 1<<20 || conn.Flags&(can|exportReadOnly) != can {
		t.Errorf("it has %d bytes, and flags %#x", conn.Size, conn.Flags)
	}
	kernel := &client{tb: t, conn: conn, in: bufio.NewReader(conn)}
	for i := range 3 {
		kernel.call(0, cmdWrite, uint64(i)*4096, 0, bytes.Repeat([]byte{byte('a' + i)}, 4096))
	}
	if a := kernel.call(0, cmdRead, 4000, 200, nil); !bytes.Equal(a.data, disk.content()[4000:4200]) || a.data[199] != 'b' {
		t.Errorf("%q is read, error %d", a.data, a.errno)
	}
}

// qemu-nbd replies in several chunks, with holes. It refuses conditional reads.
func TestRemoteWithQemu(t *testing.T) {
	t.Parallel()
	path, content := image(t, 6<<20)
	testneed.Programs(t, "qemu-nbd")
	socket := filepath.Join(t.TempDir(), "s")
	qemu := exec.Command("qemu-nbd", "--format=raw", "--discard=unmap", "--persistent", "--shared=4", "--export-name=disk", "--socket="+socket, path)
	if err := qemu.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { qemu.Process.Kill(); qemu.Wait() })
	r := reach(t, Client{Address: socket, ConditionalReads: true}, "disk")
	extents, err := r.Extents(t.Context(), 0, int64(len(content)), MaxExtents)
	if err != nil || len(extents) < 3 || !extents[0].Hole || extents[0].Length != 1<<20 || extents[1].Hole || extents[1].Length != 3<<20 {
		t.Errorf("extents %+v, %v", extents, err)
	}
	want := exercise(t, r, content)
	if got, err := r.Read(t.Context(), 0, int64(len(want))); err != nil || !bytes.Equal(got, want) {
		t.Errorf("read back wrong data: %v", err)
	}
	if got, _, err := r.ReadIfChanged(t.Context(), 1<<20, unit, nil); err != nil || !bytes.Equal(got, want[1<<20:][:unit]) {
		t.Errorf("ReadIfChanged returned wrong data: %v", err)
	}
}

func TestRemoteWithCertificates(t *testing.T) {
	t.Parallel()
	disk := newMemory(1 << 20)
	address, ann, stranger := secured(t, newShelf(t, map[string]*memory{"disk": disk}))
	host, _, _ := net.SplitHostPort(address)
	of := func(directory string) Client {
		id, err := identity.Open(directory, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		return Client{Address: address, TLS: id.Reach(host, identity.Gateway)}
	}
	exercise(t, reach(t, of(ann), "disk"), disk.content())
	for name, c := range map[string]Client{"another authority's certificate": of(stranger), "no TLS": {Address: address}} {
		if r, err := c.Open(t.Context(), "disk"); err == nil {
			r.Close(true)
			t.Errorf("Open succeeded with %s", name)
		}
	}
	// The error is permanent, so it must not be ErrShutdown.
	if _, err := (Client{Address: address, TLS: &tls.Config{InsecureSkipVerify: true}}).Open(t.Context(), "disk"); err == nil || errors.Is(err, ErrShutdown) {
		t.Errorf("without a certificate: %v", err)
	}
}

// A server that stops during the handshake yields ErrShutdown, so that the client retries.
func TestServerStopsAtOpening(t *testing.T) {
	t.Parallel()
	secured := binary.BigEndian.AppendUint64(nil, magicReply)
	for _, n := range []uint32{optStartTLS, repAck, 0} {
		secured = binary.BigEndian.AppendUint32(secured, n)
	}
	for name, says := range map[string][]string{ // and waits for 20 bytes after each
		"at once":             nil,
		"when it has greeted": {"NBDMAGICIHAVEOPT\x00\x03"},
		"before TLS":          {"NBDMAGICIHAVEOPT\x00\x03", string(secured)},
	} {
		l, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			defer conn.Close()
			for _, text := range says {
				io.WriteString(conn, text)
				io.ReadFull(conn, make([]byte, 20))
			}
		}()
		if _, err := (Client{Address: l.Addr().String(), TLS: &tls.Config{InsecureSkipVerify: true}}).Open(t.Context(), "disk"); !errors.Is(err, ErrShutdown) {
			t.Errorf("%s: %v", name, err)
		}
		l.Close()
	}
}

// Canceling one call does not affect the others. Losing the connection fails all of them.
func TestRemoteCancelAndDisconnect(t *testing.T) {
	t.Parallel()
	g := newGate(1<<20, "read")
	address, stop := serve(t, &Server{Exports: newShelf(t, map[string]*memory{"disk": g.memory}), DrainTimeout: 1})
	r := reach(t, Client{Address: address}, "disk")
	patient := make(chan error, 1)
	go func() { _, err := r.Read(t.Context(), 0, 4096); patient <- err }()
	ctx, cancel := context.WithCancel(t.Context())
	left := make(chan error, 1)
	go func() { _, err := r.Read(ctx, 4096, 4096); left <- err }()
	polltest.Await(t, "both wait", func() bool { return g.waiting.Load() == 2 })
	cancel()
	if err := <-left; !errors.Is(err, context.Canceled) {
		t.Errorf("canceled read: got %v, want context.Canceled", err)
	}
	if err := r.WriteAt(t.Context(), []byte("x"), 0); err != nil {
		t.Errorf("a write beside those reads: %v", err)
	}
	stop()
	if err := <-patient; !errors.Is(err, ErrShutdown) {
		t.Errorf("a read that has lost its server: %v", err)
	}
	if err := r.Flush(t.Context()); !errors.Is(err, ErrShutdown) || r.Life().Err() == nil {
		t.Errorf("after the end: %v", err)
	}
}

// An invalid reply closes the connection and has no other effect.
func TestRemoteInvalidReplies(t *testing.T) {
	t.Parallel()
	for name, answer := range map[string]string{
		"nothing":             "",
		"no reply":            "GET / HTTP/1.1\r\n\r\n12345678",
		"unknown cookie":      "\x67\x44\x66\x98\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x09",
		"data out of range":   "\x66\x8e\x33\xef\x00\x01\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x0c\x00\x00\x00\x00\x00\x01\x00\x00abcd",
		"too much data":       "\x66\x8e\x33\xef\x00\x01\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01\xff\xff\xff\xff\x00\x00\x00\x00\x00\x00\x00\x00abcd",
		"a hole out of range": "\x66\x8e\x33\xef\x00\x01\x00\x02\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x0c\x00\x00\x00\x00\x00\x00\x00\x00\xff\xff\xff\xff",
		"a long error":        "\x66\x8e\x33\xef\x00\x01\x80\x01\x00\x00\x00\x00\x00\x00\x00\x01\xff\x00\x00\x00",
		"an unknown chunk":    "\x66\x8e\x33\xef\x00\x01\x00\x07\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ours, theirs := net.Pipe()
			go func() {
				io.ReadFull(theirs, make([]byte, requestSize))
				io.WriteString(theirs, answer)
				theirs.Close()
			}()
			r := newRemote(&application{conn: ours, in: newReader(ours), size: 4096})
			defer r.Close(true)
			if _, err := r.Read(t.Context(), 0, 4096); !errors.Is(err, ErrShutdown) {
				t.Errorf("error %v", err)
			}
		})
	}
}

// Close succeeds even if the server hung up first, as it does on receiving NBD_CMD_DISC.
func TestRemoteCloseAfterServerHangsUp(t *testing.T) {
	t.Parallel()
	address, stop := serve(t, &Server{Exports: newShelf(t, map[string]*memory{"disk": newMemory(4096)}), DrainTimeout: 1})
	r := reach(t, Client{Address: address}, "disk")
	stop()
	<-r.gone
	if err := r.Close(true); err != nil {
		t.Errorf("Close: %v", err)
	}
}
