package role

import (
	"bytes"
	"context"
	"fmt"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// Concurrent snapshots share the writer's cuts. Each must have the write that preceded its request, and not the one
// that followed its reply, also while the others are purged.
func TestConcurrentSnapshotsOfOneWriter(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	f := startFleet(t, nil)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	polltest.Await(t, "the newest format", func() bool {
		_, err := f.users.ListLabeled(ctx, client.ListLabeledRequest{User: "ann", Label: "any"})
		return err == nil
	})
	if err := f.users.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/v", Size: 1}); err != nil {
		t.Fatal(err)
	}
	head, err := f.session.Attach(ctx, wire.Open{Path: "/v"})
	if err != nil {
		t.Fatal(err)
	}

	// The block at offset is filled with the round's number when the round begins.
	round := func(offset uint64, number byte) error {
		name := fmt.Sprintf("s%d-%d", offset, number)
		if _, err := f.users.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "ann", File: "/v", Name: name}); err != nil {
			return err
		}
		if err := head.WriteAt(ctx, bytes.Repeat([]byte{number + 1}, chunk.BlockSize), offset); err != nil {
			return err
		}

		snapshot, err := f.session.Attach(ctx, wire.Open{Path: "/v", Snapshot: name})
		if err != nil {
			return err
		}
		defer snapshot.Close(ctx)
		block, err := snapshot.Read(ctx, offset, chunk.BlockSize)
		if err != nil {
			return err
		}
		if block[0] != number {
			return fmt.Errorf("snapshot %s has the block of round %d", name, block[0])
		}
		return f.users.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: "ann", File: "/v", Name: name})
	}

	const jobs, rounds = 12, 8
	var running errgroup.Group
	for job := range uint64(jobs) {
		running.Go(func() error {
			for number := range byte(rounds) {
				if err := round(job*chunk.BlockSize, number); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if err := running.Wait(); err != nil {
		t.Fatal(err)
	}
}
