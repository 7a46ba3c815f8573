package integration

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/launch"
)

// roles is a cluster in which every metadata server, chunkserver and gateway is a separate
// process. It uses the same port layout as Cluster.
type roles struct {
	t       *testing.T
	dir     string
	port    int
	servers [apiServers]*launch.Process
}

const chunkservers = 3

func startRoles(t *testing.T) *roles {
	t.Helper()
	port, err := launch.FreePorts()
	if err != nil {
		t.Fatal(err)
	}
	r := &roles{t: t, dir: t.TempDir(), port: port}
	for i := range r.servers {
		r.printLogOnFailure(r.serverLog(i))
		r.startServer(i)
	}
	for i := range chunkservers {
		beginSmall(t, r.chunks(i))
	}
	r.startRest()
	return r
}

// startRest starts the chunkservers and the gateway.
func (r *roles) startRest() {
	r.t.Helper()
	var addresses []string
	for i := range r.servers {
		addresses = append(addresses, r.address(i))
	}
	servers := "--servers=" + strings.Join(addresses, ",")
	for i := range chunkservers {
		r.start("chunkserver", "--data="+r.chunks(i), "--listen="+r.address(30+i), servers)
	}
	r.start("gateway", "--data="+filepath.Join(r.dir, "gateway"), "--nbd-port="+strconv.Itoa(r.port+nbdOffset), servers)
}

// address returns the address at an offset in the port block.
func (r *roles) address(offset int) string { return fmt.Sprintf("127.0.0.1:%d", r.port+offset) }

func (r *roles) uri(export string) string { return "nbd://" + r.address(nbdOffset) + "/" + export }

func (r *roles) chunks(i int) string { return filepath.Join(r.dir, fmt.Sprint("chunkserver", i)) }

// start starts a process that is killed when the test ends.
func (r *roles) start(args ...string) *launch.Process {
	r.t.Helper()
	return launch.Command(r.t, exec.Command(binary, args...), "")
}

func (r *roles) startServer(i int) {
	r.t.Helper()
	args := []string{"server", fmt.Sprint("--id=s", i), "--data=" + filepath.Join(r.dir, fmt.Sprint("server", i))}
	for j := range r.servers {
		args = append(args, fmt.Sprintf("--server=s%d=%s", j, r.address(j)))
	}

	r.servers[i] = launch.Command(r.t, exec.Command(binary, args...), r.serverLog(i))
}

func (r *roles) serverLog(i int) string { return filepath.Join(r.dir, fmt.Sprintf("server%d.log", i)) }

// printLogOnFailure prints the end of a log file after the test, if that has failed.
func (r *roles) printLogOnFailure(path string) {
	r.t.Cleanup(func() {
		if !r.t.Failed() {
			return
		}
		log, _ := os.ReadFile(path) // a process that did not start has none
		r.t.Logf("%s:\n%s", filepath.Base(path), log[max(0, len(log)-64<<10):])
	})
}

// leader returns the index of the metadata leader.
func (r *roles) leader(ctx context.Context) (leader int) {
	r.t.Helper()
	r.await(ctx, "a leader", func() (bool, error) {
		for i := range r.servers {
			resp, err := http.Get("http://" + r.address(i) + "/leader")
			if err != nil {
				continue
			}
			resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				leader = i
				return true, nil
			}
		}
		return false, nil
	})
	return leader
}

func (r *roles) await(ctx context.Context, what string, look func() (bool, error)) {
	r.t.Helper()
	if err := wait(ctx, what, look); err != nil {
		r.t.Fatal(err)
	}
}

// taken returns the bytes used by the layers of all chunkservers. It excludes the journals,
// which are preallocated.
func (r *roles) taken() (n int64) {
	r.t.Helper()
	for i := range chunkservers {
		info, err := os.Stat(filepath.Join(r.chunks(i), "slots"))
		if err != nil {
			r.t.Fatal(err)
		}
		n += info.Sys().(*syscall.Stat_t).Blocks * 512
	}
	return n
}

var leaderKills = flag.Int("leader-kills", 2, "number of leaders to kill during flattening and purging")

// The leader is killed repeatedly while a clone is being flattened and a snapshot and a volume
// are being deleted. The next leader must finish the work, the clone must have the right data,
// and the space must be reclaimed.
func TestKilledLeader(t *testing.T) {
	needTools(t)
	t.Parallel()
	const size = 32 << 20
	r := startRoles(t)
	ctx := testContext(t, time.Minute+time.Duration(*leaderKills)*30*time.Second)
	api := client.New(r.address(0), r.address(1), r.address(2))
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	image := filepath.Join(r.dir, "image")
	content := make([]byte, size)
	rand.NewChaCha8([32]byte{}).Read(content)
	must(os.WriteFile(image, content, 0o644))
	must(os.Truncate(image, 1<<30))
	must(api.CreateFile(ctx, client.CreateFileRequest{User: user, File: "/v", Size: 1}))
	r.await(ctx, "the gateway to accept the image", func() (bool, error) {
		return nbdcopy(ctx, image, r.uri("/v"), func(int) {}) == nil, nil
	})
	_, err := api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: user, File: "/v", Name: "kept"})
	must(err)
	for round := range *leaderKills {
		clone := fmt.Sprint("/c", round)
		_, err := api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: user, File: "/v", Name: "scrap"})
		must(err)
		must(nbdcopy(ctx, image, r.uri("/v"), func(int) {}))
		_, err = api.Clone(ctx, client.CloneRequest{User: user, File: "/v", Name: "kept", Destination: clone})
		must(err)
		must(api.Flatten(ctx, client.FlattenRequest{User: user, File: clone}))
		must(api.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: user, File: "/v", Name: "scrap"}))
		leader := r.leader(ctx)
		time.Sleep(time.Duration(round*37%100) * time.Millisecond) // kill at a different step in each round
		r.servers[leader].Kill()
		r.await(ctx, "the clone to be flattened", func() (bool, error) {
			reply, err := api.ListFile(ctx, client.ListFileRequest{User: user, File: clone})
			return err == nil && reply.FileInfos[0].Status == client.FileDone, err
		})
		r.await(ctx, "the snapshot to be deleted", func() (bool, error) {
			_, err := api.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: user, File: "/v", Name: "scrap"})
			return client.Refused(err, client.NotExist), nil
		})
		r.startServer(leader)
		_, err = run(ctx, r.dir, "qemu-img", "compare", imageFile(image), nbdImage(clone, filepath.Join(r.dir, "gateway", "nbd.sock")))
		must(err)
		r.remove(ctx, api, clone)
	}
	must(api.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: user, File: "/v", Name: "kept"}))
	if before := r.taken(); before < size*chunkservers {
		t.Errorf("only %d bytes in use before the final deletion", before)
	}
	r.await(ctx, "the snapshots to be deleted", func() (bool, error) {
		reply, err := api.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: user, File: "/v"})
		return err == nil && reply.TotalCount == 0, err
	})
	r.remove(ctx, api, "/v")
	r.await(ctx, "the space to be reclaimed", func() (bool, error) { return r.taken() == 0, nil })
}

// remove deletes and purges a volume.
func (r *roles) remove(ctx context.Context, api *client.Client, file string) {
	r.t.Helper()
	r.await(ctx, "the volume to be detached", func() (bool, error) {
		err := api.DeleteFile(ctx, client.DeleteFileRequest{User: user, File: file})
		if client.Refused(err, client.Occupied) {
			return false, nil
		}
		return err == nil, err
	})
	trash, err := api.ListFile(ctx, client.ListFileRequest{User: user, Dir: "/RecycleBin"})
	if err != nil {
		r.t.Fatal(err)
	}
	for _, f := range trash.FileInfos {
		if err := api.DeleteFile(ctx, client.DeleteFileRequest{User: user, File: f.File}); err != nil {
			r.t.Fatal(err)
		}
	}
}
