package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/internal/launch"
)

// TestKubelet makes the calls of the sidecars and the kubelet for the life cycle
// of a claim, with real disks. It kills the driver during each call and then
// repeats the call. "make test-kubernetes" uses a real Kubernetes.
func TestKubelet(t *testing.T) {
	need(t, "nbdfuse", "qemu-nbd", "losetup", "mkfs.xfs")
	testneed.Root(t)
	t.Parallel()
	if !isolate(t) {
		return
	}
	k := newKubelet(t)
	const gib = 1 << 30
	use := &csi.VolumeCapability{
		AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{FsType: "xfs"}}, // xfs grows without CAP_SYS_RESOURCE
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER},
	}
	node := step(k, driver.NodeGetInfo, &csi.NodeGetInfoRequest{}).NodeId
	create := func(name string, size int64, from *csi.VolumeContentSource) string {
		t.Helper()
		made := step(k, driver.CreateVolume, &csi.CreateVolumeRequest{
			Name: name, CapacityRange: &csi.CapacityRange{RequiredBytes: size}, VolumeCapabilities: []*csi.VolumeCapability{use}, VolumeContentSource: from,
		}).Volume
		if made.CapacityBytes != size {
			t.Errorf("%s has %d bytes, want %d", name, made.CapacityBytes, size)
		}
		return made.VolumeId
	}
	// begin and end make the calls for the start and the end of a pod.
	staging := func(volume string) string { return filepath.Join(k.dir, "staging", filepath.Base(volume)) }
	target := func(volume string) string { return filepath.Join(k.dir, "pods", filepath.Base(volume), "mount") }
	begin := func(volume string) (dir string) {
		t.Helper()
		step(k, driver.ControllerPublishVolume, &csi.ControllerPublishVolumeRequest{VolumeId: volume, NodeId: node, VolumeCapability: use})
		step(k, driver.NodeStageVolume, &csi.NodeStageVolumeRequest{VolumeId: volume, StagingTargetPath: staging(volume), VolumeCapability: use})
		step(k, driver.NodePublishVolume, &csi.NodePublishVolumeRequest{VolumeId: volume, StagingTargetPath: staging(volume), TargetPath: target(volume), VolumeCapability: use})
		return target(volume)
	}
	end := func(volume string) {
		t.Helper()
		step(k, driver.NodeUnpublishVolume, &csi.NodeUnpublishVolumeRequest{VolumeId: volume, TargetPath: target(volume)})
		step(k, driver.NodeUnstageVolume, &csi.NodeUnstageVolumeRequest{VolumeId: volume, StagingTargetPath: staging(volume)})
		step(k, driver.ControllerUnpublishVolume, &csi.ControllerUnpublishVolumeRequest{VolumeId: volume, NodeId: node})
	}

	db := create("db", gib, nil)
	k.write(begin(db), "first")
	snapshot := step(k, driver.CreateSnapshot, &csi.CreateSnapshotRequest{Name: "monday", SourceVolumeId: db}).Snapshot.SnapshotId
	k.write(target(db), "second")

	// A --fuse disk and its file system grow only at the next attach. Until then,
	// FailedPrecondition makes the kubelet start other pods anyway.
	grown := step(k, driver.ControllerExpandVolume, &csi.ControllerExpandVolumeRequest{VolumeId: db, CapacityRange: &csi.CapacityRange{RequiredBytes: 2 * gib}})
	if grown.CapacityBytes != 2*gib || !grown.NodeExpansionRequired {
		t.Errorf("grown: %v", grown)
	}
	if _, err := k.driver.NodeExpandVolume(t.Context(), &csi.NodeExpandVolumeRequest{VolumeId: db, VolumePath: target(db)}); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("NodeExpandVolume of an attached --fuse disk: %v, want FailedPrecondition", err)
	}
	if _, err := k.driver.NodeStageVolume(t.Context(), &csi.NodeStageVolumeRequest{VolumeId: db, StagingTargetPath: staging(db), VolumeCapability: use}); err != nil {
		t.Errorf("staged again: %v", err)
	}
	end(db)
	k.has(begin(db), "second", 2*gib)
	step(k, driver.NodeExpandVolume, &csi.NodeExpandVolumeRequest{VolumeId: db, VolumePath: target(db)})

	// Clones of the snapshot and of the mounted volume.
	was := create("was", 3*gib, &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: snapshot}}})
	is := create("is", 2*gib, &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: db}}})
	k.has(begin(was), "first", 3*gib)
	k.has(begin(is), "second", 2*gib)

	step(k, driver.DeleteSnapshot, &csi.DeleteSnapshotRequest{SnapshotId: snapshot})
	for _, volume := range []string{db, was, is} {
		end(volume)
		step(k, driver.DeleteVolume, &csi.DeleteVolumeRequest{VolumeId: volume})
	}
	k.gone()
}

// kubelet runs the driver as a process and calls it.
type kubelet struct {
	t       *testing.T
	cluster *Cluster
	dir     string
	random  *rand.Rand

	process *launch.Process // the driver's
	conn    *grpc.ClientConn
	driver  driver
}

// driver combines the clients of the driver's services.
type driver struct {
	csi.ControllerClient
	csi.NodeClient
}

func newKubelet(t *testing.T) *kubelet {
	t.Helper()
	k := &kubelet{t: t, dir: t.TempDir(), random: testseed.Rand(t, 0)}
	beginAllSmall(t, k.dir)
	var err error
	if k.cluster, err = Start(context.Background(), binary, k.dir); err != nil { // t.Context ends before disks are detached
		t.Fatal(err)
	}
	t.Cleanup(k.cluster.Kill)
	t.Cleanup(k.detach)
	k.start()
	t.Cleanup(k.kill)
	return k
}

func (k *kubelet) socket() string { return filepath.Join(k.dir, "csi.sock") }

func (k *kubelet) command(args ...string) *exec.Cmd {
	cmd := exec.Command(binary, args...)
	cmd.Env = append(os.Environ(), "LOCALSNAP_DISKS="+filepath.Join(k.dir, "disks"),
		"LOCALSNAP_USER=k8s", "LOCALSNAP_SERVERS="+k.cluster.Server(0), "LOCALSNAP_GATEWAY="+filepath.Join(k.cluster.dir, "nbd.sock"))
	return cmd
}

func (k *kubelet) start() {
	k.t.Helper()
	var err error
	k.process, err = launch.Start(k.command("csi", "--fuse", "--listen="+k.socket()), k.log())
	if err != nil {
		k.t.Fatal(err)
	}
	k.conn, err = grpc.NewClient("unix:"+k.socket(), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true)), grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{BaseDelay: pollInterval, Multiplier: 1, MaxDelay: pollInterval}, MinConnectTimeout: time.Second,
		}))
	if err != nil {
		k.t.Fatal(err)
	}
	k.driver = driver{csi.NewControllerClient(k.conn), csi.NewNodeClient(k.conn)}
}

func (k *kubelet) kill() {
	k.process.Kill()
	k.conn.Close()
}

// detach removes the disks that a failed test leaves. I/O to them would block
// once the cluster is gone.
func (k *kubelet) detach() {
	pods, _ := filepath.Glob(filepath.Join(k.dir, "pods/*/mount"))
	for _, dir := range pods {
		_ = unix.Unmount(dir, unix.MNT_DETACH) // most are not mounted
	}
	detachAll(k.t, k.command)
}

// detachAll forcibly detaches the disks that command, which runs localsnap, lists.
func detachAll(t *testing.T, command func(args ...string) *exec.Cmd) {
	var left []struct{ Volume string }
	if out, err := command("attached", "--json").Output(); err != nil || json.Unmarshal(out, &left) != nil {
		t.Errorf("attached: %v, %s", err, out)
	}
	for _, disk := range left {
		if out, err := command("detach", "--force", disk.Volume).CombinedOutput(); err != nil {
			t.Errorf("detach %s: %v\n%s", disk.Volume, err, out)
		}
	}
}

func (k *kubelet) log() string { return filepath.Join(k.dir, "driver.log") }

// stepLimit bounds one call.
const stepLimit = time.Minute

// step kills the driver at a random point of a call, and then makes the call
// twice. The first must complete the work, and the second must return the same reply.
func step[Request any, Reply fmt.Stringer](k *kubelet, call func(driver, context.Context, Request, ...grpc.CallOption) (Reply, error), request Request) Reply {
	k.t.Helper()
	ctx, cancel := context.WithTimeout(k.t.Context(), stepLimit)
	defer cancel()
	interrupted := make(chan struct{})
	go func() {
		defer close(interrupted)
		_, _ = call(k.driver, ctx, request)
	}()
	// Most calls take a few milliseconds, and some take a second.
	time.Sleep(time.Millisecond << k.random.IntN(10))
	k.kill()
	<-interrupted
	k.start()
	var replies [2]Reply
	for i := range replies {
		if err := wait(ctx, "the driver", func() (done bool, err error) {
			replies[i], err = call(k.driver, ctx, request)
			if status.Code(err) == codes.FailedPrecondition { // a new mount namespace of another test briefly holds all mounts
				return false, nil
			}
			return true, err
		}); err != nil {
			k.t.Fatalf("%T, call %d: %v\n%s\n%s", request, i+1, err, Tail(k.log()), Tail(k.cluster.log))
		}
	}
	if first, second := replies[0].String(), replies[1].String(); first != second {
		k.t.Errorf("%T is not idempotent: first reply %s, second reply %s", request, first, second)
	}
	return replies[1]
}

// write writes and fsyncs a file in dir.
func (k *kubelet) write(dir, word string) {
	k.t.Helper()
	f, err := os.Create(filepath.Join(dir, "file"))
	if err == nil {
		_, err = f.WriteString(word)
	}
	if err == nil {
		err = f.Sync()
	}
	if err != nil {
		k.t.Fatal(err)
	}
	f.Close()
}

// has checks the content of the file in dir and the size of its file system.
func (k *kubelet) has(dir, word string, size int64) {
	k.t.Helper()
	got, err := os.ReadFile(filepath.Join(dir, "file"))
	if err != nil || string(got) != word {
		k.t.Errorf("%s has %q, %v, want %q", dir, got, err, word)
	}
	stats, err := k.driver.NodeGetVolumeStats(k.t.Context(), &csi.NodeGetVolumeStatsRequest{VolumeId: "/kubernetes/" + filepath.Base(filepath.Dir(dir)), VolumePath: dir})
	if err != nil || stats.Usage[0].Total < size*9/10 {
		k.t.Errorf("%s: %v, %v, want %d bytes", dir, stats, err, size)
	}
}

// gone checks that no volume, reservation, disk or mount remains.
func (k *kubelet) gone() {
	k.t.Helper()
	ctx, api := k.t.Context(), k.cluster.Client()
	for _, dir := range []string{"/kubernetes", "/RecycleBin"} {
		left, err := api.ListFile(ctx, client.ListFileRequest{User: "k8s", Dir: dir})
		if err != nil {
			k.t.Fatal(err)
		}
		for _, f := range left.FileInfos {
			switch {
			case dir == "/RecycleBin": // purging fails if anything still refers to it
				if err := api.DeleteFile(ctx, client.DeleteFileRequest{User: "k8s", File: f.File}); err != nil {
					k.t.Errorf("%s: %v", f.File, err)
				}
			case f.Type != client.Directory:
				k.t.Errorf("%s still exists", f.File)
			}
		}
	}
	reserved, err := api.GetReservations(ctx, client.ReservationsRequest{User: "k8s"})
	if err != nil || reserved.TotalCount > 0 {
		k.t.Errorf("still reserved: %+v, %v", reserved.Reservations, err)
	}
	if out, err := k.command("attached").CombinedOutput(); err != nil || strings.Count(string(out), "\n") > 1 {
		k.t.Errorf("still attached: %v\n%s", err, out)
	}
	if mounts, err := os.ReadFile("/proc/mounts"); err != nil || strings.Contains(string(mounts), k.dir) {
		k.t.Errorf("still mounted, %v:\n%s", err, mounts)
	}
}
