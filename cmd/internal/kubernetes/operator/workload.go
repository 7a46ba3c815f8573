package operator

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/csi"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
)

// Names that the chart uses too.
const (
	// storageService is the headless Service that gives the storage pods their DNS names.
	storageService = "localsnap-storage"
	// storageLabel holds the name of a pod's StatefulSet.
	storageLabel = "localsnap.csi/storage"
	// serverLabel holds the slot of a pod's metadata server, by which a Service selects it.
	serverLabel = "localsnap.csi/server"
	// apiLabel marks all pods with a metadata server, for the Service of the web UI.
	apiLabel = "localsnap.csi/api"
	// revisionAnnotation is a checksum. The chart sets it on the template, and the operator extends it
	// by the member.
	revisionAnnotation = "localsnap.csi/revision"
	memberAnnotation   = "localsnap.csi/member"
	// templateAnnotation, on storageService, names the PodTemplate of the latest revision.
	templateAnnotation = "localsnap.csi/template"
)

// template is the chart's description of a storage pod.
type template struct {
	metadata    metadata
	spec        json.RawMessage
	tolerations []kube.Toleration
	owner       owner  // of the objects that must disappear with the chart
	latest      string // see templateAnnotation
}

func (o *Operator) readTemplate(ctx context.Context) (t template, err error) {
	stored, err := kube.Get[struct {
		Template struct {
			Metadata metadata
			Spec     json.RawMessage
		}
	}](ctx, o.Kube, o.core("podtemplates/"+o.Template))
	if err != nil {
		return t, err
	}
	service, err := kube.Get[object](ctx, o.Kube, o.core("services/"+storageService))
	if err != nil {
		return t, err
	}
	var spec struct{ Tolerations []kube.Toleration }
	err = json.Unmarshal(stored.Template.Spec, &spec)
	return template{
		metadata: stored.Template.Metadata, spec: stored.Template.Spec, tolerations: spec.Tolerations,
		owner: owner{"v1", "Service", storageService, service.Metadata.UID}, latest: service.Metadata.Annotations[templateAnnotation],
	}, err
}

// revision identifies the pod that t and m describe.
func (t template) revision(m member) string {
	return checksum(t.metadata.Annotations[revisionAnnotation] + m.encode())
}

func checksum(text string) string { return fmt.Sprintf("%.5x", sha256.Sum256([]byte(text))) }

func (m member) encode() string {
	text, _ := json.Marshal(m) // strings and numbers cannot fail
	return string(text)
}

// plainName matches the node names that fit into the name of a StatefulSet, which has 52 characters.
var plainName = regexp.MustCompile(`^[a-z0-9-]{1,44}$`)

// setName returns the name of a node's StatefulSet. The cluster stores addresses that contain it.
func setName(node string) string {
	if !plainName.MatchString(node) {
		first, _, _ := strings.Cut(node, ".")
		node = fmt.Sprintf("%.33s-%s", first, checksum(node))
	}
	return "storage-" + node
}

// host returns the DNS name of a node's storage pod.
func (o *Operator) host(node string) string {
	return setName(node) + "-0." + storageService + "." + o.Namespace + ".svc"
}

// flags returns the flags of localsnap node that differ between members.
func (o *Operator) flags(m member) []string {
	var roles []string
	if m.Slot != 0 {
		roles = append(roles, "server")
	}
	if m.Chunkserver {
		roles = append(roles, "chunkserver")
	}
	return []string{
		"--id=" + m.Node, "--host=" + m.Node, "--zone=" + m.Zone, "--address=" + o.host(m.Node),
		"--role=" + strings.Join(roles, ","), "--servers=" + strings.Join(o.serverAddresses(m.Slot), ","),
	}
}

// fields is a JSON object, and items a JSON array.
type (
	fields = map[string]any
	items  = []any
)

// manifest returns the StatefulSet of a member.
func (o *Operator) manifest(t template, m member) (fields, error) {
	var spec fields
	if err := json.Unmarshal(t.spec, &spec); err != nil {
		return nil, err
	}
	containers, _ := spec["containers"].(items)
	if len(containers) == 0 {
		return nil, fmt.Errorf("PodTemplate %s has no container", o.Template)
	}
	container, _ := containers[0].(fields)
	args, _ := container["args"].(items)
	for _, flag := range o.flags(m) {
		args = append(args, flag)
	}
	container["args"] = args

	name, certificate := setName(m.Node), chunkserverSecret
	labels := map[string]string{storageLabel: name}
	if m.Slot != 0 {
		labels[serverLabel], labels[apiLabel], certificate = strconv.Itoa(m.Slot), "true", serverSecret
	}
	maps.Copy(labels, t.metadata.Labels)
	volumes, _ := spec["volumes"].(items)
	for _, v := range volumes {
		if v, _ := v.(fields); v["name"] == "tls" {
			v["secret"] = fields{"secretName": certificate, "defaultMode": 0o400}
		}
	}
	// Unlike nodeName, affinity keeps the pod off a node while it is cordoned.
	spec["affinity"] = fields{"nodeAffinity": fields{"requiredDuringSchedulingIgnoredDuringExecution": fields{
		"nodeSelectorTerms": items{fields{"matchFields": items{fields{"key": "metadata.name", "operator": "In", "values": items{m.Node}}}}},
	}}}
	annotations := map[string]string{revisionAnnotation: t.revision(m), memberAnnotation: m.encode()}
	return fields{
		"apiVersion": "apps/v1", "kind": "StatefulSet",
		"metadata": metadata{Name: name, Labels: labels, Annotations: annotations, OwnerReferences: []owner{t.owner}},
		"spec": fields{
			"replicas": 1, "serviceName": storageService, "updateStrategy": fields{"type": "OnDelete"},
			"selector": fields{"matchLabels": fields{storageLabel: name}},
			"template": fields{"metadata": metadata{Labels: labels, Annotations: annotations}, "spec": spec},
		},
	}, nil
}

// statefulSet is the existing StatefulSet of a member.
type statefulSet struct {
	member
	metadata metadata
}

// pod is a storage pod. The zero value stands for a missing one.
type pod struct {
	Metadata metadata
	Status   struct {
		Conditions        []condition
		ContainerStatuses []containerStatus
	}
}

type condition struct {
	Type    string `json:"type"`
	Status  string `json:"status"`
	Message string `json:"message"`
}

type containerStatus struct {
	Ready bool
	State struct{ Running *struct{} }
}

// roles returns the member that the pod was started as. Its StatefulSet may be newer.
func (p pod) roles() (m member) {
	_ = json.Unmarshal([]byte(p.Metadata.Annotations[memberAnnotation]), &m) // a missing pod has no roles
	return m
}

func (p pod) terminating() bool { return !p.Metadata.DeletionTimestamp.IsZero() }

func (p pod) running() bool {
	return !p.terminating() && slices.ContainsFunc(p.Status.ContainerStatuses, func(c containerStatus) bool { return c.State.Running != nil })
}

// started reports whether the pod has passed its Gate.
func (p pod) started() bool {
	return slices.ContainsFunc(p.Status.ContainerStatuses, func(c containerStatus) bool { return c.Ready })
}

func (o *Operator) setsPath() string {
	return "/apis/apps/v1/namespaces/" + o.Namespace + "/statefulsets"
}

// readWorkloads returns the StatefulSets and the storage pods, by node.
func (o *Operator) readWorkloads(ctx context.Context) (map[string]statefulSet, map[string]pod, error) {
	storedSets, err := kube.List[object](ctx, o.Kube, o.setsPath(), storageLabel)
	if err != nil {
		return nil, nil, err
	}
	storedPods, err := kube.List[pod](ctx, o.Kube, o.core("pods"), storageLabel)
	if err != nil {
		return nil, nil, err
	}
	sets, pods := make(map[string]statefulSet), make(map[string]pod)
	for _, stored := range storedSets {
		set := statefulSet{metadata: stored.Metadata}
		if err := json.Unmarshal([]byte(set.metadata.Annotations[memberAnnotation]), &set.member); err != nil {
			return nil, nil, fmt.Errorf("StatefulSet %s has no valid annotation %s: delete it with --cascade=orphan", set.metadata.Name, memberAnnotation)
		}
		sets[set.Node] = set
		if i := slices.IndexFunc(storedPods, func(p pod) bool { return p.Metadata.Labels[storageLabel] == set.metadata.Name }); i >= 0 {
			pods[set.Node] = storedPods[i]
		}
	}
	return sets, pods, nil
}

// applyPlan creates, updates and deletes StatefulSets. An update restarts no pod.
func (o *Operator) applyPlan(ctx context.Context, t template, p plan, sets map[string]statefulSet) error {
	unplanned := maps.Clone(sets)
	for _, m := range p.members {
		delete(unplanned, m.Node)
		if has := sets[m.Node].metadata; has.Annotations[revisionAnnotation] == t.revision(m) && slices.Contains(has.OwnerReferences, t.owner) {
			continue
		}
		set, err := o.manifest(t, m)
		if err != nil {
			return err
		}
		o.Log.Info("applying a StatefulSet", "node", m.Node, "server", m.Slot != 0, "chunkserver", m.Chunkserver)
		if err := o.Kube.Apply(ctx, o.setsPath()+"/"+setName(m.Node), set); err != nil {
			return err
		}
	}
	for node, set := range unplanned {
		o.Log.Info("deleting a StatefulSet that the cluster does not need; the node's directory is retained", "node", node)
		if err := o.Kube.Delete(ctx, o.setsPath()+"/"+set.metadata.Name, set.metadata.UID); err != nil {
			return err
		}
	}
	return nil
}

// restartOutdated replaces pods that differ from the plan: at once if they do not run, so that a
// rollback repairs a bad image, and otherwise one at a time.
func (o *Operator) restartOutdated(ctx context.Context, t template, p plan, pods map[string]pod, problems map[string]string, v *view) (waiting []string, err error) {
	var outdated []string
	for _, m := range p.members {
		pod, exists := pods[m.Node]
		switch {
		case !exists:
			if problems[m.Node] == "" { // its StatefulSet is new
				waiting = append(waiting, "node "+m.Node+": its storage pod does not exist yet")
			}
		case pod.terminating() || pod.Metadata.Annotations[revisionAnnotation] == t.revision(m):
		case pod.running() && o.lacksImage(t, m.Node):
			waiting = append(waiting, "node "+m.Node+": the new image has not run there yet")
		case pod.running():
			outdated = append(outdated, m.Node)
		default:
			if err := o.Kube.Delete(ctx, o.core("pods/"+pod.Metadata.Name), pod.Metadata.UID); err != nil {
				return nil, err
			}
		}
	}
	for _, node := range slices.Sorted(maps.Keys(problems)) {
		if node == "" {
			waiting = append(waiting, problems[node])
		} else if problems[node] != problems[""] {
			waiting = append(waiting, "node "+node+": "+problems[node])
		}
	}
	if len(outdated) > 0 {
		waiting = append(waiting, "the storage pods of "+strings.Join(outdated, ", ")+" are outdated")
	}
	if node := nextRestart(outdated, problems, v); node != "" {
		pod := pods[node].Metadata
		evicted, err := o.Kube.Evict(ctx, o.Namespace, pod.Name, pod.UID)
		if evicted {
			o.Log.Info("restarting an outdated storage pod", "node", node)
		}
		return waiting, err
	}
	return waiting, nil
}

// publishCapacity writes a CSIStorageCapacity with the free space of each storage class. The
// provisioner does that only for drivers with a topology.
func (o *Operator) publishCapacity(ctx context.Context, service owner, pools []client.Pool) error {
	classes, err := kube.List[struct {
		Metadata    metadata
		Provisioner string
		Parameters  struct{ Pool string }
	}](ctx, o.Kube, "/apis/storage.k8s.io/v1/storageclasses", "")
	if err != nil {
		return err
	}
	const label = "localsnap.csi/capacity"
	path := "/apis/storage.k8s.io/v1/namespaces/" + o.Namespace + "/csistoragecapacities"
	stale, err := kube.List[object](ctx, o.Kube, path, label)
	if err != nil {
		return err
	}
	for _, class := range classes {
		i := slices.IndexFunc(pools, func(p client.Pool) bool { return p.Name == cmp.Or(class.Parameters.Pool, pools[0].Name) })
		if class.Provisioner != csi.Name || i < 0 {
			continue
		}
		name := class.Metadata.Name
		stale = slices.DeleteFunc(stale, func(c object) bool { return c.Metadata.Name == name })
		if err := o.Kube.Apply(ctx, path+"/"+name, fields{
			"apiVersion": "storage.k8s.io/v1", "kind": "CSIStorageCapacity",
			"metadata":         metadata{Name: name, Labels: map[string]string{label: ""}, OwnerReferences: []owner{service}},
			"storageClassName": name, "nodeTopology": fields{}, "capacity": fmt.Sprintf("%dGi", pools[i].Free>>30),
		}); err != nil {
			return err
		}
	}
	for _, c := range stale {
		if err := o.Kube.Delete(ctx, path+"/"+c.Metadata.Name, c.Metadata.UID); err != nil {
			return err
		}
	}
	return nil
}
