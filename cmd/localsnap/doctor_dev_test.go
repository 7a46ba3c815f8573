package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// doctor examines the dev cluster in ./data only if that may be the cluster at which it is pointed.
func TestDoctorSkipsAnotherDevCluster(t *testing.T) {
	tier.Full(t)
	other := startDev(t)
	own := &role.Dev{Dir: t.TempDir(), APIPort: freePorts(t), Version: version, Store: smallStore}
	own.NBDPort = own.APIPort + 40
	stop := launch.Ready(t, &own.Ready, own.Run)

	work := t.TempDir()
	if err := os.Symlink(own.Dir, filepath.Join(work, defaultDevDir)); err != nil {
		t.Fatal(err)
	}
	t.Chdir(work)

	examines := func(a access) bool { return len(a.examine(t.Context(), []string{defaultDevDir}).Roles) > 0 }
	pointedAt := func(d *role.Dev) access {
		servers := d.Present()[:1]
		a := access{Servers: servers, api: client.New(servers[0].String())}
		t.Cleanup(a.api.HTTP.CloseIdleConnections)
		return a
	}
	if !examines(pointedAt(own)) {
		t.Error("doctor has skipped the cluster that it was asked about")
	}
	if examines(pointedAt(other)) {
		t.Error("doctor has examined another cluster that runs")
	}

	stop()
	if examines(pointedAt(other)) {
		t.Error("doctor has examined another cluster that has stopped")
	}
	if !examines(access{noServer: errUnreachable}) {
		t.Error("doctor has skipped the stopped cluster, although no other replies")
	}
}
