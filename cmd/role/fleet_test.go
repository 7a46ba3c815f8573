package role

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/internal/launch"
)

// patience is more than anything takes that works, on a busy machine.
const patience = 2 * time.Minute

// A fleet is a cluster whose servers and chunkservers are stopped and started
// one by one, with a gateway's session and a user of the API.
type fleet struct {
	t            testing.TB
	dir          string
	times        Server // a template with the times, and optionally the parent of the directories
	members      []address.Member
	addresses    []address.Server
	first        address.HostPort // of the chunkservers
	servers      []*running
	chunkservers []*running
	hosts        map[int]string        // of chunkservers that are not on the first machine
	classes      map[int]string        // of chunkservers that have one
	stores       map[int]store.Options // of chunkservers whose store is not in their directory
	session      *volume.Session
	users        *client.Client
	restored     bool // volumes may have been lost whose data is still there
}

// running is a server or chunkserver that runs.
type running struct {
	*launch.Role
	server *Server // nil for a chunkserver
}

// fleetStore are the options of chunkservers that free soon, and don't write and read large
// journals to start. Layers become one early.
var fleetStore = store.Options{SegmentBytes: 2 << 20, CheckpointBytes: 32 << 20, FreeEvery: 50 * time.Millisecond, ReserveBytes: 1 << 20}

// startFleet runs a cluster until the test ends; then it checks everything
// that the cluster has kept. settle changes the settings that it begins with.
func startFleet(t testing.TB, settle func(*fsm.Settings)) *fleet {
	t.Helper()
	return startFleetWith(t, Server{}, settle)
}

// startFleetWith is startFleet with the times of a server.
func startFleetWith(t testing.TB, times Server, settle func(*fsm.Settings)) *fleet {
	t.Helper()
	f := startServers(t, times, settle)
	f.chunkservers = make([]*running, devChunkservers)
	for i := range f.chunkservers {
		f.startChunkserver(i)
		f.awaitRegistered(chunk.ChunkserverID(i + 1))
	}
	f.session = connectGateway(t, address.Controls(f.addresses), "gateway", nil)
	return f
}

// startServers runs a cluster that has no chunkservers yet.
func startServers(t testing.TB, times Server, settle func(*fsm.Settings)) *fleet {
	t.Helper()
	d := Dev{APIPort: freePorts(t)}
	f := &fleet{t: t, times: times, dir: t.TempDir(), members: d.Members(), first: address.Loopback(d.APIPort + chunkserverOffset)}
	for _, m := range f.members {
		f.addresses = append(f.addresses, m.At)
	}
	f.servers = make([]*running, devServers)
	t.Cleanup(f.end)
	opened := make([]*Server, devServers)
	for i := range opened {
		opened[i] = f.openServer(i)
	}
	settings := fsm.DefaultSettings(uuid.New())
	if settle != nil {
		settle(&settings)
	}
	f.await("a cluster with settings", func() bool {
		return slices.ContainsFunc(opened, func(s *Server) bool {
			_, err := s.node.Apply(t.Context(), fsm.InitCluster{Settings: settings})
			return err == nil
		})
	})
	for i, s := range opened {
		f.servers[i] = start(s, s.serve)
	}
	f.users = clientOf(t, f.addresses)
	return f
}

// connectGateway begins a run of a gateway, which ends with the test.
func connectGateway(t testing.TB, controls []string, name string, dial wire.Dialer) *volume.Session {
	t.Helper()
	if dial == nil {
		dial = dialerOf(t)
	}
	s, err := volume.Connect(volume.Config{
		Servers: controls, Gateway: name, Run: uuid.NewString(), Dial: dial, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s
}

func (f *fleet) openServer(i int) *Server {
	f.t.Helper()
	s := f.times
	s.ID, s.Members, s.Dir = f.members[i].ID, f.members, f.serverDir(i)
	s.network = networkOf(f.t)
	if _, cuts := f.times.network.(*cuttable); cuts {
		s.network = new(cuttable)
	}
	if err := s.open(f.t.Context()); err != nil {
		f.t.Fatal(err)
	}
	return &s
}

// start runs a role.
func start(s *Server, run func(context.Context) error) *running {
	return &running{Role: launch.Go(run), server: s}
}

// stop ends a role, if it runs, in order.
func (f *fleet) stop(r **running) {
	f.t.Helper()
	if *r == nil {
		return
	}
	if err := (*r).Stop(); err != nil {
		f.t.Errorf("a role ended with %v", err)
	}
	*r = nil
}

func (f *fleet) startServer(i int) {
	f.t.Helper()
	s := f.openServer(i)
	f.servers[i] = start(s, s.serve)
}

func (f *fleet) startChunkserver(i int) {
	f.t.Helper()
	c := &Chunkserver{Dir: f.chunkserverDir(i), Listen: f.first.Plus(i), Servers: f.addresses, Host: f.hosts[i], Class: f.classes[i]}
	c.Store, c.network = f.storeOf(i), networkOf(f.t)
	if err := c.open(); err != nil {
		f.t.Fatal(err)
	}
	f.chunkservers[i] = start(nil, c.serve)
}

// storeOf returns the options for the store of a chunkserver.
func (f *fleet) storeOf(i int) store.Options {
	usual := storeOf(f.t, f.chunkserverDir(i))
	if options, ok := f.stores[i]; ok {
		return options
	}
	return usual
}

// awaitRegistered waits until a new chunkserver has registered. IDs are assigned in
// registration order, so waiting before starting the next one makes them predictable.
func (f *fleet) awaitRegistered(id chunk.ChunkserverID) {
	f.t.Helper()
	f.await(fmt.Sprint("chunkserver ", id, " to register"), func() (known bool) {
		err := f.servers[f.leader()].server.node.Read(f.t.Context(), func(s *fsm.State) error {
			_, err := s.Chunkserver(id)
			known = err == nil
			return nil
		})
		return known && err == nil
	})
}

func (f *fleet) serverDir(i int) string {
	return filepath.Join(cmp.Or(f.times.Dir, f.dir), fmt.Sprint("server", i))
}

func (f *fleet) chunkserverDir(i int) string {
	return filepath.Join(f.dir, fmt.Sprint("chunkserver", i))
}

// leader returns the server that leads.
func (f *fleet) leader() (leader int) {
	f.t.Helper()
	f.await("a leader", func() bool {
		leader = slices.IndexFunc(f.servers, func(r *running) bool {
			if r == nil {
				return false
			}
			_, self, _ := r.server.coordinator.Leader()
			return self
		})
		return leader >= 0
	})
	return leader
}

// idle reports whether the leader knows of no work to be done.
func (f *fleet) idle() (idle bool) {
	err := f.servers[f.leader()].server.node.Read(f.t.Context(), func(s *fsm.State) error {
		flatten, purge := s.Jobs()
		idle = flatten+purge == 0
		return nil
	})
	return idle && err == nil
}

// await waits until something is so.
func (f *fleet) await(what string, so func() bool) {
	f.t.Helper()
	polltest.Await(f.t, what, so)
}

// blocks is how much the files of layers and slots take on all disks together, in bytes.
// The journal, which is allocated in advance, does not count.
func (f *fleet) blocks() (n int64) {
	f.t.Helper()
	for i := range f.chunkservers {
		info, err := os.Stat(filepath.Join(f.chunkserverDir(i), "slots"))
		if err != nil {
			f.t.Fatal(err)
		}
		n += info.Sys().(*syscall.Stat_t).Blocks * 512
	}
	return n
}

// end stops the fleet and checks the data on its disks.
func (f *fleet) end() {
	if f.users != nil {
		f.users.HTTP.CloseIdleConnections()
	}
	for i := range f.chunkservers {
		f.stop(&f.chunkservers[i])
	}
	for i := range f.servers {
		f.stop(&f.servers[i])
	}
	if !f.t.Failed() {
		f.check()
	}
}

// check verifies the metadata of every server and every block of every
// chunkserver, and that no chunkserver has data of volumes that are gone.
func (f *fleet) check() {
	known := make(map[chunk.VolumeID]bool)
	for i := range f.servers {
		state, err := fsm.Open(filepath.Join(f.serverDir(i), "fsm.db"))
		if err != nil {
			f.t.Error(err)
			continue
		}
		if err := state.Check(); err != nil {
			f.t.Errorf("server %d: %v", i, err)
		}
		state.View(func(s *fsm.State) error {
			for id := range s.Roots() {
				known[id] = true
			}
			return nil
		})
		if err := state.Close(); err != nil {
			f.t.Error(err)
		}
	}
	for i := range f.chunkservers {
		chunks, err := store.Open(f.chunkserverDir(i), f.storeOf(i))
		if err != nil {
			f.t.Error(err)
			continue
		}
		err = chunks.Check(context.Background(), func(found store.Finding) { f.t.Errorf("chunkserver %d: %v", i, found) })
		if err != nil {
			f.t.Error(err)
		}
		volumes, err := chunks.Volumes()
		if err != nil {
			f.t.Error(err)
		}
		for _, id := range volumes {
			if !known[id] && !f.restored {
				f.t.Errorf("chunkserver %d has data of volume %d, which does not exist", i, id)
			}
		}
		if err := chunks.Close(); err != nil {
			f.t.Error(err)
		}
	}
}
