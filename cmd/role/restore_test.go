package role

import (
	"bufio"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// All metadata servers are lost, and the restored backup predates writes, snapshots, clones,
// volumes, attachments and the configurations of all copysets. Old writes survive, new writes are
// readable, and no ID is reused.
func TestRestoredBackup(t *testing.T) {
	virtual(t, func(t *testing.T) {
		places := scattered(1)
		v := startViews(t, places...)
		v.create("/v", 1)
		v.write("/v", places[:6]...)
		v.snapshot("/v", "before")
		v.write("/v", places[3:9]...)
		v.clone("/v", "before", "/clone")
		v.create("/idle", 1)
		v.write("/idle", places[0])
		v.detach("/idle")

		backup := v.backup()

		v.write("/v", places[1])
		v.snapshot("/v", "after")
		v.write("/v", places[2], places[7])
		v.detach("/v")
		v.write("/v", places[8])
		v.write("/idle", places[4])
		v.write("/clone", places[5])
		v.clone("/v", "after", "/later")
		v.write("/later", places[0])
		v.create("/new", 1)
		v.write("/new", places...)
		v.stop(&v.chunkservers[2])
		v.write("/v", places[9])
		v.startChunkserver(2)
		v.awaitWhole()
		v.write("/v", places[10])

		v.restore(backup)
		for _, path := range []string{"/new", "/later"} {
			delete(v.volumes, path)
		}
		delete(v.volumes["/v"].snapshots, "after")
		v.compare()
		for _, path := range []string{"/v", "/idle", "/clone"} {
			v.write(path, places[2:8]...)
			v.snapshot(path, "restored")
			v.write(path, places[5:]...)
		}
		v.create("/new", 1)
		v.write("/new", places[3])
		v.compare()
		v.rollback("/v", "before", false)
		v.flatten("/clone")
		v.flattened("/clone")
		v.compare()
		v.awaitIdentical()
		if _, err := v.users.GetFileSnapshotInfo(v.ctx, client.SnapshotInfoRequest{User: "ann", File: "/v", Name: "after"}); !client.Refused(err, client.NotExist) {
			t.Errorf("a snapshot of after the backup: %v", err)
		}
	})
}

// The same backup is restored repeatedly, with clocks that are ahead, behind and correct. Each
// time, new writes go on top of all earlier ones, and no ID is reused.
func TestRestoredAgain(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		places := scattered(1)
		v := startViews(t, places...)
		v.create("/v", 1)
		v.write("/v", places[:4]...)
		backup := v.backup()
		v.write("/v", places[2:6]...)
		year := 365 * 24 * time.Hour
		for i, clock := range []time.Time{time.Now().Add(10 * year), time.Now().Add(-20 * year), time.UnixMicro(1), time.Now()} {
			v.restoreAt(backup, clock)
			delete(v.volumes, "/new")
			v.compare()
			v.write("/v", places[i], places[i+3])
			v.snapshot("/v", "restored")
			v.create("/new", 1)
			v.write("/new", places[i])
			v.write("/v", places[i+1])
			v.compare()
			delete(v.volumes["/v"].snapshots, "restored")
		}
	})
}

// A chunkserver is lost with the metadata servers. It may have had the newest replicas, so I/O
// waits until the operator declares it lost.
func TestRestoredWithoutAChunkserver(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		places := scattered(1)
		v := startViews(t, places...)
		v.create("/v", 1)
		v.write("/v", places[0]) // then there are copysets
		backup := v.backup()
		v.write("/v", places...)
		v.stop(&v.chunkservers[1])
		v.restore(backup)
		v.await("two chunkservers", func() bool {
			reply, err := v.users.ListChunkservers(v.ctx, client.ListChunkserversRequest{})
			return err == nil && reply.Chunkservers[0].Connected && reply.Chunkservers[2].Connected
		})
		for _, set := range v.copysets() {
			if len(set.Members) > 0 {
				t.Fatalf("copyset %d resumed although one of three chunkservers is down: %+v", set.ID, set)
			}
		}
		if err := v.users.RemoveChunkserver(v.ctx, client.RemoveChunkserverRequest{ID: 2}); !client.Refused(err, client.InvalidStatus) || !strings.Contains(err.Error(), "copysets 0-63") {
			t.Errorf("a chunkserver that I/O waits for is removed: %v", err)
		}
		v.must(v.users.RemoveChunkserver(v.ctx, client.RemoveChunkserverRequest{ID: 2, Lost: true}), "give up the lost chunkserver")
		v.compare()
		v.write("/v", places[3:]...)
		v.compare()

		// It returns with replicas that may be newer, which must not be dropped.
		kept := v.layers(1)
		v.startChunkserver(1)
		v.await("the chunkserver to be noticed", func() bool {
			reply, err := v.users.ListChunkservers(v.ctx, client.ListChunkserversRequest{})
			return err == nil && len(reply.Chunkservers) == 2 && len(reply.Strangers) == 1 && reply.Strangers[0].Copies > 0
		})
		v.stop(&v.chunkservers[1])
		if left := v.layers(1); left != kept || kept == 0 {
			t.Errorf("%d layers are left of %d", left, kept)
		}
		v.must(os.RemoveAll(v.chunkserverDir(1)), "decide that they are not needed")
		v.startChunkserver(1)
		v.awaitWhole()
		v.compare()
	})
}

// If the operator chooses so, I/O resumes from one chunkserver's replicas, and the others are
// rebuilt.
func TestRestoredFromOneChunkserver(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		places := scattered(1)
		v := startViews(t, places...)
		v.create("/v", 1)
		v.write("/v", places...)
		backup := v.backup()
		for i := range v.chunkservers {
			v.stop(&v.chunkservers[i])
		}
		v.restoreUnaccepted(backup, time.Now())
		v.startChunkserver(1)
		for _, id := range []uint64{1, 3} {
			v.must(v.users.RemoveChunkserver(v.ctx, client.RemoveChunkserverRequest{ID: id, Lost: true}), "give up a chunkserver")
			v.must(os.RemoveAll(v.chunkserverDir(int(id-1))), "empty its directory")
		}
		v.must(v.compareHead("/v", v.volumes["/v"].head), "read before the acceptance")
		v.accept()
		v.compare()
		v.startChunkserver(0)
		v.startChunkserver(2)
		v.awaitWhole()
		v.write("/v", places[1:]...)
		v.compare()
	})
}

// Empty chunkservers do not count toward those that may have the newest replicas.
func TestRestoredAmongNewcomers(t *testing.T) {
	virtual(t, func(t *testing.T) {
		places := scattered(1)
		v := startViews(t, places...)
		v.create("/v", 1)
		v.write("/v", places[0])
		backup := v.backup()
		v.stop(&v.chunkservers[0])
		v.await("I/O to go on without one", func() bool {
			return v.every(func(set chunk.Copyset) bool { return set.Member(1).State == chunk.Out })
		})
		v.write("/v", places...)
		v.stop(&v.chunkservers[1])
		v.stop(&v.chunkservers[2])
		v.startChunkserver(0) // which lacks what was written last
		v.restore(backup)
		for i := 3; i < 5; i++ {
			v.chunkservers = append(v.chunkservers, nil)
			v.startChunkserver(i)
			v.awaitRegistered(chunk.ChunkserverID(i + 1))
		}
		if sets := v.copysets(); slices.ContainsFunc(sets, func(set chunk.Copyset) bool { return len(set.Members) > 0 }) {
			t.Fatalf("copysets resumed from stale replicas: %+v", sets)
		}
		v.startChunkserver(1)
		v.startChunkserver(2)
		v.compare()
	})
}

// A chunkserver from another cluster is visibly rejected, and is not listed as a chunkserver.
func TestForeignChunkserver(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	f := startFleet(t, nil)
	dir := t.TempDir()
	foreign, err := store.Open(dir, fleetStore)
	if err != nil {
		t.Fatal(err)
	}
	other := uuid.NewString()
	if err := errors.Join(foreign.Bind(other), foreign.Close()); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	said, log := io.Pipe()
	s, err := chunkserver.New(chunkserver.Config{
		Dir: dir, Servers: address.Controls(f.addresses), Listeners: []net.Listener{l}, Store: fleetStore,
		Log: slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelError})),
	})
	if err != nil {
		t.Fatal(err)
	}
	r := start(nil, func(ctx context.Context) error { return errors.Join(s.Run(ctx), s.Close()) })
	defer time.AfterFunc(time.Minute, func() { said.Close() }).Stop()
	line, err := bufio.NewReader(said).ReadString('\n')
	if err != nil || !strings.Contains(line, "the data directory belongs to cluster") {
		t.Errorf("logged: %q, %v", line, err)
	}
	said.Close()
	reply, err := f.users.ListChunkservers(t.Context(), client.ListChunkserversRequest{})
	if err != nil || len(reply.Chunkservers) != 3 || len(reply.Strangers) != 1 || reply.Strangers[0].Cluster != other || reply.Strangers[0].Address != l.Addr().String() {
		t.Errorf("chunkservers: %+v, strangers: %+v, %v", reply.Chunkservers, reply.Strangers, err)
	}
	f.stop(&r)
}

// layers counts the layers in the directory of a stopped chunkserver.
func (v *views) layers(i int) (n int) {
	v.t.Helper()
	found, err := store.Inspect(v.chunkserverDir(i))
	v.must(err, "inspect the directory")
	v.must(errors.Join(found.Layers(func(store.LayerInfo) { n++ }), found.Close()), "count layers")
	return n
}

// backup saves the metadata and returns where.
func (v *views) backup() string {
	v.t.Helper()
	file, err := os.Create(filepath.Join(v.t.TempDir(), "backup"))
	v.must(err, "create a file")
	v.must(errors.Join(v.servers[v.leader()].server.node.Backup(v.ctx, file), file.Close()), "back up")
	return file.Name()
}

// restore loses all servers, starts one on a backup, and accepts that.
func (v *views) restore(backup string) {
	v.t.Helper()
	v.restoreAt(backup, time.Now())
}

// restoreAt is restore on a machine whose clock reads the given time.
func (v *views) restoreAt(backup string, clock time.Time) {
	v.t.Helper()
	v.restoreUnaccepted(backup, clock)
	v.accept()
}

func (v *views) accept() {
	v.t.Helper()
	v.must(v.users.AcceptRestoredAccess(v.ctx, client.RestoredAccessRequest{}), "accept the restore")
}

// restoreUnaccepted is restoreAt without the acceptance.
func (v *views) restoreUnaccepted(backup string, clock time.Time) {
	v.t.Helper()
	for i := range v.servers {
		v.stop(&v.servers[i])
		v.must(os.RemoveAll(v.serverDir(i)), "lose a server")
	}
	v.servers, v.members, v.addresses = v.servers[:1], v.members[:1], v.addresses[:1]
	v.must(cluster.Bootstrap(cluster.Config{
		ID: v.members[0].ID, Dir: v.serverDir(0), Servers: []cluster.Server{v.members[0].Server()}, Log: slog.New(slog.DiscardHandler),
	}, backup, fsm.Revive{Time: uint64(clock.UnixMicro())}), "restore")
	v.startServer(0)
	v.restored = true
	for _, m := range v.volumes {
		m.writer = nil // which the state may know or not
	}
}
