// Package csi is a Container Storage Interface driver for Kubernetes and other
// orchestrators. One process serves the Identity, Controller, GroupController
// and Node services.
//
// A volume ID is the volume's path in the cluster, and a snapshot ID is PATH@NAME.
// An existing volume can therefore be provisioned statically by its path.
//
// # Invariants
//
//   - Every call is idempotent, and a retry completes an interrupted call. The
//     driver has no state of its own: it reads the cluster and the disk records.
//   - CreateVolume and NodeStageVolume leave nothing behind when they return a final
//     error, because the orchestrator does not clean up after them. But CreateVolume
//     never deletes the clone of an earlier call, which a claim may use.
//   - A writable volume is on one node at a time. The disk's reservation enforces
//     this regardless of the orchestrator. ControllerUnpublishVolume deletes the
//     reservation of a failed node, after which the cluster rejects its writes.
package csi

import (
	"context"
	"errors"
	"log/slog"
	"path"
	"slices"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/keyed"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/internal/local"
)

// Name is the driver name used in CSIDriver and StorageClass objects.
const Name = "localsnap.csi"

// Driver serves the volumes in one directory of the cluster.
type Driver struct {
	API     *client.Client
	User    string // owner of the volumes
	Dir     string // cluster directory for new volumes
	Version string
	Log     *slog.Logger
	Created chan<- struct{} // optional; if it has room, it receives a value when a claim has got a volume

	// The remaining fields configure the Node service.
	Node   string // node ID; must be the machine name that Disks puts into reservations
	Disks  disk.Disks
	Mounts Mounts
	Fuse   bool // see disk.Wish
}

// Serve serves CSI on a Unix socket until ctx is done. If registry is not empty,
// it is the kubelet's plugin registration directory, and Serve registers there.
func (d *Driver) Serve(ctx context.Context, socket, registry string) error {
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		return d.serve(ctx, socket, func(s *grpc.Server) {
			csi.RegisterIdentityServer(s, identity{driver: d})
			c := controller{driver: d, creating: new(keyed.Locks[string])}
			csi.RegisterControllerServer(s, c)
			csi.RegisterGroupControllerServer(s, groups{controller: c})
			csi.RegisterNodeServer(s, node{driver: d, changing: new(keyed.Locks[string]), stopping: ctx.Done()})
		})
	})
	if registry != "" {
		group.Go(func() error { return d.register(ctx, socket, registry) })
	}
	return group.Wait()
}

// frozen calls do. If volume is mounted on this machine, its file system is
// flushed first and frozen during the call. An empty volume means none.
func (d *Driver) frozen(ctx context.Context, volume string, do func() error) error {
	if volume != "" {
		return d.Disks.Frozen(ctx, volume, do)
	}
	return do()
}

// serve runs a gRPC server on one Unix socket until ctx is done.
func (d *Driver) serve(ctx context.Context, socket string, register func(*grpc.Server)) error {
	listener, err := local.ListenAt(socket)
	if err != nil {
		return err
	}
	server := grpc.NewServer(grpc.UnaryInterceptor(d.intercept))
	register(server)
	stopped := make(chan struct{})
	cancel := context.AfterFunc(ctx, func() {
		stop(server, stopTime)
		close(stopped)
	})
	err = server.Serve(listener)
	if !cancel() {
		<-stopped
	}
	if errors.Is(err, grpc.ErrServerStopped) { // ctx was done before Serve started
		return nil
	}
	return err
}

// stopTime is shorter than the 30 s that Kubernetes allows between SIGTERM and SIGKILL.
const stopTime = 20 * time.Second

// stop stops a server once its in-flight calls have finished, or after timeout.
// Clients retry the calls that were cut off.
func stop(server *grpc.Server, timeout time.Duration) {
	late := time.AfterFunc(timeout, server.Stop)
	defer late.Stop()
	server.GracefulStop()
}

// intercept logs the error of a call and converts it to a gRPC status.
func (d *Driver) intercept(ctx context.Context, request any, call *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	reply, err := handle(ctx, request)
	if err == nil {
		return reply, nil
	}
	code := codeOf(err)
	d.Log.Warn("call failed", "call", path.Base(call.FullMethod), "code", code, "err", err)
	return nil, status.Error(code, err.Error())
}

// A refusal is an error with the gRPC code that the CSI specification requires.
type refusal struct {
	code codes.Code
	text string
}

func (r refusal) Error() string { return r.text }

func refuse(code codes.Code, text string) error { return refusal{code, text} }

// clientCodes maps API codes to gRPC codes. All others become FailedPrecondition.
var clientCodes = map[client.Code]codes.Code{
	client.Internal:        codes.Internal,
	client.Stopped:         codes.Unavailable,
	client.BadRequest:      codes.InvalidArgument,
	client.InvalidArgument: codes.InvalidArgument,
	client.InvalidUser:     codes.PermissionDenied,
	client.NotExist:        codes.NotFound,
	client.Exists:          codes.AlreadyExists,
	client.SnapshotLimit:   codes.ResourceExhausted,
}

// diskErrors are the errors of package disk that a retry alone does not fix.
var diskErrors = []error{
	disk.ErrInUse, disk.ErrHasData, disk.ErrNoKey, disk.ErrWrongKey, disk.ErrOtherFileSystem, disk.ErrNoFileSystem, disk.ErrReplaced,
	disk.ErrRenamed, disk.ErrFailed, disk.ErrNoDriver, disk.ErrOldKernel,
}

func codeOf(err error) codes.Code {
	var refused refusal
	var apiErr *client.Error
	switch {
	case errors.As(err, &refused):
		return refused.code
	case errors.As(err, &apiErr):
		if code, ok := clientCodes[apiErr.Code]; ok {
			return code
		}
		return codes.FailedPrecondition
	case slices.ContainsFunc(diskErrors, func(e error) bool { return errors.Is(err, e) }):
		return codes.FailedPrecondition
	case errors.Is(err, context.DeadlineExceeded):
		return codes.DeadlineExceeded
	case errors.Is(err, context.Canceled):
		return codes.Canceled
	}
	return codes.Internal
}

// identity implements the CSI Identity service.
type identity struct {
	csi.UnimplementedIdentityServer
	driver *Driver
}

func (i identity) GetPluginInfo(context.Context, *csi.GetPluginInfoRequest) (*csi.GetPluginInfoResponse, error) {
	return &csi.GetPluginInfoResponse{Name: Name, VendorVersion: i.driver.Version}, nil
}

func (identity) GetPluginCapabilities(context.Context, *csi.GetPluginCapabilitiesRequest) (*csi.GetPluginCapabilitiesResponse, error) {
	return &csi.GetPluginCapabilitiesResponse{Capabilities: []*csi.PluginCapability{
		{Type: &csi.PluginCapability_Service_{Service: &csi.PluginCapability_Service{Type: csi.PluginCapability_Service_CONTROLLER_SERVICE}}},
		{Type: &csi.PluginCapability_Service_{Service: &csi.PluginCapability_Service{Type: csi.PluginCapability_Service_GROUP_CONTROLLER_SERVICE}}},
		{Type: &csi.PluginCapability_VolumeExpansion_{VolumeExpansion: &csi.PluginCapability_VolumeExpansion{Type: csi.PluginCapability_VolumeExpansion_ONLINE}}},
	}}, nil
}

// probeTimeout is shorter than the timeout of the sidecars' probes.
const probeTimeout = 5 * time.Second

// Probe fails if the cluster rejects the driver's credentials. While the cluster is unavailable it
// reports that the driver is not ready, because an error would make the sidecars exit.
func (i identity) Probe(ctx context.Context, _ *csi.ProbeRequest) (*csi.ProbeResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, err := i.driver.API.GetCaller(ctx, client.CallerRequest{})
	if err != nil && ctx.Err() == nil {
		return nil, refuse(codes.FailedPrecondition, err.Error())
	}
	if err != nil {
		i.driver.Log.Warn("not ready: the cluster is unavailable", "err", err)
	}
	return &csi.ProbeResponse{Ready: wrapperspb.Bool(err == nil)}, nil
}
