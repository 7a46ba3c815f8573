package role

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/overview"
	"github.com/localsnap/localsnap/api/tunnel"
	"github.com/localsnap/localsnap/api/volumeio"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A cuttable is the network of one server. It can drop all that the server sends to one address.
type cuttable struct {
	memory
	cut atomic.Value // that address, or ""
}

func (c *cuttable) dialer(*identity.Identity, ...identity.Role) wire.Dialer {
	return func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := memnet.Dial(ctx, address)
		if err != nil {
			return nil, err
		}
		return cuttableConn{conn, func() bool { return c.cut.Load() == address }}, nil
	}
}

type cuttableConn struct {
	net.Conn
	isCut func() bool
}

func (c cuttableConn) Write(p []byte) (int, error) {
	if c.isCut() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// spreadChunks is enough for each drive to be the primary of some chunk.
const spreadChunks = 16

// A streamFleet has the volume /v of ann, whose client knows only one follower, as if a balancer always chose that.
type streamFleet struct {
	*fleet
	follower int
	ann      *client.Client
}

func startStreamFleet(t *testing.T) *streamFleet {
	f := &streamFleet{fleet: startFleetWith(t, Server{network: new(cuttable)}, nil)}
	f.follower = (f.leader() + 1) % len(f.servers)

	newToken := func(request client.CreateTokenRequest) (secret string) {
		secret, request.Hash = client.NewToken()
		succeed(t, f.users.CreateToken(t.Context(), request))
		return secret
	}
	f.users.Token = newToken(client.CreateTokenRequest{For: "root", Admin: true})
	f.ann = clientOf(t, []address.Server{f.addresses[f.follower]})
	f.ann.Token = newToken(client.CreateTokenRequest{For: "ann", Data: true})

	succeed(t, f.ann.CreateFile(t.Context(), client.CreateFileRequest{User: "ann", File: "/v", Size: 1}))
	return f
}

// cut cuts a server off from an address. The empty address restores the link.
func (f *streamFleet) cut(server int, address string) {
	f.servers[server].server.network.(*cuttable).cut.Store(address)
}

func (f *streamFleet) open(t *testing.T) *volumeio.Volume {
	v, err := volumeio.Open(t.Context(), f.ann, volumeio.Options{User: "ann", File: "/v"})
	succeed(t, err)
	return v
}

// spread writes a byte to the start of many chunks.
func spread(t *testing.T, v io.WriterAt, b byte) {
	for i := range int64(spreadChunks) {
		_, err := v.WriteAt([]byte{b}, i*chunk.Size)
		succeed(t, err)
	}
}

func (f *streamFleet) snapshot(t *testing.T) (id string) {
	id, err := f.ann.CreateSnapshot(t.Context(), client.CreateSnapshotRequest{User: "ann", File: "/v", Name: "s"})
	succeed(t, err)
	return id
}

func (f *streamFleet) download(t *testing.T, id, ranges string) io.ReadCloser {
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, f.ann.URLs()[0]+"/data/snapshots/"+id, nil)
	succeed(t, err)
	r.Header.Set("Authorization", "Bearer "+f.ann.Token)
	r.Header.Set("Range", "bytes="+ranges)

	reply, err := (&http.Client{Transport: f.ann.HTTP.Transport}).Do(r)
	succeed(t, err)
	t.Cleanup(func() { reply.Body.Close() })
	if reply.StatusCode != http.StatusPartialContent {
		t.Fatalf("the download has status %d", reply.StatusCode)
	}
	return reply.Body
}

// checkConditionalReads fetches and compares the blocks of the snapshot to which spread has written b.
func (f *streamFleet) checkConditionalReads(t *testing.T, b byte) {
	dialer := &tunnel.Dialer{HTTP: f.ann.HTTP, Servers: f.ann.URLs(), Token: f.ann.Token}
	remote, err := nbd.Client{Dialer: dialer, ConditionalReads: true}.Open(t.Context(), "/v@s")
	succeed(t, err)
	defer remote.Close(true)

	const size = 256 << 10
	want := [size]byte{b}
	hash := sha256.Sum256(want[:])
	for i := range int64(spreadChunks) {
		if got, _, err := remote.ReadIfChanged(t.Context(), i*chunk.Size, size, nil); !bytes.Equal(got, want[:]) {
			t.Errorf("chunk %d is wrong: %v", i, err)
		}
		if _, same, err := remote.ReadIfChanged(t.Context(), i*chunk.Size, size, &hash); !same {
			t.Errorf("chunk %d differs from its copy: %v", i, err)
		}
	}
}

// findings returns the texts of one of doctor's checks.
func (f *streamFleet) findings(t *testing.T, check string) (texts []string) {
	for _, found := range doctor.Judge(overview.Ask(t.Context(), f.users)) {
		if found.Check == check {
			texts = append(texts, found.What)
		}
	}
	return texts
}

func TestStreamsBypassACutLink(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startStreamFleet(t)
		v := f.open(t)
		spread(t, v, 1)

		drive := f.first.String()
		f.cut(f.follower, drive)
		began := time.Now()
		spread(t, v, 2)
		if took := time.Since(began); took > 30*time.Second {
			t.Errorf("the writes took %v", took)
		}
		f.await("a finding about the link", func() bool {
			return slices.ContainsFunc(f.findings(t, "server-links"), func(what string) bool {
				return strings.Contains(what, f.members[f.follower].ID) && strings.Contains(what, drive)
			})
		})

		f.snapshot(t)
		f.checkConditionalReads(t, 2)

		// The detour dies while it serves the disk.
		watch, err := f.users.GetWatch(t.Context(), client.WatchRequest{})
		succeed(t, err)
		detour := slices.IndexFunc(f.members, func(m address.Member) bool { return m.ID == watch.Streams[0].Detour })
		f.stop(&f.servers[detour])
		spread(t, v, 3)
		f.startServer(detour)

		f.cut(f.follower, "")
		f.await("the end of the finding", func() bool { return f.findings(t, "server-links") == nil })
		got := make([]byte, 1)
		for i := range int64(spreadChunks) {
			if _, err := v.ReadAt(got, i*chunk.Size); err != nil || got[0] != 3 {
				t.Errorf("chunk %d has %d: %v", i, got, err)
			}
		}
		succeed(t, v.Close())
	})
}

func TestDownloadBypassesACutLink(t *testing.T) {
	virtual(t, func(t *testing.T) {
		f := startStreamFleet(t)
		v := f.open(t)
		spread(t, v, 7)
		succeed(t, v.Close())
		body := f.download(t, f.snapshot(t), "0-")

		want, got := make([]byte, chunk.Size), make([]byte, chunk.Size)
		want[0] = 7
		began := time.Now()
		for i := range spreadChunks {
			if _, err := io.ReadFull(body, got); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("chunk %d is wrong: %v", i, err)
			}
			f.cut(f.follower, f.first.String())
		}
		if took := time.Since(began); took < time.Second || took > 30*time.Second {
			t.Errorf("the download has waited for %v", took)
		}
	})
}

// The disk's own timeout runs only while it is disconnected.
func TestDiskIsRefusedWhileNoServerReachesItsDrive(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startStreamFleet(t)
		succeed(t, f.ann.CreateFile(t.Context(), client.CreateFileRequest{User: "ann", File: "/other", Size: 1}))
		disks := nbd.Client{Dialer: &tunnel.Dialer{HTTP: f.ann.HTTP, Servers: f.ann.URLs(), Token: f.ann.Token}}
		reserve := func(path string) (export string) {
			r, err := f.ann.CreateReservation(t.Context(), client.CreateReservationRequest{User: "ann", File: path, Machine: "m", Device: path})
			succeed(t, err)
			return r.Export()
		}
		export := reserve("/v")
		disk, err := disks.Open(t.Context(), export+"//connection=1")
		succeed(t, err)
		defer disk.Close(false)
		other, err := disks.Open(t.Context(), reserve("/other")+"//connection=1")
		succeed(t, err)
		defer other.Close(true)

		for i := range f.servers {
			f.cut(i, f.first.String())
		}
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		for i := int64(0); err == nil && i < spreadChunks; i++ {
			err = disk.WriteAt(ctx, []byte{1}, i*chunk.Size)
		}
		if !errors.Is(err, nbd.ErrShutdown) {
			t.Fatalf("the write ends with %v", err)
		}

		time.Sleep(time.Minute)
		if _, err := disks.Open(t.Context(), export+"//connection=2"); !errors.Is(err, nbd.ErrShutdown) {
			t.Errorf("the next connection gets %v", err)
		}
		if err := other.Flush(t.Context()); err != nil {
			t.Errorf("the other disk gets %v", err)
		}

		for i := range f.servers {
			f.cut(i, "")
		}
		f.await("the disk to be accepted", func() bool {
			again, err := disks.Open(t.Context(), export+"//connection=3")
			return err == nil && again.Close(true) == nil
		})
	})
}

func TestSlowDownloadBlocksNoCommand(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startStreamFleet(t)
		body := f.download(t, f.snapshot(t), "0-")
		attachments := func() int {
			reply, err := f.users.ListAttachments(t.Context(), client.ListAttachmentsRequest{})
			succeed(t, err)
			return len(reply.Attachments)
		}

		succeed(t, f.ann.DeleteSnapshot(t.Context(), client.DeleteSnapshotRequest{User: "ann", File: "/v", Name: "s", Deferred: true}))
		f.download(t, f.snapshot(t), "0-") // the name is free
		time.Sleep(time.Minute)
		if _, err := io.CopyN(io.Discard, body, 8<<20); err != nil || attachments() != 2 {
			t.Fatalf("the download of the deleted snapshot has ended: %v", err)
		}

		succeed(t, f.users.ChangeOwner(t.Context(), client.ChangeOwnerRequest{File: "/v", Owner: "bob"}))
		time.Sleep(10 * time.Second)
		if n, err := io.CopyN(io.Discard, body, 8<<20); err == nil || attachments() != 0 {
			t.Errorf("the former owner has read %d more bytes, and has %d attachments", n, attachments())
		}
	})
}

func TestShortRangesKeepTheRateLimit(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startStreamFleet(t)
		id := f.snapshot(t)
		succeed(t, f.users.LimitFile(t.Context(), client.LimitFileRequest{User: "ann", File: "/v", Limit: client.Limit{Bandwidth: 1 << 20}}))

		began := time.Now()
		for range 20 {
			_, err := io.Copy(io.Discard, f.download(t, id, "0-524287"))
			succeed(t, err)
			time.Sleep(10 * time.Millisecond) // the attachment ends
		}
		if took := time.Since(began); took < 8*time.Second {
			t.Errorf("10 MiB at 1 MiB/s took %v", took)
		}
	})
}

func TestRefusedStreamsAreReported(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startStreamFleet(t)
		dialer := &tunnel.Dialer{HTTP: f.ann.HTTP, Servers: f.ann.URLs(), Token: f.ann.Token}
		var open []net.Conn
		for conn, err := dialer.Dial(t.Context()); err == nil; conn, err = dialer.Dial(t.Context()) {
			open = append(open, conn)
		}
		for _, conn := range open {
			conn.Close()
		}

		f.await("a finding", func() bool { return strings.Contains(strings.Join(f.findings(t, "stream-limits"), ""), "of ann") })
	})
}
