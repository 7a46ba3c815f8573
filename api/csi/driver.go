// Package csi gives a container orchestrator, such as Kubernetes, volumes of localsnap: it is
// a driver of the Container Storage Interface, with the services of controller and node in one.
//
// A volume's ID is its path in the cluster, and that of a snapshot PATH@NAME, as everywhere.
// So what localsnap has already can be given to pods too, by its path.
//
// # Invariants
//
//   - Every call can be repeated, and goes on where it was broken off. What is to be is asked
//     of the cluster each time; nothing is remembered here.
//   - A volume that can be written is on one node at a time. The reservation of its disk sees to
//     that, whatever the orchestrator believes. ControllerUnpublishVolume ends it for a node that
//     is gone, and whatever that had not written yet is refused from then on.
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

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/disk"
	"github.com/localsnap/localsnap/cluster/keyed"
	"github.com/localsnap/localsnap/cluster/local"
)

// Name is what orchestrators call the driver.
const Name = "localsnap.csi"

// Driver serves volumes of one directory of the cluster.
type Driver struct {
	API     *client.Client
	User    string // whose volumes they are
	Dir     string // of the cluster, where new ones are made
	Version string
	Log     *slog.Logger

	// What follows is for the service of the node.
	Node   string // this machine, as the orchestrator knows it
	Disks  disk.Disks
	Mounts Mounts
	Fuse   bool // see disk.Wish
}

// Serve answers the orchestrator on a socket until ctx ends. If registry is given, it is where
// the kubelet of this machine looks for drivers.
func (d *Driver) Serve(ctx context.Context, socket, registry string) error {
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		return d.serve(ctx, socket, func(s *grpc.Server) {
			csi.RegisterIdentityServer(s, identity{driver: d})
			csi.RegisterControllerServer(s, controller{driver: d, creating: new(keyed.Locks[string])})
			csi.RegisterNodeServer(s, node{driver: d, changing: new(keyed.Locks[string])})
		})
	})
	if registry != "" {
		group.Go(func() error { return d.register(ctx, socket, registry) })
	}
	return group.Wait()
}

// machine is the part of disk.Machine that disk.Disks lacks. A fake may omit it.
type machine interface {
	Check(ctx context.Context, name string) error
	Frozen(ctx context.Context, volume string, do func() error) error
	ReadOnlyDevice(ctx context.Context, name string) (string, error)
}

var _ machine = (*disk.Machine)(nil)

// frozen calls do. If volume is mounted on this machine, its file system is
// flushed first and frozen during the call. The volume may be empty.
func (d *Driver) frozen(ctx context.Context, volume string, do func() error) error {
	if m, ok := d.Disks.(machine); ok && volume != "" {
		return m.Frozen(ctx, volume, do)
	}
	return do()
}

// serve answers at one socket.
func (d *Driver) serve(ctx context.Context, socket string, register func(*grpc.Server)) error {
	listener, err := local.ListenAt(socket)
	if err != nil {
		return err
	}
	server := grpc.NewServer(grpc.UnaryInterceptor(d.answer))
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

// stopTime is less than the time after which Kubernetes kills who was told to end.
const stopTime = 20 * time.Second

// stop ends a server when it has answered the calls that are under way, or after some time. A client that got no answer
// repeats its call.
func stop(server *grpc.Server, most time.Duration) {
	late := time.AfterFunc(most, server.Stop)
	defer late.Stop()
	server.GracefulStop()
}

// answer makes a status of an error, in the one place where that is done, and tells the log.
func (d *Driver) answer(ctx context.Context, request any, call *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	reply, err := handle(ctx, request)
	if err == nil {
		return reply, nil
	}
	code := codeOf(err)
	d.Log.Warn("refused", "call", path.Base(call.FullMethod), "code", code, "err", err)
	return nil, status.Error(code, err.Error())
}

// refusal is an error whose code the interface prescribes.
type refusal struct {
	code codes.Code
	text string
}

func (r refusal) Error() string { return r.text }

func refuse(code codes.Code, text string) error { return refusal{code, text} }

// clientCodes are those of the API's refusals. The others say that something is in no state for what was asked.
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
	disk.ErrInUse, disk.ErrHasData, disk.ErrOtherFileSystem, disk.ErrNoFileSystem, disk.ErrReplaced,
	disk.ErrRenamed, disk.ErrFailed, disk.ErrNoDriver, disk.ErrOldKernel,
}

func codeOf(err error) codes.Code {
	var refused refusal
	var answered *client.Error
	switch {
	case errors.As(err, &refused):
		return refused.code
	case errors.As(err, &answered):
		if code, ok := clientCodes[answered.Code]; ok {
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

// identity says what the driver is.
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
		{Type: &csi.PluginCapability_VolumeExpansion_{VolumeExpansion: &csi.PluginCapability_VolumeExpansion{Type: csi.PluginCapability_VolumeExpansion_ONLINE}}},
	}}, nil
}

// Probe says whether the cluster answers.
func (i identity) Probe(ctx context.Context, _ *csi.ProbeRequest) (*csi.ProbeResponse, error) {
	if _, err := i.driver.API.GetCaller(ctx, client.CallerRequest{}); err != nil {
		return nil, refuse(codes.FailedPrecondition, err.Error())
	}
	return &csi.ProbeResponse{}, nil
}
