// Package operator runs a localsnap cluster in Kubernetes, for the Helm chart in deploy/helm.
//
// Each storage node gets a StatefulSet of one pod, which runs localsnap node on a host directory.
// The pod's DNS name derives from the node's name, so it survives every restart and reinstallation.
// The operator polls Kubernetes and the cluster. It is not on the I/O path, and existing pods restart
// without it.
//
// # Invariants
//
//   - It never deletes data, the CA or its record. Those two have no owner, so they survive an
//     uninstallation. The StatefulSets do not.
//   - A cluster is created only if the record knows none, and every storage pod has reported empty
//     directories. A pod never creates one by itself; see [Gate].
//   - A node keeps a role for as long as the cluster has replicas or a member there.
//   - A pod is ready only while its replicas and its server are current. A disruption budget thus
//     makes drains wait for a resync. No pod waits for readiness to start or to get its DNS name.
//   - Only the operator of the chart's latest revision acts, even while an older one still runs.
//   - A running pod is restarted only after its new image has run on its node, only while all other nodes
//     are healthy, and only by an eviction. The same budget therefore keeps an upgrade and a drain
//     from stopping two nodes.
package operator

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// period is the pause between rounds.
	period = 3 * time.Second
	// slowPeriod is the interval of the work that is costly or not urgent: listing the nodes, renewing
	// certificates and publishing capacity.
	slowPeriod = 20 * time.Second
	// dialTimeout bounds a connection to a storage pod, and callTimeout a series of requests.
	dialTimeout, callTimeout = 2 * time.Second, 8 * time.Second

	apiPort = "5555"
	// ProbePort is where the operator and the storage pods serve the kubelet's probes.
	ProbePort = "5554"
)

// Operator manages the storage pods of one namespace.
type Operator struct {
	Kube      *kube.Client
	Namespace string
	// Template names the PodTemplate of the storage pods. The chart derives the name from all its
	// values, so it identifies the revision that started this operator.
	Template string
	Choice   Choice
	Dir      string // private directory; its subdirectory admin gets an administrator's certificate
	Log      *slog.Logger

	dial     func(ctx context.Context, address string) (net.Conn, error) // default TCP
	cluster  *client.Client
	pods     *http.Client // for the Gate of a storage pod
	nodes    []node
	nodePods []nodePod
	listed   time.Time   // when nodes and nodePods were read
	claimed  bool        // the record has named Template
	settled  atomic.Bool // set once the cluster has matched the settings
}

// Run works until ctx ends. It serves /healthz on probes, and /readyz, which succeeds once all storage
// pods have been current and ready. Helm's --wait waits for that.
func (o *Operator) Run(ctx context.Context, probes net.Listener) error {
	return serveDuring(ctx, probes, probeRoutes(&o.settled), func(ctx context.Context) error {
		var logged string
		for {
			waiting, err := o.round(ctx, time.Now())
			if state := fmt.Sprint(waiting, err); state != logged && ctx.Err() == nil {
				logged = state
				o.report(waiting, err)
			}
			if sleep.For(ctx, period) != nil {
				return nil
			}
		}
	})
}

func (o *Operator) report(waiting []string, err error) {
	switch {
	case err != nil:
		o.Log.Error("cannot reconcile the storage pods; retrying", "err", err)
	case len(waiting) > 0:
		o.Log.Info("waiting", "because", strings.Join(waiting, "; "))
	default:
		o.Log.Info("all storage pods are current and ready")
	}
}

// round takes the next steps toward the settings. It returns the reasons why they are not reached.
func (o *Operator) round(ctx context.Context, now time.Time) (waiting []string, err error) {
	t, err := o.readTemplate(ctx)
	if kube.NotFound(err) {
		return []string{"PodTemplate " + o.Template + " does not exist: the chart is being installed, upgraded or removed"}, nil
	}
	if err != nil {
		return nil, err
	}
	r, err := o.readRecord(ctx)
	if err != nil {
		return nil, err
	}
	latest, err := o.latestTemplate(ctx, t, r)
	if err != nil {
		return nil, err
	}
	if latest != o.Template {
		return []string{"the operator of PodTemplate " + latest + " replaces this one"}, nil
	}
	slow := now.Sub(o.listed) >= slowPeriod
	if slow {
		if err := o.renewCertificates(ctx, now); err != nil {
			return nil, err
		}
		if o.nodes, err = kube.List[node](ctx, o.Kube, "/api/v1/nodes", ""); err != nil {
			return nil, err
		}
		if o.nodePods, err = kube.List[nodePod](ctx, o.Kube, o.core("pods"), nodePodLabels); err != nil {
			return nil, err
		}
		o.listed = now
	}
	sets, pods, err := o.readWorkloads(ctx)
	if err != nil {
		return nil, err
	}
	var v *view // read after the pods, so that it is not about their predecessors
	if r.created {
		if v, err = o.observe(ctx); err != nil {
			o.Log.Debug("cannot read the cluster's state", "err", err)
		}
	}

	// Readiness comes first, because stale conditions would let drains proceed.
	problems := findProblems(v, sets, pods)
	errs := []error{o.markPods(ctx, pods, problems)}
	p, err := o.Choice.plan(o.nodes, t.tolerations, r, sets, v)
	if err == nil && !slices.Equal(p.servers, r.servers) {
		r.servers = p.servers
		err = o.writeRecord(ctx, r)
	}
	if err == nil {
		err = o.applyPlan(ctx, t, p, sets)
	}
	if err != nil {
		return nil, errors.Join(append(errs, err)...)
	}
	for _, step := range []func() ([]string, error){
		func() ([]string, error) { return o.startEmptyPods(ctx, p, r, pods, v) },
		func() ([]string, error) { return o.growPool(ctx, p, r, v) },
		func() ([]string, error) { return o.restartOutdated(ctx, t, p, pods, problems, v) },
	} {
		reasons, err := step()
		waiting, errs = append(waiting, reasons...), append(errs, err)
	}
	if slow && v != nil {
		errs = append(errs, o.publishCapacity(ctx, t.owner, v.pools))
	}
	unfit, noneFit := o.unfitNodes()
	for _, node := range slices.Sorted(maps.Keys(unfit)) {
		p.notes = append(p.notes, "node "+node+" cannot use volumes: "+unfit[node])
		if slow {
			errs = append(errs, o.publishUnfit(ctx, node, unfit[node], now))
		}
	}
	if err = errors.Join(errs...); err == nil && len(waiting) == 0 && !noneFit {
		o.settled.Store(true)
	}
	return append(waiting, p.notes...), err
}

// latestTemplate returns the PodTemplate of the revision that was applied last. Tools other than Helm
// leave older templates in place, and the Deployment keeps the old operator until the new one is ready.
//
// The chart names it on a Service, so it also follows a rollback. If that annotation is missing, the
// operator that started last wins.
func (o *Operator) latestTemplate(ctx context.Context, t template, r *record) (string, error) {
	if t.latest != "" {
		return t.latest, nil
	}
	if !o.claimed || r.template == "" {
		r.template = o.Template
		if err := o.writeRecord(ctx, r); err != nil {
			return "", err
		}
		o.claimed = true
	}
	return r.template, nil
}

// connect creates the clients that use the administrator's certificate in dir.
func (o *Operator) connect(dir string) error {
	id, err := identity.Open(dir, o.Log)
	if err != nil {
		return err
	}
	o.pods = o.httpClient(id, identity.Server, identity.Chunkserver)
	o.cluster = client.New(o.serverAddresses(0)...)
	o.cluster.HTTP = o.httpClient(id, identity.Server)
	return nil
}

// serverAddresses returns the addresses of the chart's Services for the metadata servers, except that
// of one slot.
func (o *Operator) serverAddresses(except int) (all []string) {
	for slot := 1; slot <= maxServers; slot++ {
		if slot != except {
			all = append(all, fmt.Sprintf("localsnap-server-%d.%s.svc:%s", slot, o.Namespace, apiPort))
		}
	}
	return all
}

// growPool gives the default pool one replica for each storage node, up to three. It acts only when
// there are more nodes than ever before, so it does not undo an administrator's change.
func (o *Operator) growPool(ctx context.Context, p plan, r *record, v *view) (waiting []string, err error) {
	if v == nil {
		return nil, nil
	}
	pool, want := v.pools[0], min(p.chosen, maxReplicas)
	if want > r.replicas {
		if pool.Copysets > 0 && pool.Replicas < want && v.connectedHosts() < want {
			return []string{fmt.Sprintf("pool %s needs %s, one for each replica", pool.Name, english.Plural(want, "running drive", ""))}, nil
		}
		if pool.Copysets == 0 || pool.Replicas < want {
			o.Log.Info("setting the replica count", "pool", pool.Name, "replicas", want)
			ctx, cancel := context.WithTimeout(ctx, callTimeout)
			defer cancel()
			if err := o.cluster.SetPool(ctx, client.SetPoolRequest{Name: pool.Name, Replicas: uint64(want)}); err != nil {
				return nil, err
			}
		}
		r.replicas = want
		return []string{"the replica count has just been set"}, o.writeRecord(ctx, r)
	}
	if pool.Copysets == 0 {
		return []string{fmt.Sprintf("pool %s has no replicas yet", pool.Name)}, nil
	}
	return nil, nil
}

// recordName is the ConfigMap that stores the record.
const recordName = "localsnap-cluster"

// record is what the operator must remember across installations.
type record struct {
	created  bool     // a cluster has existed on these nodes
	servers  []string // nodes of the metadata servers, by slot
	replicas int      // the highest count that growPool has set
	template string   // see latestTemplate

	version string // resourceVersion; empty if the ConfigMap does not exist
}

type configMap struct {
	Metadata metadata          `json:"metadata"`
	Data     map[string]string `json:"data"`
}

func (o *Operator) readRecord(ctx context.Context) (*record, error) {
	stored, err := kube.Get[configMap](ctx, o.Kube, o.core("configmaps/"+recordName))
	if err != nil && !kube.NotFound(err) {
		return nil, err
	}
	r := &record{created: stored.Data["created"] == "true", servers: strings.Fields(stored.Data["servers"]), version: stored.Metadata.ResourceVersion}
	r.template = stored.Data["template"]
	r.replicas, _ = strconv.Atoi(stored.Data["replicas"]) // 0 is safe: growPool never lowers the count of a pool in use
	return r, nil
}

// writeRecord fails if the record has changed since it was read.
func (o *Operator) writeRecord(ctx context.Context, r *record) error {
	stored := configMap{
		Metadata: metadata{Name: recordName, ResourceVersion: r.version},
		Data:     map[string]string{"created": strconv.FormatBool(r.created), "servers": strings.Join(r.servers, " "), "replicas": strconv.Itoa(r.replicas)},
	}
	if r.template != "" {
		stored.Data["template"] = r.template
	}
	err := o.Kube.Save(ctx, o.core("configmaps"), recordName, r.version != "", &stored)
	r.version = stored.Metadata.ResourceVersion
	return err
}

// core returns the path of a resource of the core API group in the operator's namespace.
func (o *Operator) core(resource string) string {
	return "/api/v1/namespaces/" + o.Namespace + "/" + resource
}

// metadata is the part of an object's metadata that the operator reads or writes.
type metadata struct {
	Name              string            `json:"name,omitempty"`
	UID               string            `json:"uid,omitempty"`
	ResourceVersion   string            `json:"resourceVersion,omitempty"`
	CreationTimestamp time.Time         `json:"creationTimestamp,omitzero"`
	DeletionTimestamp time.Time         `json:"deletionTimestamp,omitzero"`
	Labels            map[string]string `json:"labels,omitempty"`
	Annotations       map[string]string `json:"annotations,omitempty"`
	OwnerReferences   []owner           `json:"ownerReferences,omitempty"`
}

// owner is an entry in the ownerReferences of an object. Kubernetes deletes the object with its owner.
type owner struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Name       string `json:"name"`
	UID        string `json:"uid"`
}

// object is any object of which only the metadata matters.
type object struct{ Metadata metadata }
