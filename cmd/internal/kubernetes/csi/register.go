package csi

import (
	"context"
	"log/slog"
	"path/filepath"
	"time"

	"google.golang.org/grpc"
	registration "k8s.io/kubelet/pkg/apis/pluginregistration/v1"

	"github.com/localsnap/localsnap/internal/sleep"
)

// registerPause is the delay between a failed registration and the next attempt.
const registerPause = 2 * time.Second

// register announces the driver's socket to the kubelet until ctx is done.
//
// Registration fails if the cluster or the Kubernetes API server is unreachable,
// as when a node boots first. Kubelets up to 1.35 try only once per socket, so
// register creates a new socket after each failure.
func (d *Driver) register(ctx context.Context, socket, registry string) error {
	for {
		attempt, cancel := context.WithCancel(ctx)
		err := d.serve(attempt, filepath.Join(registry, Name+"-reg.sock"), func(s *grpc.Server) {
			registration.RegisterRegistrationServer(s, registrar{socket: socket, log: d.Log, failed: cancel})
		})
		cancel()
		if err != nil || sleep.For(ctx, registerPause) != nil {
			return err
		}
	}
}

// registrar implements the kubelet's plugin registration service.
type registrar struct {
	registration.UnimplementedRegistrationServer
	socket string // of the CSI services
	log    *slog.Logger
	failed func() // called when the kubelet reports a failure
}

func (r registrar) GetInfo(context.Context, *registration.InfoRequest) (*registration.PluginInfo, error) {
	return &registration.PluginInfo{Type: registration.CSIPlugin, Name: Name, Endpoint: r.socket, SupportedVersions: []string{"1.0.0"}}, nil
}

func (r registrar) NotifyRegistrationStatus(_ context.Context, s *registration.RegistrationStatus) (*registration.RegistrationStatusResponse, error) {
	if !s.PluginRegistered {
		r.log.Error("registration with the kubelet failed; retrying", "err", s.Error)
		r.failed()
	}
	return &registration.RegistrationStatusResponse{}, nil
}
