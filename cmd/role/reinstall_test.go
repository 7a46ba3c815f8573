package role

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// A chart has the roles of the Helm chart: a storage node, and a separate gateway. Their addresses and directories
// outlive an installation, and so do the disks of pods.
type chart struct {
	t          *testing.T
	ctx        context.Context
	storage    *Node // a template
	servers    []address.Server
	gatewayDir string
	gatewayLog *os.File
}

func newChart(t *testing.T) *chart {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	succeed(t, err)
	t.Cleanup(func() { log.Close() })

	n := newNode(t, "storage", 3)
	return &chart{t: t, ctx: ctx, storage: n, servers: []address.Server{n.Server.Members[0].At}, gatewayDir: t.TempDir(), gatewayLog: log}
}

func (c *chart) startStorage() (stop func()) {
	n := &Node{Dir: c.storage.Dir, Server: c.storage.Server, Chunkservers: c.storage.Chunkservers, Bootstrap: true}
	return launch.Ready(c.t, &n.Ready, n.Run)
}

func (c *chart) startGateway() (stop func()) {
	g := &Gateway{Dir: c.gatewayDir, NBD: address.Loopback(0), Servers: c.servers, Log: slog.New(slog.NewTextHandler(c.gatewayLog, nil))}
	return launch.Ready(c.t, &g.Ready, g.Run)
}

// reserve creates the volume /v, and returns the export of a disk for it.
func (c *chart) reserve() string {
	api := clientOf(c.t, c.servers)
	succeed(c.t, api.CreateFile(c.ctx, client.CreateFileRequest{User: "ann", File: "/v", Size: 1}))
	r, err := api.CreateReservation(c.ctx, client.CreateReservationRequest{User: "ann", File: "/v", Machine: "m", Device: "d"})
	succeed(c.t, err)
	return r.Export()
}

func (c *chart) open(export string) (*nbd.Remote, error) {
	return nbd.Client{Address: filepath.Join(c.gatewayDir, "nbd.sock")}.Open(c.ctx, export)
}

// increment checks the first byte of a disk, and adds 1 to it.
func (c *chart) increment(export string, from byte) {
	c.t.Helper()
	disk, err := c.open(export)
	succeed(c.t, err)
	defer disk.Close(true)

	if got, err := disk.Read(c.ctx, 0, 1); err != nil || got[0] != from {
		c.t.Fatalf("read %v, %v; want %d", got, err, from)
	}
	succeed(c.t, disk.WriteAt(c.ctx, []byte{from + 1}, 0))
}

func TestReinstallation(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	c := newChart(t)
	stopStorage, stopGateway := c.startStorage(), c.startGateway()
	oldDisk := c.reserve()
	c.increment(oldDisk, 0)

	t.Log("== the data is kept, so the disk continues")
	stopGateway()
	stopStorage()
	stopGateway, stopStorage = c.startGateway(), c.startStorage()
	c.increment(oldDisk, 1)

	t.Log("== the data is erased, and a gateway that still runs refuses the new cluster")
	stopStorage()
	succeed(t, os.RemoveAll(filepath.Dir(c.storage.Dir)))
	c.startStorage()
	newDisk := c.reserve()
	polltest.Await(t, "the gateway's advice", func() bool {
		logged, _ := os.ReadFile(c.gatewayLog.Name())
		return bytes.Contains(logged, []byte("restart this gateway"))
	})

	t.Log("== the gateway's next process serves the new cluster, but not the old disk")
	stopGateway()
	c.startGateway()
	c.increment(newDisk, 0)
	if _, err := c.open(oldDisk); !errors.Is(err, nbd.ErrUnknownExport) {
		t.Errorf("the old disk gets %v", err)
	}
}
