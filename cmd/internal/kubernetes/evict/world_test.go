package evict

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	gateway "github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/csi"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// failure is the time of the last change of each node's Ready condition.
var failure = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// foreignVolume is in use on every node, and must remain so.
const foreignVolume = "kubernetes.io/csi/other.csi^disk"

type object = map[string]any

// A world is a mock Kubernetes API server beside a real localsnap cluster, in which it has its own
// user. It serves one request at a time, and checks the invariants before each.
type world struct {
	*testing.T
	api     *client.Client
	user    string
	server  *httptest.Server
	account string

	mu          sync.Mutex
	nodes       map[string]*mockNode
	pods        map[string]*mockPod
	attachments map[string]mockAttachment // by name
	events      map[string]string         // "REASON OBJECT: MESSAGE" by name
	requests    []string

	// intercept may reject a request, given as "METHOD PATH" or as the localsnap action. It runs with mu held.
	intercept func(request string) error
	// racing turns off the check of revocations, for tests that change a lease during an eviction.
	racing bool
	// migrating means that a writer's lease may be another node's.
	migrating bool
}

type mockNode struct {
	ready           bool
	version         int
	attached, inUse []string
}

type mockPod struct {
	uid, node, owner, phase string
	claims                  []string // claim NAME has the volume /USER/NAME, unless NAME starts with "other"
	volumes                 []object // besides the claims
	tolerations             []object
	created                 time.Time
	grace                   *int64
	finalizer               bool
}

type mockAttachment struct{ uid, node, claim string }

var worlds atomic.Int64

// newWorld returns a world with the given number of Ready nodes, named n1, n2 and so on.
func newWorld(t *testing.T, api *client.Client, nodes int) *world {
	w := &world{
		T: t, api: api, user: fmt.Sprint("user", worlds.Add(1)), account: t.TempDir(),
		nodes: make(map[string]*mockNode), pods: make(map[string]*mockPod),
		attachments: make(map[string]mockAttachment), events: make(map[string]string),
	}
	for i := range nodes {
		w.nodes[fmt.Sprint("n", i+1)] = &mockNode{ready: true, attached: []string{foreignVolume}, inUse: []string{foreignVolume}}
	}
	w.must(api.CreateDir(t.Context(), client.CreateDirRequest{User: w.user, File: w.path("")}))
	w.server = httptest.NewUnstartedServer(w.handler())
	w.server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, 0) // killed evictors abort handshakes
	w.server.StartTLS()
	t.Cleanup(w.server.Close)
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: w.server.Certificate().Raw})
	w.must(os.WriteFile(filepath.Join(w.account, "ca.crt"), ca, 0o600))
	w.must(os.WriteFile(filepath.Join(w.account, "token"), []byte("secret"), 0o600))
	return w
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// locked calls do while no request is being served.
func (w *world) locked(do func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	do()
}

func (w *world) path(claim string) string { return path.Join("/", w.user, claim) }

func (w *world) uniqueName(claim string) string {
	return "kubernetes.io/csi/localsnap.csi^" + w.path(claim)
}

// hostOf returns a node's host name, which differs from its name in Kubernetes.
func hostOf(node string) string { return node + ".example" }

func attachmentName(volume, node string) string {
	return fmt.Sprintf("csi-%x", sha256.Sum256([]byte(volume+"localsnap.csi"+node)))
}

// stage attaches a claim to a node, and returns the reservation. No gateway holds it yet.
func (w *world) stage(node, claim string, readOnly bool) string {
	w.Helper()
	if err := w.api.CreateFile(w.Context(), client.CreateFileRequest{User: w.user, File: w.path(claim), Size: 1}); !client.IsRepeat(err) {
		w.must(err)
	}
	r, err := w.api.CreateReservation(w.Context(), client.CreateReservationRequest{
		User: w.user, File: w.path(claim), Readonly: readOnly, Machine: hostOf(node), Device: uuid.NewString(), Purpose: csi.Purpose,
	})
	w.must(err)
	w.locked(func() {
		n := w.nodes[node]
		n.attached, n.inUse = append(n.attached, w.uniqueName(claim)), append(n.inUse, w.uniqueName(claim))
		w.attachments[attachmentName(w.path(claim), node)] = mockAttachment{uuid.NewString(), node, claim}
	})
	return r.UUID
}

// run starts a StatefulSet's pod, and stages those of its claims that the node does not have.
func (w *world) run(node, name string, claims ...string) *mockPod {
	w.Helper()
	for _, claim := range claims {
		if !strings.HasPrefix(claim, "other") && !slices.Contains(w.nodes[node].attached, w.uniqueName(claim)) {
			w.stage(node, claim, false)
		}
	}
	p := &mockPod{
		uid: uuid.NewString(), node: node, owner: "StatefulSet", phase: "Running", claims: claims, created: failure.Add(-time.Hour),
		volumes:     []object{{"name": "token", "projected": object{}}},
		tolerations: []object{{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}},
	}
	w.locked(func() { w.pods[name] = p })
	return p
}

func (w *world) setReady(ready bool, nodes ...string) {
	w.locked(func() {
		for _, name := range nodes {
			w.nodes[name].ready = ready
			w.nodes[name].version++
		}
	})
}

// reservations returns the reservations of a node, or of all nodes if node is empty.
func (w *world) reservations(node string) []client.Reservation {
	found, err := w.api.GetReservations(w.Context(), client.ReservationsRequest{User: w.user, Page: client.Page{Limit: 1000}})
	if err != nil {
		w.Error(err)
	}
	return slices.DeleteFunc(found.Reservations, func(r client.Reservation) bool { return node != "" && r.Machine != hostOf(node) })
}

func (w *world) leases(file string) []client.Attachment {
	found, err := w.api.GetAttachments(w.Context(), client.VolumeAttachmentsRequest{User: w.user, File: file})
	if err != nil {
		w.Error(err)
	}
	return found.Attachments
}

// checkFenced fails the test if a node could still write to a claim.
func (w *world) checkFenced(node, claim, action string) {
	if slices.ContainsFunc(w.reservations(node), func(r client.Reservation) bool { return r.File == w.path(claim) }) ||
		slices.ContainsFunc(w.leases(w.path(claim)), func(a client.Attachment) bool { return !a.Readonly && !w.migrating }) {
		w.Errorf("%s while node %s can still use %s", action, node, claim)
	}
}

// checkUnleased fails the test if a gateway holds a reservation.
func (w *world) checkUnleased(id string) {
	for _, r := range w.reservations("") {
		if r.UUID == id && slices.ContainsFunc(w.leases(r.File), func(a client.Attachment) bool { return a.Reservation == id }) {
			w.Errorf("the reservation of %s is revoked before its lease has ended", r.File)
		}
	}
}

// want checks the names of all pods, and the claims that a node has in each place that lists them.
func (w *world) want(pods, node, claims string) {
	w.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	got := map[string][]string{"pods": slices.Collect(maps.Keys(w.pods)), "reservations": nil, "VolumeAttachments": nil, "volumesInUse": nil}
	for _, r := range w.reservations(node) {
		got["reservations"] = append(got["reservations"], path.Base(r.File))
	}
	for _, a := range w.attachments {
		if a.node == node {
			got["VolumeAttachments"] = append(got["VolumeAttachments"], a.claim)
		}
	}
	for _, name := range w.nodes[node].inUse {
		got["volumesInUse"] = append(got["volumesInUse"], strings.TrimPrefix(name, w.uniqueName("")+"/"))
	}
	kept := strings.Fields(claims)
	want := map[string][]string{"pods": strings.Fields(pods), "reservations": kept, "VolumeAttachments": kept, "volumesInUse": append(slices.Clone(kept), foreignVolume)}
	if diff := cmp.Diff(want, got, cmpopts.EquateEmpty(), cmpopts.SortSlices(strings.Compare)); diff != "" {
		w.Errorf("state (-want +got):\n%s", diff)
	}
}

// wantEvent checks that an event starts with "REASON OBJECT" and contains text.
func (w *world) wantEvent(prefix, text string) {
	w.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	events := slices.Sorted(maps.Values(w.events))
	if !slices.ContainsFunc(events, func(e string) bool { return strings.HasPrefix(e, prefix+": ") && strings.Contains(e, text) }) {
		w.Errorf("no event %s with %q in %q", prefix, text, events)
	}
}

func (w *world) wantNoIntents() {
	w.Helper()
	found, err := w.api.ListFile(w.Context(), client.ListFileRequest{User: w.user, Dir: w.path(".evictions")})
	if len(found.FileInfos) > 0 || err != nil && !client.Refused(err, client.NotExist) {
		w.Errorf("intents: %v, %v", found.FileInfos, err)
	}
}

// evictor returns a new evictor, as after a restart.
func (w *world) evictor() *Evictor {
	servers, err := w.api.ListServers(w.Context(), client.ListServersRequest{})
	w.must(err)
	api := client.New(servers.Servers[0].Address)
	api.HTTP.Transport = w
	return &Evictor{Kube: kube.New(w.server.Listener.Addr().String(), w.account), API: api, User: w.user, Dir: w.path(""), Log: slog.New(slog.DiscardHandler)}
}

// rounds runs n rounds without pauses. They must succeed.
func (w *world) rounds(e *Evictor, n int) {
	w.Helper()
	for range n {
		w.must(e.round(w.Context()))
	}
}

// admit logs a request and passes it to intercept. mu must be held.
func (w *world) admit(request string) error {
	w.requests = append(w.requests, request)
	if w.intercept == nil {
		return nil
	}
	return w.intercept(request)
}

// RoundTrip passes an evictor's request to the localsnap cluster.
func (w *world) RoundTrip(r *http.Request) (*http.Response, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	query := r.URL.Query()
	if err := w.admit(query.Get("Action")); err != nil {
		body := fmt.Sprintf(`{"Code": "-1", "Message": %q}`, err)
		return &http.Response{StatusCode: http.StatusInternalServerError, Body: io.NopCloser(strings.NewReader(body))}, nil
	}
	if query.Get("Action") == "DeleteReservation" && !w.racing {
		w.checkUnleased(query.Get("UUID"))
	}
	return w.api.HTTP.Transport.RoundTrip(r)
}

// handler serves exactly the requests that the manifests' RBAC rules allow the evictor.
func (w *world) handler() http.Handler {
	mux := http.NewServeMux()
	for pattern, serve := range map[string]func(*http.Request) (int, object){
		"GET /api/v1/nodes":                                         w.listNodes,
		"GET /api/v1/nodes/{name}":                                  w.getNode,
		"PATCH /api/v1/nodes/{name}/status":                         w.patchNode,
		"GET /api/v1/pods":                                          w.listPods,
		"GET /api/v1/namespaces/apps/pods":                          w.listPods,
		"DELETE /api/v1/namespaces/apps/pods/{name}":                w.deletePod,
		"GET /api/v1/namespaces/apps/persistentvolumeclaims/{name}": w.getClaim,
		"GET /api/v1/persistentvolumes/{name}":                      w.getVolume,
		"GET /apis/storage.k8s.io/v1/volumeattachments/{name}":      w.getAttachment,
		"DELETE /apis/storage.k8s.io/v1/volumeattachments/{name}":   w.deleteAttachment,
		"POST /api/v1/namespaces/{namespace}/events":                w.createEvent,
		"/": func(r *http.Request) (int, object) {
			w.Errorf("unexpected request %s %s", r.Method, r.URL)
			return http.StatusForbidden, nil
		},
	} {
		mux.HandleFunc(pattern, func(out http.ResponseWriter, r *http.Request) {
			w.mu.Lock()
			defer w.mu.Unlock()
			status, reply := http.StatusServiceUnavailable, object(nil)
			if w.admit(r.Method+" "+r.URL.Path) == nil {
				status, reply = serve(r)
			}
			out.WriteHeader(status)
			json.NewEncoder(out).Encode(reply)
		})
	}
	return mux
}

// pageOf returns the requested page of at most two elements, and the list's metadata.
func pageOf(r *http.Request, all []object) ([]object, object) {
	from, _ := strconv.Atoi(r.FormValue("continue"))
	if from = min(from, len(all)); from+2 < len(all) {
		return all[from : from+2], object{"continue": strconv.Itoa(from + 2)}
	}
	return all[from:], object{}
}

func (w *world) listNodes(r *http.Request) (int, object) {
	if !strings.Contains(r.Header.Get("Accept"), "as=Table") || r.FormValue("includeObject") != "None" {
		w.Errorf("%s requests complete nodes", r.URL)
	}
	var rows []object
	for _, name := range slices.Sorted(maps.Keys(w.nodes)) {
		status := "NotReady"
		if w.nodes[name].ready {
			status = "Ready,SchedulingDisabled"
		}
		rows = append(rows, object{"cells": []any{name, status, "<none>"}})
	}
	rows, metadata := pageOf(r, rows)
	return http.StatusOK, object{"metadata": metadata, "rows": rows, "columnDefinitions": []object{{"name": "Name"}, {"name": "Status"}, {"name": "Roles"}}}
}

func (w *world) getNode(r *http.Request) (int, object) {
	name := r.PathValue("name")
	n := w.nodes[name]
	if n == nil {
		return http.StatusNotFound, nil
	}
	ready := object{"type": "Ready", "status": "Unknown", "lastTransitionTime": failure}
	if n.ready {
		ready["status"] = "True"
	}
	var attached []object
	for _, name := range n.attached {
		attached = append(attached, object{"name": name})
	}
	return http.StatusOK, object{
		"metadata": object{"name": name, "resourceVersion": strconv.Itoa(n.version)},
		"status":   object{"conditions": []object{{"type": "DiskPressure", "status": "True"}, ready}, "volumesAttached": attached, "volumesInUse": n.inUse},
	}
}

func (w *world) decode(r *http.Request, into any) {
	if err := json.NewDecoder(r.Body).Decode(into); err != nil {
		w.Error(err)
	}
}

// patchNode also plays the attach-detach controller, which detaches volumes that are not in use.
func (w *world) patchNode(r *http.Request) (int, object) {
	var patch kube.Node
	w.decode(r, &patch)
	n := w.nodes[r.PathValue("name")]
	if v := patch.Metadata.ResourceVersion; v != "" && v != strconv.Itoa(n.version) {
		return http.StatusConflict, nil
	}
	if n.ready {
		w.Error("the status of a Ready node is changed")
	}
	n.inUse, n.attached = patch.Status.VolumesInUse, slices.Clone(patch.Status.VolumesInUse)
	n.version++
	return http.StatusOK, nil
}

func (w *world) listPods(r *http.Request) (int, object) {
	node, selected := strings.CutPrefix(r.FormValue("fieldSelector"), "spec.nodeName=")
	if !selected && r.URL.Path == "/api/v1/pods" {
		w.Error("all pods are listed")
	}
	var items []object
	for _, name := range slices.Sorted(maps.Keys(w.pods)) {
		p := w.pods[name]
		if selected && p.node != node {
			continue
		}
		owners := []object{{"kind": "ConfigMap"}}
		if p.owner != "" {
			owners = append(owners, object{"kind": p.owner, "controller": true})
		}
		volumes := slices.Clone(p.volumes)
		for _, claim := range p.claims {
			volumes = append(volumes, object{"name": claim, "persistentVolumeClaim": object{"claimName": claim}})
		}
		items = append(items, object{
			"metadata": object{"name": name, "namespace": "apps", "uid": p.uid, "creationTimestamp": p.created, "deletionGracePeriodSeconds": p.grace, "ownerReferences": owners},
			"spec":     object{"volumes": volumes, "tolerations": p.tolerations}, "status": object{"phase": p.phase},
		})
	}
	items, metadata := pageOf(r, items)
	return http.StatusOK, object{"metadata": metadata, "items": items}
}

type deleteOptions struct {
	Preconditions      struct{ UID string }
	GracePeriodSeconds *int64
}

// conflicts reports whether the precondition fails for an object.
func (o deleteOptions) conflicts(uid string) bool {
	return o.Preconditions.UID != "" && o.Preconditions.UID != uid
}

func (w *world) deletePod(r *http.Request) (int, object) {
	var options deleteOptions
	w.decode(r, &options)
	name := r.PathValue("name")
	p := w.pods[name]
	switch {
	case p == nil:
		return http.StatusNotFound, nil
	case options.conflicts(p.uid):
		return http.StatusConflict, nil
	case options.GracePeriodSeconds == nil && w.nodes[p.node].ready: // the kubelet stops it
		delete(w.pods, name)
	case options.GracePeriodSeconds == nil:
		p.grace = new(int64(30))
	default:
		for _, claim := range p.claims {
			w.checkFenced(p.node, claim, "pod "+name+" is deleted")
		}
		p.grace = options.GracePeriodSeconds
		if !p.finalizer {
			delete(w.pods, name)
		}
	}
	return http.StatusOK, nil
}

func (w *world) getClaim(r *http.Request) (int, object) {
	switch name := r.PathValue("name"); name {
	case "other-missing":
		return http.StatusNotFound, nil
	case "other-unbound":
		return http.StatusOK, object{"spec": object{}}
	default:
		return http.StatusOK, object{"spec": object{"volumeName": "pv-" + name}}
	}
}

func (w *world) getVolume(r *http.Request) (int, object) {
	claim, driver := strings.TrimPrefix(r.PathValue("name"), "pv-"), "localsnap.csi"
	if strings.HasPrefix(claim, "other") {
		driver = "other.csi"
	}
	return http.StatusOK, object{"spec": object{"csi": object{"driver": driver, "volumeHandle": w.path(claim)}}}
}

func (w *world) getAttachment(r *http.Request) (int, object) {
	a, ok := w.attachments[r.PathValue("name")]
	if !ok {
		return http.StatusNotFound, nil
	}
	return http.StatusOK, object{"metadata": object{"name": r.PathValue("name"), "uid": a.uid, "annotations": object{"csi.alpha.kubernetes.io/node-id": hostOf(a.node)}}}
}

func (w *world) deleteAttachment(r *http.Request) (int, object) {
	var options deleteOptions
	w.decode(r, &options)
	a, ok := w.attachments[r.PathValue("name")]
	if !ok {
		return http.StatusNotFound, nil
	}
	if options.conflicts(a.uid) {
		return http.StatusConflict, nil
	}
	w.checkFenced(a.node, a.claim, "its VolumeAttachment is deleted")
	for name, p := range w.pods {
		if p.node == a.node && p.phase != "Succeeded" && slices.Contains(p.claims, a.claim) {
			w.Errorf("the VolumeAttachment of %s is deleted before pod %s", a.claim, name)
		}
	}
	delete(w.attachments, r.PathValue("name"))
	return http.StatusOK, nil
}

func (w *world) createEvent(r *http.Request) (int, object) {
	var e struct {
		Metadata        kube.Metadata
		InvolvedObject  kube.Reference
		Reason, Message string
	}
	w.decode(r, &e)
	if want := map[string]string{"Pod": "apps", "Node": "default"}[e.InvolvedObject.Kind]; r.PathValue("namespace") != want {
		w.Errorf("an event about %v is posted to %s", e.InvolvedObject, r.URL)
	}
	if _, ok := w.events[e.Metadata.Name]; ok {
		return http.StatusConflict, nil
	}
	w.events[e.Metadata.Name] = fmt.Sprintf("%s %s: %s", e.Reason, e.InvolvedObject.Name, e.Message)
	return http.StatusCreated, nil
}

// A nodeGateway is a node's gateway, whose link to the metadata servers can be cut. It always
// reaches the chunkservers, so only fencing stops its writes.
type nodeGateway struct {
	*gateway.Session
	w *world

	mu    sync.Mutex
	isCut bool
	conns []net.Conn
}

func (w *world) gateway() *nodeGateway {
	servers, err := w.api.ListServers(w.Context(), client.ListServersRequest{})
	w.must(err)
	var controls []string
	for _, s := range servers.Servers {
		var at address.Server
		w.must(at.UnmarshalText([]byte(s.Address)))
		controls = append(controls, at.Control().String())
	}
	g := &nodeGateway{w: w}
	dial := func(ctx context.Context, to string) (net.Conn, error) {
		if !slices.Contains(controls, to) {
			return wire.DialTCP(ctx, to)
		}
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.isCut {
			return nil, errors.New("the link is cut")
		}
		conn, err := wire.DialTCP(ctx, to)
		if err == nil {
			g.conns = append(g.conns, conn)
		}
		return conn, err
	}
	g.Session, err = gateway.Connect(gateway.Config{Servers: controls, Gateway: uuid.NewString(), Run: uuid.NewString(), Dial: dial, Log: slog.New(slog.DiscardHandler)})
	w.must(err)
	w.Cleanup(g.Close)
	return g
}

func (g *nodeGateway) cut(cut bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.isCut = cut
	if cut {
		for _, conn := range g.conns {
			conn.Close()
		}
	}
}

// attach attaches the volume of a reservation, which gives the gateway a lease on it.
func (g *nodeGateway) attach(reservation string) (*gateway.Volume, error) {
	found, err := g.StatReserved(g.w.Context(), reservation)
	if err != nil {
		return nil, err
	}
	return g.Attach(g.w.Context(), wire.Open{Reservation: reservation, Volume: found.ID, ReadOnly: found.ReadOnly})
}

func (g *nodeGateway) mustAttach(reservation string) *gateway.Volume {
	g.w.Helper()
	v, err := g.attach(reservation)
	g.w.must(err)
	return v
}

func (w *world) await(what string, done func() bool) {
	w.Helper()
	polltest.Await(w, what, done)
}
