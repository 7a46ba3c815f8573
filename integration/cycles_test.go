package integration

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/nbd"
)

var cloneCycles = flag.Int64("clone-cycles", 100, "number of clones that TestCloneCycles creates, verifies and deletes")

// levelCycles is the number of cycles of which a tenth brings a cluster to its steady state.
const levelCycles = 20_000

// Jobs clone a volume through the balancer, while leaders die and a server joins and leaves. Every clone
// must have the right data, and all its space must come back, also if its job abandons it.
func TestCloneCycles(t *testing.T) {
	need(t, "haproxy")
	t.Parallel()
	r := startRoles(t)
	ctx, cancel := context.WithCancel(testContext(t, 3*time.Minute+time.Duration(*cloneCycles)*200*time.Millisecond))
	var workers sync.WaitGroup
	defer workers.Wait()
	defer cancel()

	jobs := cloneJobs{api: client.New(r.startBalancer()), gateway: nbd.Client{Address: r.address(nbdOffset)}}
	checksLevel := *cloneCycles >= levelCycles
	if checksLevel {
		jobs.api.HTTP.Transport = withoutKeys{jobs.api.HTTP.Transport}
	}
	r.awaitLabels(ctx, jobs.api)
	if err := jobs.createOrigin(ctx); err != nil {
		t.Fatal(err)
	}

	// The first tenth fills the caches and the bounded histories.
	var begun atomic.Int64
	startJobs := func(more func() bool) {
		for range 8 {
			workers.Go(func() {
				for more() && ctx.Err() == nil {
					number := begun.Add(1)
					if err := jobs.cycle(ctx, number); err != nil {
						t.Errorf("cycle %d: %v", number, err)
						cancel()
					}
				}
			})
		}
	}
	startJobs(func() bool { return begun.Load() < *cloneCycles/10 })
	workers.Wait()
	var early footprint
	if checksLevel {
		early = r.footprint(ctx)
	}

	// The jobs continue until the last fault is over.
	var faultsOver atomic.Bool
	startJobs(func() bool { return begun.Load() < *cloneCycles || !faultsOver.Load() })
	faults := []func(context.Context){r.restartLeader, r.joinAndLeave, r.restartLeader}
	for i, fault := range faults {
		due := *cloneCycles * int64(i+1) / int64(len(faults)+1)
		r.await(ctx, "further cycles", func() (bool, error) { return begun.Load() >= due, nil })
		fault(ctx)
	}
	faultsOver.Store(true)
	workers.Wait()

	t.Logf("%d cycles", begun.Load())
	if early != nil {
		r.footprint(ctx).expectLevel(t, early)
	}

	r.await(ctx, "the abandoned clones to expire", func() (bool, error) {
		reply, err := jobs.api.ListLabeled(ctx, client.ListLabeledRequest{User: user, Label: "job"})
		return len(reply.FileInfos) == 0, err
	})
	for f, err := range jobs.api.Files(ctx, user, "/RecycleBin") {
		if err := errors.Join(err, jobs.api.DeleteFile(ctx, client.DeleteFileRequest{User: user, File: f.File})); err != nil {
			t.Fatal(err)
		}
	}
	r.remove(ctx, jobs.api, "/origin")
	r.await(ctx, "the space to be reclaimed", func() (bool, error) { return r.taken() == 0, nil })
}

// withoutKeys removes the idempotency keys from requests. The servers keep the last 100,000 keys, which is more than
// levelCycles send. So their table would grow during the whole test, and hide a leak. Package fsm tests its bound.
type withoutKeys struct{ next http.RoundTripper }

func (w withoutKeys) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Del("Idempotency-Key")
	return w.next.RoundTrip(r)
}

// awaitLabels waits until a new cluster has raised its format to one with labels and expiry.
func (r *roles) awaitLabels(ctx context.Context, api *client.Client) {
	r.await(ctx, "the newest format", func() (bool, error) {
		_, err := api.ListLabeled(ctx, client.ListLabeledRequest{User: user, Label: "job"})
		return err == nil, nil
	})
}

// restartLeader kills the leader, and starts it again.
func (r *roles) restartLeader(ctx context.Context) {
	leader := r.leader(ctx)
	r.servers[leader].Kill()
	r.startServer(leader)
	r.awaitServer(leader)
}

// joinAndLeave adds a fourth server, and removes it again.
func (r *roles) joinAndLeave(ctx context.Context) {
	server := "s3=" + r.address(3)
	r.start("server", "--id=s3", "--data="+filepath.Join(r.dir, "server3"), "--server="+server, "--join="+r.address(0))
	r.awaitServer(3)

	for _, command := range [][]string{{"cluster", "join", server, "--wait"}, {"cluster", "leave", "s3"}} {
		if _, err := run(ctx, r.dir, binary, append(command, "--servers="+r.address(0))...); err != nil {
			r.t.Fatal(err)
		}
	}
}

// cloneJobs acts like CI jobs that each need a clone of /origin.
type cloneJobs struct {
	api     *client.Client
	gateway nbd.Client
}

// jobBlock returns the block that a job writes. The origin has that of job 0.
func jobBlock(number int64) []byte { return bytes.Repeat(fmt.Appendf(nil, "%8d", number), 512) }

func (j cloneJobs) createOrigin(ctx context.Context) error {
	if err := j.api.CreateFile(ctx, client.CreateFileRequest{User: user, File: "/origin", Size: 1}); err != nil {
		return err
	}
	return j.replaceBlocks(ctx, "/origin", make([]byte, 4096), jobBlock(0))
}

// cycle clones a new snapshot, and deletes that snapshot before it uses the clone.
func (j cloneJobs) cycle(ctx context.Context, number int64) error {
	name := fmt.Sprint("job", number)
	path := "/" + name
	if _, err := j.api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: user, File: "/origin", Name: name}); err != nil {
		return err
	}
	clone, err := j.api.CloneVolume(ctx, client.CloneRequest{User: user, File: "/origin", Name: name, Destination: path, Label: "job", ExpiresIn: 3600})
	if err != nil {
		return err
	}
	if err := j.api.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: user, File: "/origin", Name: name, Deferred: true}); err != nil {
		return err
	}

	if err := j.replaceBlocks(ctx, path, jobBlock(0), jobBlock(number)); err != nil {
		return err
	}

	if abandoned := number <= 3; abandoned {
		return j.api.SetExpiry(ctx, client.SetExpiryRequest{User: user, File: path, ExpiresIn: 1})
	}
	return onceDetached(ctx, path, func() error {
		return j.api.DeleteFile(ctx, client.DeleteFileRequest{User: user, File: path, ID: clone.ID, Permanent: true})
	})
}

// replaceBlocks writes the first block of four chunks of a volume, and checks their content before and after.
func (j cloneJobs) replaceBlocks(ctx context.Context, path string, old, next []byte) (err error) {
	var disk *nbd.Remote
	var refusal error
	if err := wait(ctx, "the gateway to open "+path, func() (bool, error) {
		disk, refusal = j.gateway.Open(ctx, path)
		return refusal == nil, nil
	}); err != nil {
		return errors.Join(err, refusal)
	}
	defer func() { err = errors.Join(err, disk.Close(true)) }()

	expect := func(off int64, want []byte) error {
		got, err := disk.Read(ctx, off, int64(len(want)))
		if err == nil && !bytes.Equal(got, want) {
			return fmt.Errorf("%s has %.16q, want %.16q", path, got, want)
		}
		return err
	}
	for off := int64(0); off < 4*chunk.Size && err == nil; off += chunk.Size {
		err = errors.Join(expect(off, old), disk.WriteAt(ctx, next, off), expect(off, next))
	}
	return err
}
