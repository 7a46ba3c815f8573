package integration

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// Clients reset their clones without a pause, so each leader dies in the middle of some resets. Every call must succeed,
// and must replace exactly one clone. The first clone of each client must keep its data in the recycle bin.
func TestKilledLeaderDuringResets(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	const resetsBetweenKills = 40
	r := startRoles(t)
	ctx := testContext(t, time.Minute+time.Duration(*leaderKills)*30*time.Second)
	jobs := cloneJobs{api: client.New(r.address(0), r.address(1), r.address(2)), gateway: nbd.Client{Address: r.address(nbdOffset)}}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	r.awaitLabels(ctx, jobs.api)
	must(jobs.createOrigin(ctx))
	_, err := jobs.api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: user, File: "/origin", Name: "seed"})
	must(err)
	branches := make([]*branch, 8)
	for i := range branches {
		branches[i] = &branch{cloneJobs: jobs, path: fmt.Sprint("/branch", i), block: jobBlock(int64(i + 1))}
		must(branches[i].create(ctx))
	}

	var resets atomic.Int64
	var killsOver atomic.Bool
	var workers sync.WaitGroup
	stop := func() { killsOver.Store(true); workers.Wait() }
	defer stop()
	for _, b := range branches {
		workers.Go(func() {
			for more := true; more; more = !killsOver.Load() {
				if err := b.reset(ctx); err != nil {
					t.Errorf("reset %s: %v", b.path, err)
					return
				}
				resets.Add(1)
			}
		})
	}

	for range *leaderKills {
		due := resets.Load() + resetsBetweenKills
		r.await(ctx, "further resets", func() (bool, error) { return resets.Load() >= due || t.Failed(), nil })
		r.restartLeader(ctx)
	}
	stop()

	recycled := make(map[string]string) // paths by ID
	for f, err := range jobs.api.Files(ctx, user, client.RecycleBin) {
		must(err)
		recycled[f.ID] = f.File
	}
	if int64(len(recycled)) != resets.Load() {
		t.Fatalf("%d resets have deleted %d clones", resets.Load(), len(recycled))
	}
	for _, b := range branches {
		must(b.replaceBlocks(ctx, b.path, jobBlock(0), b.block))
		must(b.undo(ctx, recycled[b.firstID]))
		must(b.replaceBlocks(ctx, b.path, b.block, b.block))
	}
}

// A branch is a clone of /origin@seed that a client resets again and again.
type branch struct {
	cloneJobs
	path        string
	block       []byte // written to the first clone
	firstID, id string // of the first clone and of the present one
}

func (b *branch) create(ctx context.Context) error {
	clone, err := b.api.CloneVolume(ctx, client.CloneRequest{User: user, File: "/origin", Name: "seed", Destination: b.path})
	if err != nil {
		return err
	}

	b.firstID, b.id = clone.ID, clone.ID
	return b.replaceBlocks(ctx, b.path, jobBlock(0), b.block)
}

func (b *branch) reset(ctx context.Context) error {
	return onceDetached(ctx, b.path, func() error {
		clone, err := b.api.ResetClone(ctx, client.ResetCloneRequest{User: user, File: b.path, ID: b.id})
		if err == nil {
			b.id = clone.ID
		}
		return err
	})
}

// undo replaces the present clone with the deleted one at a path in the recycle bin.
func (b *branch) undo(ctx context.Context, recycled string) error {
	err := onceDetached(ctx, b.path, func() error {
		return b.api.DeleteFile(ctx, client.DeleteFileRequest{User: user, File: b.path, ID: b.id})
	})
	return errors.Join(err, b.api.RestoreFile(ctx, client.RestoreFileRequest{User: user, File: recycled}))
}

// onceDetached repeats a request while a volume counts as attached, because its gateway is still looking for the leader.
func onceDetached(ctx context.Context, path string, request func() error) error {
	return wait(ctx, "the gateway to release "+path, func() (bool, error) {
		err := request()
		if client.Refused(err, client.Occupied) {
			return false, nil
		}
		return true, err
	})
}
