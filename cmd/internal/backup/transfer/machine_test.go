package transfer

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/backup/metafile"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/internal/launch"
)

// A machine is a site with one metadata server, which can purge a user at once, and whose metadata can be restored.
type machine struct {
	*site
	dir    string
	port   int
	member address.Member
	server *role.Server
	stops  []func()
}

func newMachine(t *testing.T) *machine {
	port, err := launch.FreePorts()
	if err != nil {
		t.Fatal(err)
	}
	api := client.New(fmt.Sprintf("127.0.0.1:%d", port))
	m := &machine{dir: t.TempDir(), port: port, member: address.Member{ID: "s1", At: address.Server{HostPort: address.Loopback(port)}}}
	m.site = &site{t: t, next: api.HTTP.Transport, Cluster: &Cluster{
		API: api, User: root, Gateway: nbd.Client{Address: address.Loopback(port + 40).String()}, Patience: time.Minute, Log: slog.New(slog.DiscardHandler),
		Frozen: func(_ context.Context, _ string, take func() error) error { return take() },
	}}
	api.HTTP.Transport = m.site

	m.start()
	return m
}

func (m *machine) serverDir() string { return filepath.Join(m.dir, "server") }

// start runs all roles, and waits until each copyset has its replicas.
func (m *machine) start() {
	servers := []address.Server{m.member.At}
	m.server = &role.Server{ID: m.member.ID, Members: []address.Member{m.member}, Dir: m.serverDir(), Gather: 100 * time.Millisecond, Version: "test"}
	m.stops = append(m.stops, launch.Ready(m.t, &m.server.Ready, m.server.Run))
	for i := range 3 {
		drive := &role.Chunkserver{
			Dir: filepath.Join(m.dir, fmt.Sprint("drive", i)), Listen: address.Loopback(m.port + 30 + i), Host: fmt.Sprint("h", i), Servers: servers, Version: "test",
		}
		drive.Store.SegmentBytes, drive.Store.ReserveBytes = 4<<20, 1
		m.stops = append(m.stops, launch.Ready(m.t, &drive.Ready, drive.Run))
	}
	gateway := &role.Gateway{Dir: filepath.Join(m.dir, "gateway"), Servers: servers, NBD: address.Loopback(m.port + 40), Version: "test"}
	m.stops = append(m.stops, launch.Ready(m.t, &gateway.Ready, gateway.Run))

	polltest.Await(m.t, "the pool", func() bool {
		found, err := m.API.ListPools(m.t.Context(), client.ListPoolsRequest{})
		return err == nil && len(found.Pools) > 0 && found.Pools[0].Copysets > 0 && found.Pools[0].Waiting == 0
	})
}

// saveMetadata returns the path of a new backup of the metadata.
func (m *machine) saveMetadata() string {
	file := filepath.Join(m.t.TempDir(), "metadata.db")
	ctx := m.t.Context()
	compressed, err := client.CollectBackup(
		func(r client.GetBackupPartRequest) (client.BackupPartReply, error) {
			return m.API.GetBackupPart(ctx, r)
		},
		func() (client.BackupReply, error) { return m.API.GetBackup(ctx, client.GetBackupRequest{}) },
	)
	m.must(err)
	_, _, err = metafile.Save(file, compressed)
	m.must(err)
	return file
}

// restoreMetadata restarts the site with a backup of its metadata, which then waits for its acceptance.
func (m *machine) restoreMetadata(file string) {
	for _, stop := range slices.Backward(m.stops) {
		stop()
	}
	m.stops = nil

	config := cluster.Config{ID: m.member.ID, Dir: m.serverDir(), Servers: []cluster.Server{m.member.Server()}, Log: m.Log}
	m.must(os.RemoveAll(m.serverDir()))
	m.must(cluster.Restore{Member: config, Source: file}.Run(file))
	m.start()
}

func (m *machine) acceptRestore() {
	m.must(m.API.AcceptRestoredAccess(m.t.Context(), client.RestoredAccessRequest{}))
}

// purge deletes a user, and returns once the name is free.
func (m *machine) purge(user string) {
	ctx := m.t.Context()
	m.must(m.API.DeleteUser(ctx, client.DeleteUserRequest{For: user}))
	polltest.Await(m.t, "the purge of "+user, func() bool {
		listed, err := m.API.ListUsers(ctx, client.ListUsersRequest{})
		m.must(err)
		if !slices.ContainsFunc(listed.Users, func(u client.UserSummary) bool { return u.Name == user }) {
			return true
		}
		m.must(m.server.AdvanceClock(ctx, 6*time.Hour))
		return false
	})
}

// destroy deletes a volume with its snapshots.
func (s *site) destroy(f client.FileInfo, permanent bool) {
	s.t.Helper()
	found, err := s.API.GetFileSnapshotInfo(s.t.Context(), client.SnapshotInfoRequest{User: root, File: f.File, Page: client.Page{Limit: 1000}})
	s.must(err)
	for _, n := range shareable(found.Snapshots) {
		s.patiently(func() error {
			return s.API.DeleteSnapshot(s.t.Context(), client.DeleteSnapshotRequest{User: root, UUID: n.UUID, Held: true})
		})
	}
	polltest.Await(s.t, "the deletion of "+f.File, func() bool { // which waits for the purge of those snapshots
		return s.API.DeleteFile(s.t.Context(), client.DeleteFileRequest{User: root, File: f.File, ID: f.ID, Permanent: permanent}) == nil
	})
}
