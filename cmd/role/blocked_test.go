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
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// blockedFleet is a cluster in which chunkserver 1 slowly resyncs 3, after 2 has failed. Until then, the
// volumes /v and /other were written with data.
type blockedFleet struct {
	*fleet
	data   []byte
	writer *volume.Volume // of /v
	cut    atomic.Bool    // keeps its gateway from reconnecting to the leader
}

func startBlocked(t *testing.T) *blockedFleet {
	f := &blockedFleet{data: bytes.Repeat([]byte("data"), chunk.Size/4)}
	f.fleet = startFleet(t, func(s *fsm.Settings) { s.Retention = 0 })
	controls, dial := address.Controls(f.addresses), dialerOf(t)
	session := connectGateway(t, controls, "twice", func(ctx context.Context, address string) (net.Conn, error) {
		if f.cut.Load() && slices.Contains(controls, address) {
			return nil, errors.New("cut off by the test")
		}
		return dial(ctx, address)
	})
	f.awaitWhole()
	f.stop(&f.chunkservers[2])
	for _, path := range []string{"/other", "/v"} {
		err := f.users.CreateFile(t.Context(), client.CreateFileRequest{User: "ann", File: path, Size: 1})
		if err == nil && f.writer != nil {
			err = f.writer.Close(t.Context())
		}
		if err == nil {
			f.writer, err = session.Attach(t.Context(), wire.Open{Path: path})
		}
		if err == nil {
			err = f.writer.WriteAt(t.Context(), f.data, 0)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	f.limitRebuild(1 << 20)
	f.stop(&f.chunkservers[1])
	f.startChunkserver(2)
	began := time.Now()
	f.await("the resyncs to start", func() bool {
		return f.every(func(set chunk.Copyset) bool { return set.Member(3).State != chunk.Out })
	})
	if waited := time.Since(began); waited > 30*time.Second {
		t.Errorf("the resyncs started after %v of virtual time", waited)
	}
	return f
}

func (f *fleet) limitRebuild(rate uint64) {
	if _, err := f.servers[f.leader()].server.node.Apply(f.t.Context(), fsm.LimitRebuild{Rebuild: rate}); err != nil {
		f.t.Fatal(err)
	}
}

// awaitWritable waits until all copysets have the given chunkservers in sync.
func (f *fleet) awaitWritable(a, b chunk.ChunkserverID) {
	f.await("two in-sync members", func() bool {
		return f.every(func(set chunk.Copyset) bool {
			return set.Member(a).State == chunk.InSync && set.Member(b).State == chunk.InSync
		})
	})
}

// The only in-sync chunkserver fences a writer and purges a volume, and fails during the resync. The
// cluster continues from the chunkserver that failed before. The check of the stores at the end finds
// data of the purged volume, if any is left.
func TestContinueFromCurrentReplica(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f, ctx := startBlocked(t), t.Context()
		f.cut.Store(true)
		newer, err := connectGateway(t, address.Controls(f.addresses), "twice", nil).Attach(ctx, wire.Open{Path: "/v"})
		if err == nil {
			err = f.users.DeleteFile(ctx, client.DeleteFileRequest{User: "ann", File: "/other"})
		}
		if err != nil {
			t.Fatal(err)
		}
		f.await("the purge", f.idle)
		if f.every(func(set chunk.Copyset) bool { return !set.HasCurrent() }) {
			t.Fatal("the resyncs have ended too early")
		}

		f.stop(&f.chunkservers[0])
		f.startChunkserver(1)
		f.limitRebuild(0)
		f.awaitWritable(2, 3)
		if err := f.writer.WriteAt(ctx, make([]byte, chunk.BlockSize), 0); !errors.Is(err, volume.ErrDetached) {
			t.Errorf("a write of the replaced gateway: %v", err)
		}
		if got, err := newer.Read(ctx, 0, uint64(len(f.data))); err != nil || !bytes.Equal(got, f.data) {
			t.Errorf("the volume reads as %.8q..., error %v", got, err)
		}
		f.await("the purge to be repeated", f.idle)
		f.startChunkserver(0)
		f.awaitWhole()
	})
}

// The chunkserver that failed returns before the resync would end, which takes 16 s for each volume.
func TestCurrentReplicaCatchesUp(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startBlocked(t)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		f.startChunkserver(1)
		if err := f.writer.WriteAt(ctx, f.data, 0); err != nil {
			t.Errorf("a write after its return: %v", err)
		}
		f.limitRebuild(0)
		f.awaitWhole()
	})
}
