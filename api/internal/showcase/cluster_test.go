// Package showcase tests the graphs in a browser, on a real cluster whose history is simulated. It also takes
// README's picture.
package showcase

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/history"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/internal/launch"
)

// A site is a running cluster of three nodes with two drives each.
type site struct {
	*week
	url string
}

const slowDriveName = "m2:2"

// start starts a cluster that has recorded the last part of a week.
func start(t *testing.T, recorded time.Duration) site {
	port, err := launch.FreePorts()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	self := address.Member{ID: "m1", At: address.Server{HostPort: address.Loopback(port)}}
	server := &role.Server{ID: self.ID, Members: []address.Member{self}, Dir: filepath.Join(dir, "server")}
	w := &week{end: time.Now().Truncate(history.Step), random: testseed.Rand(t, 0)}
	createPast(t, server, w)
	first := newNode(dir, 1, self.At)
	first.Server, first.Bootstrap = server, true
	stop := launch.Ready(t, &first.Ready, first.Run)
	for n := 2; n <= drives/2; n++ {
		node := newNode(dir, n, self.At)
		launch.Ready(t, &node.Ready, node.Run)
	}
	api := client.New(self.At.String())
	defer api.HTTP.CloseIdleConnections()
	w.slowDrive = awaitDrives(t, api)[slowDriveName]
	polltest.Await(t, "a second pool", func() bool {
		return api.CreatePool(t.Context(), client.CreatePoolRequest{Name: "scratch", Replicas: 2}) == nil
	})

	stop()
	frames := history.NewStore(filepath.Join(server.Dir, "history"))
	w.record(frames, recorded)
	if err := frames.Close(); err != nil {
		t.Fatal(err)
	}
	launch.Ready(t, &first.Ready, first.Run)
	awaitDrives(t, api)
	return site{w, "http://" + self.At.String()}
}

// newNode returns the nth node, with two drives.
func newNode(dir string, n int, server address.Server) *role.Node {
	name, host := fmt.Sprint("m", n), fmt.Sprint("127.0.0.", n)
	node := &role.Node{Dir: filepath.Join(dir, name), Host: name, Address: address.HostPort{Host: host, Port: server.Port}, Servers: []address.Server{server}}
	for d := range 2 {
		node.Chunkservers = append(node.Chunkservers, &role.Chunkserver{
			Dir: filepath.Join(dir, fmt.Sprint(name, "-drive", d+1)), Host: name, Listen: address.HostPort{Host: host, Port: server.Port + 30 + d},
			Store: store.Options{SegmentBytes: 2 << 20, ReserveBytes: 1},
		})
	}
	return node
}

// awaitDrives waits until all nodes report their drives as working, and returns the chunkserver IDs by name.
func awaitDrives(t *testing.T, api *client.Client) (ids map[string]uint64) {
	polltest.Await(t, "all drives", func() bool {
		ids = make(map[string]uint64)
		reply, _ := api.ListNodes(t.Context(), client.ListNodesRequest{})
		for _, n := range reply.Nodes {
			for _, d := range n.Drives {
				if n.Reports && d.State.Works() && !strings.Contains(d.Name, ":c") {
					ids[d.Name] = d.Chunkserver
				}
			}
		}
		return len(ids) == drives
	})
	return ids
}

// createPast creates the metadata that the API would date to the present: the volumes, and the events of the slow night.
func createPast(t *testing.T, server *role.Server, w *week) {
	self := server.Members[0]
	listener, err := net.Listen("tcp", self.At.Raft().String())
	if err := errors.Join(err, os.Mkdir(server.Dir, 0o700)); err != nil {
		t.Fatal(err)
	}
	node, err := cluster.Open(cluster.Config{
		ID: self.ID, Dir: server.Dir, Servers: []cluster.Server{self.Server()}, Locate: address.Locate,
		Listener: listener, Dial: wire.DialTCP, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	created := uint64(w.end.Add(-30 * day).UnixMicro())
	polltest.Await(t, "a leader", func() bool {
		_, err := node.Apply(t.Context(), fsm.InitCluster{Time: created, Settings: fsm.DefaultSettings(uuid.New())})
		return err == nil
	})
	node.AwaitFormat(t.Context(), func(error) {})
	for _, load := range workloads {
		_, err := node.Apply(t.Context(), fsm.CreateVolume{User: "ops", Path: load.path, Size: 500 << 30, Time: created})
		err = errors.Join(err, node.ReadLocal(func(s *fsm.State) error {
			v, err := s.Volume(fsm.Root, load.path)
			w.ids = append(w.ids, fmt.Sprint(v.ID, "-", v.Time))
			return err
		}))
		if err != nil {
			t.Fatal(err)
		}
	}
	if _, err := node.Apply(t.Context(), fsm.RecordEvents{Events: w.events(slowDriveName)}); err != nil {
		t.Fatal(err)
	}
}
