package job

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestSocketServesAPrivateCopy(t *testing.T) {
	tier.Full(t)
	t.Run("remote", func(t *testing.T) { testSocket(t, disk.LocalStore{}) })
	t.Run("local", func(t *testing.T) { testSocket(t, disk.LocalStore{Dir: t.TempDir()}) })
}

func testSocket(t *testing.T, store disk.LocalStore) {
	api, gateway := apitest.Cluster(t)
	ctx := t.Context()
	deep := filepath.Join(t.TempDir(), strings.Repeat("d", 200)) // too long for the address of a socket
	must(t, os.Mkdir(deep, 0o700))
	t.Chdir(deep)
	var notes string
	h := &Holder{
		Machine: &disk.Machine{API: api, User: "ann", Gateway: gateway, Timeout: time.Minute}, Note: func(text string) { notes += text },
		spec: Spec{Volume: "/golden", Socket: deep + "/s", Patience: time.Minute, Local: store},
	}
	if err := h.serve(ctx, nil); !client.Refused(err, client.NotExist) {
		t.Fatalf("without an image: %v", err)
	}

	must(t, api.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/golden", Size: 1}))
	_, err := api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "ann", File: "/golden", Name: "v1"})
	must(t, err)

	const block = 4096
	ones := bytes.Repeat([]byte{1}, 3*block)
	var got []byte
	var extents []nbd.Extent
	must(t, h.serve(ctx, func(Kind) verdict {
		remote, err := nbd.Client{Address: "/proc/self/cwd/s"}.Open(ctx, "any")
		must(t, err)
		defer remote.Close(true)

		must(t, remote.WriteAt(ctx, ones, 0))
		must(t, remote.Discard(ctx, block, block))
		must(t, remote.Zero(ctx, 2*block, block, true))
		must(t, remote.Flush(ctx))
		got, err = remote.Read(ctx, 0, 3*block)
		must(t, err)
		extents, err = remote.Extents(ctx, 1<<29, block, nbd.MaxExtents)
		must(t, err)
		return discardDisk
	}))

	checkText(t, "the notes", notes, "a private copy of /golden@v1, from ")
	must(t, os.Remove(deep)) // fails if the job has left a file
	clear(ones[block:])
	if !bytes.Equal(got, ones) || len(extents) != 1 || !extents[0].Hole {
		t.Errorf("the disk has wrong content, or the wrong extents %+v", extents)
	}
	if left, err := api.GetReservations(ctx, client.ReservationsRequest{User: "ann"}); err != nil || len(left.Reservations) > 0 {
		t.Errorf("the reservations %+v are left, %v", left.Reservations, err)
	}

	h.spec.Socket = t.TempDir() + "/s"

	// No client notices that a user ends the copy.
	err = h.serve(ctx, func(Kind) verdict {
		claims, err := api.GetReservations(ctx, client.ReservationsRequest{User: "ann"})
		must(t, err)
		must(t, api.DeleteReservation(ctx, client.DeleteReservationRequest{User: "ann", UUID: claims.Reservations[0].UUID}))
		return discardDisk
	})
	if !errors.Is(err, diskFailed) {
		t.Errorf("a job whose copy was discarded has ended with %v", err)
	}

	// The cluster still has the copy, but a read outlasts the patience.
	link := newCuttableLink(t, gateway)
	h.Machine.Gateway, h.spec.Patience = link.address, 100*time.Millisecond
	err = h.serve(ctx, func(Kind) verdict {
		remote, err := nbd.Client{Address: h.spec.Socket}.Open(ctx, "any")
		must(t, err)
		defer remote.Close(true)

		link.cut()
		if _, err := remote.Read(ctx, 1<<29, block); err == nil {
			t.Error("the read has succeeded")
		}
		return discardDisk
	})
	if !errors.Is(err, diskFailed) {
		t.Errorf("a job whose read has failed has ended with %v", err)
	}
}

// A cuttableLink passes the connections at address to a gateway.
type cuttableLink struct {
	address string
	cut     func()
}

func newCuttableLink(t *testing.T, gateway string) cuttableLink {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	ctx, cut := context.WithCancel(t.Context())
	context.AfterFunc(ctx, func() { listener.Close() })

	go func() { // this goroutine and the copies end with ctx
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", gateway)
			if err != nil {
				near.Close()
				continue
			}
			context.AfterFunc(ctx, func() { near.Close(); far.Close() })
			go io.Copy(writerUntil{ctx, near}, far)
			go io.Copy(writerUntil{ctx, far}, near)
		}
	}()
	return cuttableLink{listener.Addr().String(), cut}
}

// A writerUntil refuses all writes once its context has ended. So no byte passes a cut link, although other goroutines
// close its connections only later.
type writerUntil struct {
	ctx context.Context
	to  io.Writer
}

func (w writerUntil) Write(p []byte) (int, error) {
	if err := w.ctx.Err(); err != nil {
		return 0, err
	}
	return w.to.Write(p)
}
