package role

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// busyPoints returns the points of the last hour that have writes and a latency.
func (f *fleet) busyPoints(r client.HistoryRequest) []client.HistoryPoint {
	f.t.Helper()
	reply, err := f.users.GetHistory(f.t.Context(), r)
	if err != nil {
		f.t.Fatal(err)
	}
	return slices.DeleteFunc(reply.Points, func(p client.HistoryPoint) bool { return p.Rate == nil || p.Rate.Writes == 0 || p.Latency == 0 })
}

// A server that was down during a load has its history when it leads later. So has a server whose file is corrupt, and
// a cluster that has restarted.
func TestHistorySurvives(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startFleet(t, nil)
		f.await("a volume", func() bool {
			return f.users.CreateFile(t.Context(), client.CreateFileRequest{User: "ann", File: "/v", Size: 1}) == nil
		})
		absent := (f.leader() + 1) % devServers
		f.stop(&f.servers[absent])
		v, err := f.session.Attach(t.Context(), wire.Open{Path: "/v"})
		if err != nil {
			t.Fatal(err)
		}
		for n := range uint64(75) {
			if err := v.WriteAt(t.Context(), make([]byte, chunk.BlockSize), n%16*chunk.Size); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
		}
		if err := v.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(f.serverDir(absent), historyFile), []byte("corrupt, and longer than a header"), 0o600); err != nil {
			t.Fatal(err)
		}
		f.startServer(absent)
		time.Sleep(45 * time.Second)

		nodes, err := f.users.ListNodes(t.Context(), client.ListNodesRequest{})
		if err != nil {
			t.Fatal(err)
		}
		node := nodes.Nodes[0]
		requests := []client.HistoryRequest{{User: "ann", File: "/v"}, {}, {Pool: "default"}, {Node: node.Name}, {Drive: node.Drives[0].Name}}
		var recorded [][]client.HistoryPoint
		for _, r := range requests {
			recorded = append(recorded, f.busyPoints(r))
			if points := recorded[len(recorded)-1]; len(points) < 2 || points[1].Used == nil {
				t.Fatalf("%+v has the busy points %+v", r, points)
			}
		}
		if rate := recorded[0][1].Rate; rate.Writes < 0.9 || rate.Writes > 1.1 {
			t.Errorf("one write per second was recorded as %+v", rate)
		}
		same := func(when string) {
			t.Helper()
			for i, r := range requests[:3] { // a new leader may not know the drives yet
				if diff := cmp.Diff(recorded[i], f.busyPoints(r)); diff != "" {
					t.Errorf("%s, %+v differs:\n%s", when, r, diff)
				}
			}
		}
		if err := f.users.TransferLeadership(t.Context(), client.TransferLeadershipRequest{ID: f.members[absent].ID}); err != nil {
			t.Fatal(err)
		}
		f.await("the new leader", func() bool { return f.leader() == absent })
		same("at the server that was down")

		for i := range f.servers {
			f.stop(&f.servers[i])
		}
		for i := range f.servers {
			f.startServer(i)
		}
		same("after a restart")
	})
}
