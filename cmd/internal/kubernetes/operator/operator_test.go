package operator

import (
	"bytes"
	"context"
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
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
)

// world is a Kubernetes API server and a localsnap cluster in memory, with a real Gate in each pod.
// make test-kubernetes uses the real ones.
type world struct {
	*testing.T
	o    *Operator
	now  time.Time
	dirs string // parent of the nodes' directories

	mu      sync.Mutex
	objects map[string][]byte // by RESOURCE/NAME
	serial  int
	view    *view             // nil if the cluster does not reply
	gates   map[string]string // listen address by host
	unready map[string]bool   // by pod: whether the last patch set both the gate and Ready to False
	events  []string
}

func newWorld(t *testing.T, nodes string) *world {
	t.Parallel()
	w := &world{T: t, now: time.Now(), dirs: t.TempDir(), objects: make(map[string][]byte), gates: make(map[string]string), unready: make(map[string]bool)}
	server, cluster := httptest.NewTLSServer(http.HandlerFunc(w.serveKubernetes)), httptest.NewServer(http.HandlerFunc(w.serveCluster))
	t.Cleanup(server.Close)
	t.Cleanup(cluster.Close)
	account := t.TempDir()
	w.must(directory{"token": nil, "ca.crt": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})}.write(account))
	w.o = &Operator{Kube: kube.New(server.Listener.Addr().String(), account), Namespace: "ns", Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler), dial: w.dial}
	w.must(w.o.renewCertificates(t.Context(), w.now))
	w.o.cluster = client.New(cluster.URL)
	for _, n := range nodesOf(nodes) {
		w.put("nodes/"+n.Metadata.Name, n)
	}
	w.install("v1")
	return w
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) put(key string, object any) {
	text, err := json.Marshal(object)
	w.must(err)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.objects[key] = text
}

func (w *world) get(key string, object any) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return json.Unmarshal(w.objects[key], object) == nil
}

func (w *world) remove(prefix string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	maps.DeleteFunc(w.objects, func(key string, _ []byte) bool { return strings.HasPrefix(key, prefix) })
}

func (w *world) setView(v *view) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.view = v
}

// install does what kubectl apply does, which leaves older templates in place.
func (w *world) install(revision string) {
	w.o.Template = "template-" + revision
	w.put("services/"+storageService, object{metadata{UID: "first", Annotations: map[string]string{templateAnnotation: w.o.Template}}})
	w.o.settled.Store(false)
	w.put("podtemplates/"+w.o.Template, fields{"template": fields{
		"metadata": metadata{Annotations: map[string]string{revisionAnnotation: revision, imageAnnotation: revision}},
		"spec":     fields{"containers": items{fields{"args": items{"node"}}}, "volumes": items{fields{"name": "tls"}}},
	}})
}

func (w *world) serveKubernetes(out http.ResponseWriter, r *http.Request) {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, key, _ := strings.Cut(strings.Replace(r.URL.Path, "/namespaces/ns", "", 1), "/v1/")
	body, _ := io.ReadAll(r.Body)
	var sent, stored fields
	var sentMeta, storedMeta object
	_, _ = json.Unmarshal(body, &sent), json.Unmarshal(body, &sentMeta)
	if r.Method == http.MethodPost && !strings.Contains(key, "/") {
		key += "/" + sentMeta.Metadata.Name
	}
	_, _ = json.Unmarshal(w.objects[key], &stored), json.Unmarshal(w.objects[key], &storedMeta)
	switch parent := path.Dir(key); {
	case parent == ".":
		var list [][]byte
		for name, text := range w.objects {
			if path.Dir(name) == key && strings.HasPrefix(name, "pods/node-") == (r.FormValue("labelSelector") == nodePodLabels) {
				list = append(list, text)
			}
		}
		fmt.Fprintf(out, `{"items": [%s]}`, bytes.Join(list, []byte(",")))
	case path.Base(key) == "status":
		var p pod
		_ = json.Unmarshal(body, &p)
		c := p.Status.Conditions
		w.unready[path.Base(parent)] = len(c) == 2 && c[0].Status == "False" && c[1].Type == "Ready" && c[1].Status == "False"
	case path.Base(key) == "eviction":
		w.events = append(w.events, "evict "+parent)
		delete(w.objects, parent)
	case r.Method == http.MethodDelete:
		w.events = append(w.events, "delete "+key)
		delete(w.objects, key)
	case r.Method == http.MethodGet && stored == nil:
		out.WriteHeader(http.StatusNotFound)
	case r.Method == http.MethodGet:
		out.Write(w.objects[key])
	case r.Method != http.MethodPatch && sentMeta.Metadata.ResourceVersion != storedMeta.Metadata.ResourceVersion:
		out.WriteHeader(http.StatusConflict)
	default:
		w.serial++
		sent["metadata"].(fields)["resourceVersion"] = strconv.Itoa(w.serial)
		w.objects[key], _ = json.Marshal(sent)
		out.Write(w.objects[key])
	}
}

func (w *world) serveCluster(out http.ResponseWriter, r *http.Request) {
	w.mu.Lock()
	defer w.mu.Unlock()
	reply := fields{"Code": client.Internal, "Message": "down"}
	if v := w.view; v != nil {
		reply = fields{"Code": client.OK, "Message": "up", "Servers": v.servers, "Chunkservers": v.chunkservers, "Copysets": v.copysets, "Pools": v.pools}
	}
	if r.FormValue("Action") == "SetPool" {
		w.events = append(w.events, "replicas "+r.FormValue("Replicas"))
	}
	_ = json.NewEncoder(out).Encode(reply)
}

func (w *world) dial(ctx context.Context, address string) (net.Conn, error) {
	w.mu.Lock()
	at := w.gates[strings.TrimSuffix(address, ":"+ProbePort)]
	w.mu.Unlock()
	if at == "" {
		return nil, errors.New("no such host")
	}
	return new(net.Dialer).DialContext(ctx, "tcp", at)
}

// identity loads the certificate in a Secret.
func (w *world) identity(name string) *identity.Identity {
	var s secret
	w.get("secrets/"+name, &s)
	dir := w.TempDir()
	w.must(s.Data.write(dir))
	id, err := identity.Open(dir, w.o.Log)
	w.must(err)
	return id
}

// use puts data into a node's directory.
func (w *world) use(node string) error {
	return directory{"raft.db": nil}.write(filepath.Join(w.dirs, node, "server"))
}

// start starts new pods from the StatefulSets of the nodes. It returns a channel for each, which
// receives whether the pod was told to create the cluster.
func (w *world) start(nodes ...string) (created []chan bool) {
	for _, node := range nodes {
		var set struct{ Spec struct{ Template pod } }
		if !w.get("statefulsets/"+setName(node), &set) {
			w.Fatalf("node %s has no StatefulSet", node)
		}
		p := set.Spec.Template
		p.Metadata.Name, p.Status.ContainerStatuses = setName(node)+"-0", make([]containerStatus, 1)
		p.Status.ContainerStatuses[0].State.Running = new(struct{})
		w.put("pods/"+p.Metadata.Name, p)

		l, err := net.Listen("tcp", "127.0.0.1:0")
		w.must(err)
		w.mu.Lock()
		w.gates[w.o.host(node)] = l.Addr().String()
		w.mu.Unlock()
		gate := Gate{Dirs: []string{filepath.Join(w.dirs, node)}, Identity: w.identity(serverSecret), Log: w.o.Log}
		result, ended := make(chan bool, 1), make(chan error)
		go func() {
			ended <- gate.Run(w.Context(), l, func(ctx context.Context, create bool, _ func()) error {
				err := w.use(node)
				result <- create
				<-ctx.Done()
				return err
			})
		}()
		w.Cleanup(func() { w.must(<-ended) })
		created = append(created, result)
	}
	return created
}

// round runs one round, and checks its effects and one of the reasons why it waits.
func (w *world) round(reason string, events ...string) {
	w.Helper()
	w.now = w.now.Add(slowPeriod)
	waiting, err := w.o.round(w.Context(), w.now)
	w.must(err)
	w.mu.Lock()
	defer w.mu.Unlock()
	if all := strings.Join(waiting, "; "); !strings.Contains(all, reason) || reason == "" && all != "" || !slices.Equal(w.events, events) {
		w.Fatalf("did %q and waits because %q, want %q and %q", w.events, all, events, reason)
	}
	w.events = nil
}

func (w *world) created() bool {
	r, err := w.o.readRecord(w.Context())
	w.must(err)
	return r.created
}

// settle brings up a new cluster on the nodes a, b and c.
func (w *world) settle() {
	w.Helper()
	w.round("does not exist yet")
	pods := w.start("a", "b")
	w.round("only when all storage pods have reported")
	if w.created() {
		w.Fatal("created a cluster although node c has not reported")
	}
	pods = append(pods, w.start("c")...)
	w.round("no metadata leader")
	if !<-pods[0] || !w.created() {
		w.Fatal("node a has not created the cluster")
	}
	w.setView(viewOf("a b c", "a b c"))
	w.round("replica count")
	if <-pods[1] || <-pods[2] {
		w.Fatal("a second node has created a cluster")
	}
	w.round("")
	if !w.o.settled.Load() {
		w.Fatal("the operator is not ready")
	}
}

func TestEmptyDirectoriesCreateNoSecondCluster(t *testing.T) {
	w := newWorld(t, "a b c")
	w.settle()
	w.setView(nil)
	w.must(os.RemoveAll(w.dirs))
	w.remove("statefulsets/")
	w.remove("pods/")
	w.round("does not exist yet")
	pods := w.start("a", "b", "c")
	w.round("all directories are empty, but a cluster has existed")
	if len(pods[0]) > 0 {
		t.Error("node a has started")
	}
	w.remove("configmaps/")
	w.round("no metadata leader")
	if !<-pods[0] {
		t.Error("node a has not created a cluster after the record was deleted")
	}
}

func TestClusterIsFoundWithoutRecord(t *testing.T) {
	w := newWorld(t, "a b c")
	w.must(w.use("c"))
	w.round("does not exist yet")
	pods := w.start("a", "b", "c")
	w.round("no metadata leader")
	w.setView(viewOf("a b c", "a b c"))
	w.round("replica count")
	if <-pods[0] || <-pods[1] || <-pods[2] {
		t.Error("a node has created a second cluster")
	}
}

func TestUpgrade(t *testing.T) {
	w := newWorld(t, "a b c")
	w.settle()
	w.install("v2")
	for _, node := range []string{"b", "c", "a"} {
		w.round("outdated", "evict pods/storage-"+node+"-0")
		w.round("node " + node + ": its storage pod is not running")
		v := viewOf("a b c", "a b c")
		v.copysets[0].Members[node[0]-'a'].State = client.MemberSyncing
		w.setView(v)
		w.start(node)
		w.round("node " + node + ": 1 replica is not in sync")
		for pod, unready := range w.unready {
			if unready != (pod == setName(node)+"-0") || w.o.settled.Load() {
				t.Fatalf("while %s resyncs, the unready pods are %v, and the operator is ready: %v", node, w.unready, w.o.settled.Load())
			}
		}
		w.setView(nil)
		w.round("no metadata leader")
		w.setView(viewOf("a b c", "a b c"))
	}
	w.round("")
}

func TestRollbackReplacesAPodThatCannotStart(t *testing.T) {
	w := newWorld(t, "a b c")
	w.settle()
	w.install("bad")
	w.round("outdated", "evict pods/storage-b-0")
	w.start("b")
	var p pod
	w.get("pods/storage-b-0", &p)
	p.Status.ContainerStatuses = nil
	w.put("pods/storage-b-0", p)
	w.round("node b: its storage pod is not running")
	w.install("v1")
	w.round("node b: its storage pod is not running", "delete pods/storage-b-0")
}

func TestOutdatedOperatorDoesNothing(t *testing.T) {
	w := newWorld(t, "a b c")
	w.settle()
	w.install("v2")
	w.o.Template = "template-v1"
	w.round("PodTemplate template-v2 replaces this one")
	w.install("v1") // a rollback
	w.round("")
	w.remove("podtemplates/")
	w.round("PodTemplate template-v1 does not exist")
}

// check adds a node pod whose init container has run, and has reported what the node lacks.
func (w *world) check(node, image, lacks string) {
	p := nodePod{Metadata: metadata{Annotations: map[string]string{imageAnnotation: image}}}
	p.Spec.NodeName, p.Status.InitContainerStatuses = node, make([]checkStatus, 1)
	p.Status.InitContainerStatuses[0].State.Terminated = &checkResult{Message: lacks}
	w.put("pods/node-"+node+"-"+image, p)
}

func TestRestartWaitsForTheImage(t *testing.T) {
	w := newWorld(t, "a b c")
	w.settle()
	for _, node := range []string{"a", "b", "c"} {
		w.check(node, "v1", "")
	}
	w.install("v2")
	w.round("node b: the new image has not run there yet")
	w.check("c", "v2", "")
	w.round("outdated", "evict pods/storage-c-0")
}

func TestUnfitNodes(t *testing.T) {
	w := newWorld(t, "a b c")
	w.put("nodes/windows", node{Metadata: metadata{Name: "windows", Labels: map[string]string{osLabel: "windows"}}})
	w.settle()
	w.o.settled.Store(false)
	w.check("a", "v1", "no nbd")
	w.round("node a cannot use volumes: no nbd")
	if w.o.settled.Load() {
		t.Error("the operator is ready although no node can use volumes")
	}
	w.check("b", "v1", "")
	w.round("node a cannot use volumes: no nbd")
	if !w.o.settled.Load() {
		t.Error("one node blocks the installation")
	}
}

func TestPoolGrowsWithTheNodes(t *testing.T) {
	w := newWorld(t, "a")
	w.round("does not exist yet")
	w.start("a")
	w.round("no metadata leader")
	pool := func(hosts string, replicas, copysets int) {
		v := viewOf("a", hosts)
		v.pools[0].Replicas, v.pools[0].Copysets, v.copysets = replicas, copysets, nil
		w.setView(v)
	}
	pool("a", 3, 0)
	w.round("replica count", "replicas 1")
	pool("a", 1, 64)
	w.round("")
	w.put("nodes/b", nodesOf("b")[0])
	w.round("needs 2 running drives")
	w.start("b")
	pool("a b", 1, 64)
	w.round("replica count", "replicas 2")
	w.round("") // as if an administrator had lowered the count again
}

func TestCertificatesAreRenewed(t *testing.T) {
	w := newWorld(t, "a")
	read := func(name string) string {
		var s secret
		w.get("secrets/"+name, &s)
		return fmt.Sprint(s.Data)
	}
	ca, server := read(authoritySecret), read(serverSecret)
	w.must(w.o.renewCertificates(t.Context(), w.now.Add(100*day)))
	if read(serverSecret) != server {
		t.Error("a recent certificate was replaced")
	}
	w.must(w.o.renewCertificates(t.Context(), w.now.Add(130*day)))
	if read(authoritySecret) != ca || read(serverSecret) == server {
		t.Error("the CA was replaced, or an old certificate was not")
	}
	server = read(serverSecret)
	w.remove("secrets/" + authoritySecret)
	w.must(w.o.renewCertificates(t.Context(), w.now))
	if read(serverSecret) == server {
		t.Error("a certificate of the previous CA was not replaced")
	}
	for _, host := range []string{w.o.host("ip-1.example"), "localhost", strings.TrimSuffix(w.o.serverAddresses(0)[2], ":"+apiPort)} {
		w.must(w.identity(serverSecret).Serves(identity.Server, host))
	}
	if w.identity(chunkserverSecret).Serves(identity.Server, "") == nil {
		t.Error("a node without a server can act as one")
	}
}

func TestGateRequiresAnAdministrator(t *testing.T) {
	w := newWorld(t, "a")
	w.round("does not exist yet")
	pods := w.start("a")
	w.o.pods = w.o.httpClient(w.identity("localsnap-user"), identity.Server)
	if _, err := w.o.callGate(t.Context(), "a", http.MethodPost, "/create"); err == nil || len(pods[0]) > 0 {
		t.Errorf("a user's request: %v", err)
	}
}

func TestHasFiles(t *testing.T) {
	dir := t.TempDir()
	disk, link := filepath.Join(dir, "disk"), filepath.Join(dir, "link")
	if err := errors.Join(os.MkdirAll(filepath.Join(disk, "lost+found"), 0o700), os.Symlink(disk, link)); err != nil {
		t.Fatal(err)
	}
	if hasFiles(link) || hasFiles(filepath.Join(dir, "missing")) {
		t.Error("a new or missing disk has files")
	}
	if err := os.WriteFile(filepath.Join(disk, "a"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if !hasFiles(link) || !hasFiles(filepath.Join(disk, "a")) {
		t.Error("a used or unreadable directory has no files")
	}
}
