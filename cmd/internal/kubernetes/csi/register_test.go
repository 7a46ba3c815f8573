package csi

import (
	"context"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	registration "k8s.io/kubelet/pkg/apis/pluginregistration/v1"
)

// After a failed registration, the driver closes its socket and creates a new one.
func TestRegistrationIsRetried(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	d, served := &Driver{Log: slog.New(slog.DiscardHandler)}, make(chan error, 1)
	go func() { served <- d.Serve(ctx, filepath.Join(dir, "csi.sock"), dir) }()
	defer func() {
		cancel()
		if err := <-served; err != nil {
			t.Error(err)
		}
	}()
	conn, err := grpc.NewClient("unix:"+filepath.Join(dir, Name+"-reg.sock"),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDefaultCallOptions(grpc.WaitForReady(true)))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	kubelet := registration.NewRegistrationClient(conn)
	if _, err := kubelet.NotifyRegistrationStatus(ctx, &registration.RegistrationStatus{Error: "NodeGetInfo failed"}); err != nil {
		t.Fatal(err)
	}
	if !conn.WaitForStateChange(ctx, connectivity.Ready) {
		t.Fatal("the driver did not close its registration socket")
	}
	if info, err := kubelet.GetInfo(ctx, new(registration.InfoRequest)); info.GetName() != Name {
		t.Errorf("GetInfo on the new socket = %v, %v; want the name %s", info, err, Name)
	}
}
