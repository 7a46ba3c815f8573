package evict

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/lease"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/csi"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// TestEvictor runs the tests that can share a cluster. In them, a reservation that no gateway has
// attached stands for one whose lease has expired.
func TestEvictor(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, _ := apitest.Cluster(t)
	for name, test := range map[string]func(*testing.T, *client.Client){
		"majority":         testMajority,
		"pods":             testPods,
		"shared claims":    testSharedClaims,
		"readers":          testReaders,
		"foreign disk":     testForeignDisk,
		"migration":        testMigration,
		"live gateway":     testLiveGateway,
		"confirmation":     testConfirmation,
		"late gateway":     testLateGateway,
		"successor":        testSuccessor,
		"returning node":   testReturningNode,
		"rejected request": testRejectedDeletion,
		"kills":            testKills,
		"two evictors":     testTwoEvictors,
		"requests":         testRequests,
	} {
		t.Run(name, func(t *testing.T) { test(t, api) })
	}
}

var errDown = errors.New("down")

func testMajority(t *testing.T, api *client.Client) {
	for _, c := range []struct {
		dead, nodes int
		evicts      bool
	}{{1, 1, false}, {1, 2, true}, {2, 2, false}, {1, 3, true}, {2, 3, false}, {2, 5, true}, {3, 5, false}} {
		t.Run(fmt.Sprint(c.dead, " of ", c.nodes), func(t *testing.T) {
			w := newWorld(t, api, c.nodes)
			w.run("n1", "db", "data")
			for i := range c.dead {
				w.setReady(false, fmt.Sprint("n", i+1))
			}
			w.rounds(w.evictor(), confirmations)
			if c.evicts {
				w.want("", "n1", "")
				w.wantEvent("Evicted db", "node n1")
				w.wantEvent("VolumeReleased n1", w.path("data"))
			} else {
				w.want("db", "n1", "data")
				w.wantEvent("EvictionDeclined n1", "most nodes")
			}
			w.wantNoIntents()
		})
	}
}

// Each case is a pod on the same dead node, so the pods that stay must not hold up the others.
func testPods(t *testing.T, api *client.Client) {
	w := newWorld(t, api, 3)
	mount := func(source string, fields object) func(*mockPod) {
		return func(p *mockPod) { p.volumes = append(p.volumes, object{"name": "extra", source: fields}) }
	}
	claim := func(name string) func(*mockPod) { return func(p *mockPod) { p.claims = append(p.claims, name) } }
	tolerate := func(o object) func(*mockPod) { return func(p *mockPod) { p.tolerations = append(p.tolerations, o) } }
	cases := map[string]struct {
		change func(*mockPod)
		stays  string
	}{
		"deployment":    {func(p *mockPod) { p.owner = "ReplicaSet" }, ""},
		"operator":      {func(p *mockPod) { p.owner = "Cluster" }, ""},
		"terminating":   {func(p *mockPod) { p.grace = new(int64(30)) }, ""},
		"stopped":       {func(p *mockPod) { p.phase, p.grace = "Failed", new(int64(30)) }, ""},
		"starting":      {func(p *mockPod) { p.phase, p.created = "Pending", failure.Add(time.Second) }, ""},
		"scratch":       {mount("emptyDir", object{}), ""},
		"vault":         {mount("csi", object{"readOnly": true}), ""},
		"dedicated":     {tolerate(object{"key": "dedicated", "operator": "Exists"}), ""},
		"bare":          {func(p *mockPod) { p.owner = "" }, "no controller"},
		"daemon":        {func(p *mockPod) { p.owner = "DaemonSet" }, "belongs to this node"},
		"static":        {func(p *mockPod) { p.owner = "Node" }, "belongs to this node"},
		"pinned":        {func(p *mockPod) { p.phase, p.created = "Pending", failure.Add(time.Minute) }, "after the failure"},
		"mixed":         {claim("other"), "cannot fence its volume other"},
		"missing-claim": {claim("other-missing"), "cannot fence"},
		"unbound-claim": {claim("other-unbound"), "cannot fence"},
		"wrong-handle":  {claim("nowhere"), "has no volume"},
		"nfs":           {mount("nfs", object{"server": "filer"}), "cannot fence its volume extra"},
		"inline":        {mount("csi", object{}), "cannot fence"},
		"unknown-type":  {mount("future", object{}), "cannot fence"},
		"tolerant":      {tolerate(object{"operator": "Exists"}), "tolerates"},
		"opted-out":     {tolerate(object{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute"}), "tolerates"},
	}
	var staying string
	for name, c := range cases {
		c.change(w.run("n1", name, name))
		if c.stays != "" {
			staying += " " + name
		}
	}
	w.stage("n1", "generic-extra", false)
	mount("ephemeral", object{})(w.run("n1", "generic"))
	w.run("n1", "completed", "completed").phase = "Succeeded" // is kept for its logs, but loses its volume
	w.run("n1", "stateless")
	w.run("n1", "unrelated", "other")
	w.run("n2", "healthy", "healthy")
	w.run("n1", "job", "job").finalizer = true
	w.setReady(false, "n1")

	e := w.evictor()
	w.rounds(e, confirmations+1)
	w.wantEvent("EvictionDeclined job", "finalizers")
	w.locked(func() { delete(w.pods, "job") })
	w.rounds(e, 1)

	pods := staying + " completed stateless unrelated healthy"
	w.want(pods, "n1", staying)
	w.want(pods, "n2", "healthy")
	for name, c := range cases {
		if c.stays == "" {
			w.wantEvent("Evicted "+name, "")
		} else {
			w.wantEvent("EvictionDeclined "+name, c.stays)
		}
	}
}

func testSharedClaims(t *testing.T, api *client.Client) {
	w := newWorld(t, api, 3)
	w.run("n1", "a", "ab", "own")
	w.run("n1", "b", "ab", "bc")
	w.run("n1", "c", "bc").owner = ""
	w.run("n1", "x", "xy")
	w.run("n1", "y", "xy")
	w.setReady(false, "n1")
	w.rounds(w.evictor(), confirmations)
	w.want("a b c", "n1", "ab own bc")
	w.wantEvent("EvictionDeclined a", "with pod b")
	w.wantEvent("EvictionDeclined b", "with pod c")
}

// Another node's lease on a ReadOnlyMany volume neither protects the dead node nor ends with it.
func testReaders(t *testing.T, api *client.Client) {
	w := newWorld(t, api, 3)
	w.stage("n1", "shared", true)
	live := w.gateway().mustAttach(w.stage("n2", "shared", true))
	w.run("n1", "dead", "shared")
	w.run("n2", "live", "shared")
	w.setReady(false, "n1")
	w.rounds(w.evictor(), confirmations)
	w.want("live", "n1", "")
	w.want("live", "n2", "shared")
	_, err := live.Read(t.Context(), 0, 4096)
	w.must(err)
}

// A pod stays if the evictor cannot attribute its volume's writer to the node.
func testForeignDisk(t *testing.T, api *client.Client) {
	for _, r := range []client.CreateReservationRequest{{Machine: "renamed", Purpose: csi.Purpose}, {Machine: hostOf("n1"), Purpose: "an operator"}} {
		w := newWorld(t, api, 3)
		w.must(api.DeleteReservation(t.Context(), client.DeleteReservationRequest{User: w.user, UUID: w.stage("n1", "data", false)}))
		r.User, r.File, r.Device = w.user, w.path("data"), "disk"
		_, err := api.CreateReservation(t.Context(), r)
		w.must(err)
		w.run("n1", "db", "data")
		w.setReady(false, "n1")
		w.rounds(w.evictor(), confirmations)
		w.wantEvent("EvictionDeclined db", "reserved for another disk")
		if len(w.pods) != 1 || len(w.reservations("")) != 1 {
			t.Errorf("pods %v and reservations %v remain, want one each", w.pods, w.reservations(""))
		}
	}
}

// The target of a migration dies. It loses its pod and reservation, also if an earlier evictor was killed
// after the fence, and the source continues.
func testMigration(t *testing.T, api *client.Client) {
	for _, fenced := range []bool{false, true} {
		w := newWorld(t, api, 3)
		w.migrating = true
		w.must(api.DeleteReservation(t.Context(), client.DeleteReservationRequest{User: w.user, UUID: w.stage("n1", "data", false)}))
		request := client.CreateReservationRequest{User: w.user, File: w.path("data"), Machine: "n2", Device: "d", Purpose: csi.Purpose}
		source, err := api.CreateReservation(t.Context(), request)
		w.must(err)
		held := w.gateway().mustAttach(source.UUID)
		if fenced {
			w.attachments[attachmentName(w.path("data"), "n2")] = mockAttachment{"uid", "n2", "data"}
		} else {
			request.Machine, request.With = hostOf("n1"), source.UUID
			_, err = api.CreateReservation(t.Context(), request)
			w.must(err)
		}
		w.run("n1", "target", "data")
		w.setReady(false, "n1")
		w.rounds(w.evictor(), confirmations)
		w.want("", "n1", "")
		w.must(held.WriteAt(t.Context(), make([]byte, 512), 0))
	}
}

// One lease shows that only the kubelet is down, and protects all pods of the node.
func testLiveGateway(t *testing.T, api *client.Client) {
	w := newWorld(t, api, 3)
	held := w.gateway().mustAttach(w.stage("n1", "held", false))
	w.run("n1", "a", "held")
	w.run("n1", "b", "idle")
	w.setReady(false, "n1")
	e := w.evictor()
	w.rounds(e, confirmations+1)
	w.wantEvent("EvictionDeclined n1", "still holds its lease")

	w.must(held.Close(t.Context())) // as if the gateway restarted
	w.rounds(e, confirmations-1)
	w.want("a b", "n1", "held idle")
	w.rounds(e, 1)
	w.want("", "n1", "")
}

// Any round that does not confirm a node's death restarts the count.
func testConfirmation(t *testing.T, api *client.Client) {
	down := func(prefix string) func(*world) {
		return func(w *world) {
			w.intercept = func(request string) error {
				if strings.HasPrefix(request, prefix) {
					return errDown
				}
				return nil
			}
		}
	}
	for name, interrupt := range map[string]func(*world){
		"Kubernetes is down": down("GET "),
		"pods are unknown":   down("GET /api/v1/pods"),
		"leases are unknown": down("GetAttachments"),
		"the node is Ready":  func(w *world) { w.nodes["n1"].ready = true },
		"most nodes fail":    func(w *world) { w.nodes["n2"].ready = false },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, api, 3)
			w.run("n1", "db", "data")
			w.setReady(false, "n1")
			e := w.evictor()
			w.rounds(e, confirmations-1)
			w.locked(func() { interrupt(w) })
			if err := e.round(t.Context()); (err != nil) != (w.intercept != nil) {
				t.Errorf("the interrupted round returned %v", err)
			}
			w.locked(func() { w.intercept, w.nodes["n1"].ready, w.nodes["n2"].ready = nil, false, true })
			w.rounds(e, confirmations-1)
			w.want("db", "n1", "data")
			w.rounds(e, 1)
			w.want("", "n1", "")
		})
	}
}

// before calls do once, with mu held, before the first request that has the prefix.
func (w *world) before(prefix string, do func()) {
	w.locked(func() {
		w.intercept = func(request string) error {
			if strings.HasPrefix(request, prefix) {
				w.intercept = nil
				do()
			}
			return nil
		}
	})
}

// A gateway that attaches between the last check and the revocation is fenced before the pod is deleted.
func testLateGateway(t *testing.T, api *client.Client) {
	t.Parallel()
	w := newWorld(t, api, 3)
	reservation, g := w.stage("n1", "data", false), w.gateway()
	w.run("n1", "db", "data")
	w.setReady(false, "n1")
	w.racing = true
	w.before("DeleteReservation", func() {
		if _, err := g.attach(reservation); err != nil {
			t.Error(err)
		}
		g.cut(true) // so that it cannot release the attachment
	})
	e := w.evictor()
	w.await("the eviction", func() bool {
		_ = e.round(t.Context()) // fails once
		return len(w.pods) == 0
	})
	w.want("", "n1", "")
}

// A slow evictor deletes neither the pod nor the VolumeAttachment that has replaced the one it saw.
func testSuccessor(t *testing.T, api *client.Client) {
	w := newWorld(t, api, 3)
	old := w.run("n1", "db", "data")
	w.setReady(false, "n1")
	w.before("DELETE /api/v1/namespaces/apps/pods/db", func() {
		old.uid, old.node = uuid.NewString(), "n2"
		for name, a := range w.attachments {
			a.uid = uuid.NewString()
			w.attachments[name] = a
		}
	})
	w.rounds(w.evictor(), confirmations)
	if len(w.pods) != 1 || len(w.attachments) != 1 {
		t.Errorf("pods %v and attachments %v remain, want one each", w.pods, w.attachments)
	}
}

// The evictor leaves the status of a node to its kubelet once that is back.
func testReturningNode(t *testing.T, api *client.Client) {
	for _, at := range []string{"DELETE /api/v1/namespaces/apps/pods/db", "PATCH "} {
		w := newWorld(t, api, 3)
		w.run("n1", "db", "data")
		w.setReady(false, "n1")
		n := w.nodes["n1"]
		w.before(at, func() { n.ready, n.version = true, n.version+1 })
		w.rounds(w.evictor(), confirmations+1)
		if len(w.pods) != 0 || len(n.inUse) != 2 {
			t.Errorf("return before %s: pods %v, volumesInUse %v", at, w.pods, n.inUse)
		}
	}
}

// A pod that cannot be deleted, as with an admission webhook, does not hold up the others.
func testRejectedDeletion(t *testing.T, api *client.Client) {
	w := newWorld(t, api, 3)
	w.run("n1", "a", "a")
	w.run("n1", "b", "b")
	w.setReady(false, "n1")
	w.intercept = func(request string) error {
		if request == "DELETE /api/v1/namespaces/apps/pods/a" || strings.HasSuffix(request, "/events") {
			return errDown
		}
		return nil
	}
	e := w.evictor()
	w.rounds(e, confirmations-1)
	if err := e.round(t.Context()); err == nil || len(w.pods) != 1 || len(w.attachments) != 1 {
		t.Errorf("%v; pods %v, attachments %v", err, w.pods, w.attachments)
	}
	w.locked(func() { w.intercept = nil })
	w.rounds(e, 1)
	w.want("", "n1", "")
}

func changes(request string) bool {
	return !strings.HasPrefix(request, "GET ") && !strings.HasPrefix(request, "Get") && !strings.HasPrefix(request, "List")
}

// testKills kills the evictor after each of its changes. Its successor finds the node dead or Ready.
func testKills(t *testing.T, api *client.Client) {
	for _, returns := range []bool{false, true} {
		for steps, killed := 1, true; killed; steps++ {
			killed = false
			t.Run(fmt.Sprintf("after %d, returns %t", steps, returns), func(t *testing.T) {
				w := newWorld(t, api, 3)
				w.run("n1", "a", "own", "shared")
				w.run("n1", "b", "shared")
				w.setReady(false, "n1")
				left := steps
				w.intercept = func(request string) error {
					if left == 0 {
						killed = true
						return errDown
					}
					if changes(request) {
						left--
					}
					return nil
				}
				for e, i := w.evictor(), 0; i < confirmations; i++ {
					_ = e.round(t.Context())
				}
				w.locked(func() { w.intercept = nil })

				w.setReady(returns, "n1")
				e := w.evictor()
				w.rounds(e, confirmations)
				if !returns {
					w.want("", "n1", "")
				}
				w.rounds(e, abandonedAfter-confirmations)
				w.wantNoIntents()
				if len(w.pods) == 0 {
					return
				}
				reserved := w.reservations("n1")
				for name, p := range w.pods {
					for _, claim := range p.claims {
						if !slices.ContainsFunc(reserved, func(r client.Reservation) bool { return r.File == w.path(claim) }) {
							t.Errorf("pod %s runs on without %s", name, claim)
						}
					}
				}
			})
		}
	}
}

func testTwoEvictors(t *testing.T, api *client.Client) {
	w := newWorld(t, api, 3)
	for i := range 5 {
		w.run("n1", fmt.Sprint("db", i), fmt.Sprint("data", i))
	}
	w.setReady(false, "n1")
	var both sync.WaitGroup
	for _, e := range []*Evictor{w.evictor(), w.evictor()} {
		both.Go(func() {
			for range confirmations + 1 {
				if err := e.round(t.Context()); err != nil {
					t.Error(err)
				}
			}
		})
	}
	both.Wait()
	w.want("", "n1", "")
	w.wantNoIntents()
}

// The cost of a round does not depend on the pods of healthy nodes, and claims are resolved once.
func testRequests(t *testing.T, api *client.Client) {
	w := newWorld(t, api, 2)
	for i := range 5000 {
		w.run("n2", fmt.Sprint("pod", i), "other")
	}
	w.run("n1", "a", "other")
	w.run("n1", "b", "other")
	e := w.evictor()
	want := func(requests ...string) {
		t.Helper()
		w.rounds(e, 1)
		w.locked(func() { w.requests = nil })
		w.rounds(e, 1)
		if !slices.Equal(w.requests, requests) {
			t.Errorf("a round sent %q, want %q", w.requests, requests)
		}
	}
	want("GET /api/v1/nodes", "ListFile")
	w.setReady(false, "n1")
	want("GET /api/v1/nodes", "GET /api/v1/nodes/n1", "GET /api/v1/pods", "ListFile")
}

// TestPartition cuts a writing node off from the metadata servers, and then changes their leader.
// The node can still reach the chunkservers.
func TestPartition(t *testing.T) {
	t.Parallel()
	api, _ := apitest.Cluster(t)
	w, ctx := newWorld(t, api, 3), t.Context()
	reservation, first := w.stage("n1", "data", false), w.gateway()
	old := first.mustAttach(reservation)
	w.run("n1", "db", "data")

	acknowledged := bytes.Repeat([]byte("1"), 4096)
	w.must(old.WriteAt(ctx, acknowledged, 0))

	cutAt := time.Now()
	first.cut(true)
	w.setReady(false, "n1")
	if err := old.WriteAt(ctx, acknowledged, 0); err != nil && time.Since(cutAt) < lease.Writer/2 {
		t.Fatalf("the cut alone stops writes, so this test cannot show fencing: %v", err)
	}
	w.must(api.TransferLeadership(ctx, client.TransferLeadershipRequest{}))

	// The new leader knows no gateway. The world checks that nothing is revoked before the lease ends.
	e := w.evictor()
	w.await("the eviction", func() bool {
		w.must(e.round(ctx))
		return len(w.pods) == 0
	})
	w.want("", "n1", "")

	checkFenced := func() {
		t.Helper()
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if err := old.WriteAt(ctx, bytes.Repeat([]byte("x"), 4096), 0); err == nil {
			t.Error("the old pod wrote after its eviction")
		}
	}
	use := func(g *nodeGateway, node string) {
		t.Helper()
		id := w.stage(node, "data", false)
		v := g.mustAttach(id)
		if data, err := v.Read(ctx, 0, 4096); err != nil || !bytes.Equal(data, acknowledged) {
			t.Errorf("%s read %.8q, %v; want %.8q", node, data, err, acknowledged)
		}
		acknowledged = bytes.Repeat([]byte(node), 2048)
		w.must(v.WriteAt(ctx, acknowledged, 0))
		w.must(v.Close(ctx))
		w.must(api.DeleteReservation(ctx, client.DeleteReservationRequest{User: w.user, UUID: id}))
	}
	checkFenced()
	use(w.gateway(), "n2")

	// The node returns. Its old disk stays fenced, but it can get a new one.
	first.cut(false)
	if _, err := first.attach(reservation); !errors.Is(err, wire.ErrNotExist) {
		t.Errorf("attaching the revoked reservation: %v", err)
	}
	checkFenced()
	use(first, "n1")
}
