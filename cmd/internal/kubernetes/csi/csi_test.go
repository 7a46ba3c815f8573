package csi

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/google/uuid"
	"github.com/kubernetes-csi/csi-test/v5/pkg/sanity"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// TestSanity runs the csi-sanity suite against a real cluster. Block devices and
// mounts are fakes, because they need root.
func TestSanity(t *testing.T) {
	api, _ := apitest.Cluster(t)
	dir := t.TempDir()
	fake := &mounts{bound: make(map[string]string)}
	disks := &apitest.Machine{API: api, User: "k8s", InUse: func(d disk.Disk) bool {
		fake.mu.Lock()
		defer fake.mu.Unlock()
		return slices.Contains(slices.Collect(maps.Values(fake.bound)), d.Mount)
	}}
	d := &Driver{API: api, User: "k8s", Dir: "/kubernetes", Version: "test", Log: slog.New(slog.DiscardHandler), Node: "node1", Disks: disks, Mounts: fake}
	socket := filepath.Join(dir, "csi.sock")
	ctx, cancel := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() { served <- d.Serve(ctx, socket, "") }()

	config := sanity.NewTestConfig()
	config.Address = "unix:" + socket
	config.TargetPath, config.StagingPath = filepath.Join(dir, "target"), filepath.Join(dir, "staging")
	config.TestVolumeSize = 2 * gib
	config.IdempotentCount = 2
	config.TestVolumeMutableParameters = map[string]string{"iops": "5000"}
	sanity.Test(t, config)

	cancel()
	if err := <-served; err != nil {
		t.Error(err)
	}
	if len(disks.Names())+len(fake.bound) > 0 {
		t.Errorf("left behind: %v, %v", disks.Names(), fake.bound)
	}
}

// CreateSnapshot does not list other snapshots if the name ends with a UUID.
func TestSnapshotsAreNotCompared(t *testing.T) {
	t.Parallel()
	taken := false
	cluster := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		well := client.Reply{Message: "well"}
		var reply any = well
		switch q := r.URL.Query(); q.Get("Action") {
		case "GetFileSnapshotInfo":
			if q.Get("Name") == "" {
				t.Errorf("unexpected listing of snapshots: %s", r.URL.RawQuery)
			}
			reply = (client.Reply{Code: client.NotExist, Message: "none"})
			if taken {
				reply = client.SnapshotsReply{Reply: well, TotalCount: 1, Snapshots: []client.Snapshot{{File: "/kubernetes/db", Name: q.Get("Name")}}}
			}
		case "ListFile":
			reply = client.FilesReply{Reply: well, FileInfos: []client.FileInfo{{File: "/kubernetes/db", Type: client.Volume}}}
		case "CreateSnapshot":
			taken = true
		}
		json.NewEncoder(w).Encode(reply)
	}))
	defer cluster.Close()
	c := controller{driver: &Driver{API: client.New(cluster.Listener.Addr().String()), User: "k8s", Dir: "/kubernetes", Disks: new(apitest.Machine)}}
	made, err := c.CreateSnapshot(t.Context(), &csi.CreateSnapshotRequest{Name: "snapshot-" + uuid.NewString(), SourceVolumeId: "/kubernetes/db"})
	if err != nil || !made.Snapshot.ReadyToUse {
		t.Errorf("%v, %v", made, err)
	}
}

func TestCodes(t *testing.T) {
	t.Parallel()
	for err, want := range map[error]codes.Code{
		&client.Error{Code: client.NotExist}:        codes.NotFound,
		&client.Error{Code: client.InvalidSnapshot}: codes.FailedPrecondition, // it is being deleted
		&client.Error{Code: client.NotSupported}:    codes.FailedPrecondition,
		&client.Error{Code: client.Internal}:        codes.Internal,
		disk.ErrInUse:                               codes.FailedPrecondition,
		errors.New("unexpected"):                    codes.Internal,
	} {
		if got := codeOf(err); got != want {
			t.Errorf("codeOf(%v) = %v, want %v", err, got, want)
		}
	}
}

// The sidecars exit if Probe fails, so an outage must not be an error.
func TestProbe(t *testing.T) {
	t.Parallel()
	probe := func(ctx context.Context, code client.Code) (*csi.ProbeResponse, error) {
		d := &Driver{API: scripted(t, 0, map[string]client.Code{"GetCaller": code}), Log: slog.New(slog.DiscardHandler)}
		return identity{driver: d}.Probe(ctx, new(csi.ProbeRequest))
	}
	if reply, err := probe(t.Context(), client.OK); err != nil || !reply.Ready.GetValue() {
		t.Errorf("Probe = %v, %v; want ready", reply, err)
	}
	if _, err := probe(t.Context(), client.InvalidUser); codeOf(err) != codes.FailedPrecondition {
		t.Errorf("Probe with rejected credentials: %v, want FailedPrecondition", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if reply, err := probe(ctx, client.Stopped); err != nil || reply.Ready == nil || reply.Ready.Value {
		t.Errorf("Probe without a leader = %v, %v; want not ready", reply, err)
	}
}

// A call that hangs does not block shutdown.
func TestStopCutsOffHangingCalls(t *testing.T) {
	t.Parallel()
	asked, silence := make(chan struct{}), make(chan struct{})
	cluster := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		close(asked)
		<-silence
	}))
	defer cluster.Close()
	defer close(silence)
	d := &Driver{API: client.New(cluster.Listener.Addr().String()), Log: slog.New(slog.DiscardHandler)}
	server := grpc.NewServer(grpc.UnaryInterceptor(d.intercept))
	csi.RegisterIdentityServer(server, identity{driver: d})
	listener, err := net.Listen("unix", filepath.Join(t.TempDir(), "csi.sock"))
	if err != nil {
		t.Fatal(err)
	}
	go server.Serve(listener)
	conn, err := grpc.NewClient("unix:"+listener.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	answered := make(chan error, 1)
	go func() {
		_, err := csi.NewIdentityClient(conn).Probe(context.Background(), new(csi.ProbeRequest))
		answered <- err
	}()
	<-asked
	stop(server, time.Millisecond)
	if err := <-answered; err == nil {
		t.Error("Probe succeeded although the cluster never replied")
	}
}

// mounts is a fake Mounts.
type mounts struct {
	mu    sync.Mutex
	bound map[string]string // target to source
}

func (m *mounts) Bind(source, target string, _ bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.bound[target] = source
	return os.MkdirAll(target, 0o750)
}

func (m *mounts) Unbind(target string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.bound, target)
	err := os.Remove(target)
	if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	return err
}

func (m *mounts) Usage(disk.Disk, string) ([]*csi.VolumeUsage, error) {
	return []*csi.VolumeUsage{{Unit: csi.VolumeUsage_BYTES, Total: 1}}, nil
}
