package role

import (
	"bytes"
	"context"
	"errors"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// startWithVolume starts a cluster that has the volume /v, for a test that ends within
// patience. It returns the control addresses of the cluster's servers.
func startWithVolume(t *testing.T) (ctx context.Context, users *client.Client, controls []string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	d, users := startDev(t)
	if err := users.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/v", Size: 1}); err != nil {
		t.Fatal(err)
	}
	for _, s := range d.servers {
		controls = append(controls, s.node.Self().Control)
	}
	return ctx, users, controls
}

// A gateway is partitioned from the metadata servers but not from the chunkservers, and is replaced
// by a new process. Its writes then have no effect.
func TestReplacedGatewayIsFenced(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, users, controls := startWithVolume(t)
	var cut atomic.Bool
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		if cut.Load() && slices.Contains(controls, address) {
			return nil, errors.New("cut off by the test")
		}
		return wire.DialTCP(ctx, address)
	}
	older, err := connectGateway(t, controls, "twice", dial).Attach(ctx, wire.Open{Path: "/v"})
	if err != nil {
		t.Fatal(err)
	}
	ours, theirs := bytes.Repeat([]byte{1}, chunk.BlockSize), bytes.Repeat([]byte{2}, chunk.BlockSize)
	if err := older.WriteAt(ctx, theirs, 0); err != nil {
		t.Fatal(err)
	}
	cut.Store(true)

	newer, err := connectGateway(t, controls, "twice", nil).Attach(ctx, wire.Open{Path: "/v"})
	if err != nil {
		t.Fatal(err)
	}
	if err := newer.WriteAt(ctx, ours, 0); err != nil {
		t.Fatal(err)
	}
	// The newer one has written to another copyset: that this one refuses is
	// not owed to its token.
	if err := older.WriteAt(ctx, theirs, chunk.Size); !errors.Is(err, volume.ErrDetached) {
		t.Errorf("a write of the replaced gateway: %v", err)
	}
	if got, err := newer.Read(ctx, 0, chunk.BlockSize); err != nil || !bytes.Equal(got, ours) {
		t.Errorf("the newer gateway reads %.4x..., error %v", got, err)
	}
	if err := newer.Close(ctx); err != nil {
		t.Error(err)
	}
	if err := users.DeleteFile(ctx, client.DeleteFileRequest{User: "ann", File: "/v"}); err != nil {
		t.Errorf("after both are gone: %v", err)
	}
}

// A gateway that reads a snapshot is partitioned from the metadata servers. After the snapshot is
// deleted and purged, the gateway does not return other data in its place.
func TestNothingIsReadOfADeletedSnapshot(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, users, controls := startWithVolume(t)
	write := func(with byte) {
		t.Helper()
		v, err := connectGateway(t, controls, "writer", nil).Attach(ctx, wire.Open{Path: "/v"})
		if err == nil {
			err = errors.Join(v.WriteAt(ctx, bytes.Repeat([]byte{with}, chunk.BlockSize), 0), v.Close(ctx))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	write(1)
	if _, err := users.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "ann", File: "/v", Name: "s"}); err != nil {
		t.Fatal(err)
	}
	write(2)

	cut, cutOff := context.WithCancel(ctx)
	defer cutOff()
	reader, err := connectGateway(t, controls, "reader", func(ctx context.Context, address string) (net.Conn, error) {
		if !slices.Contains(controls, address) {
			return wire.DialTCP(ctx, address)
		}
		nc, err := wire.DialTCP(ctx, address)
		if err == nil {
			context.AfterFunc(cut, func() { nc.Close() })
		}
		return nc, errors.Join(err, cut.Err())
	}).Attach(ctx, wire.Open{Path: "/v", Snapshot: "s"})
	if err != nil {
		t.Fatal(err)
	}
	if got, err := reader.Read(ctx, 0, 1); err != nil || got[0] != 1 {
		t.Fatalf("the snapshot holds %v, error %v", got, err)
	}
	cutOff()
	if err := users.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: "ann", File: "/v", Name: "s"}); err != nil {
		t.Fatal(err)
	}
	polltest.Await(t, "the snapshot to be gone", func() bool {
		left, err := users.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: "ann", File: "/v"})
		return err == nil && left.TotalCount == 0
	})
	brief, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if got, err := reader.Read(brief, 0, 1); err == nil {
		t.Errorf("the deleted snapshot is read, and holds %v", got)
	}
}

// A client disconnects while its write is stuck. Another gateway can still attach the volume.
func TestVolumeWithStuckWriteIsReleased(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, _, controls := startWithVolume(t)
	var stuck atomic.Bool
	first, err := connectGateway(t, controls, "first", func(ctx context.Context, address string) (net.Conn, error) {
		nc, err := wire.DialTCP(ctx, address)
		if err == nil && !slices.Contains(controls, address) {
			nc = swallower{nc, &stuck}
		}
		return nc, err
	}).Attach(ctx, wire.Open{Path: "/v"})
	if err != nil {
		t.Fatal(err)
	}
	block := make([]byte, chunk.BlockSize)
	if err := first.WriteAt(ctx, block, 0); err != nil {
		t.Fatal(err)
	}
	stuck.Store(true)
	brief, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
	defer cancel()
	if err := first.WriteAt(brief, block, 0); err == nil {
		t.Error("written to chunkservers that got nothing")
	}
	if err := first.Close(brief); err == nil {
		t.Error("detached with a write in flight")
	}
	second := connectGateway(t, controls, "second", nil)
	for {
		v, err := second.Attach(ctx, wire.Open{Path: "/v"})
		if err == nil {
			err = v.WriteAt(ctx, block, 0)
		}
		if !errors.Is(err, wire.ErrOccupied) {
			if err != nil {
				t.Error(err)
			}
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// swallower is a connection that drops writes while it is stuck.
type swallower struct {
	net.Conn
	stuck *atomic.Bool
}

func (s swallower) Write(p []byte) (int, error) {
	if s.stuck.Load() {
		return len(p), nil
	}
	return s.Conn.Write(p)
}
