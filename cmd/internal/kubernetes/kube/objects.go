package kube

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
)

// The types in this file have only the fields that localsnap reads.

// Metadata is common to all objects.
type Metadata struct {
	Name, Namespace, UID, ResourceVersion string

	CreationTimestamp          time.Time
	DeletionGracePeriodSeconds *int64 // not nil once the object is being deleted
	Annotations                map[string]string
	OwnerReferences            []Owner
}

// Owner is an object that owns another.
type Owner struct {
	Kind       string
	Controller bool
}

// Node is a machine of the Kubernetes cluster.
type Node struct {
	Metadata Metadata
	Status   struct {
		Conditions      []Condition
		VolumesAttached []struct{ Name string } // written by the attach-detach controller
		VolumesInUse    []string                // written by the kubelet
	}
}

// Condition is one aspect of an object's state.
type Condition struct {
	Type, Status       string // Status is True, False or Unknown
	LastTransitionTime time.Time
}

// Ready reports whether the node is Ready, and when that last changed.
func (n Node) Ready() (ready bool, since time.Time) {
	for _, c := range n.Status.Conditions {
		if c.Type == "Ready" {
			return c.Status == "True", c.LastTransitionTime
		}
	}
	return false, n.Metadata.CreationTimestamp
}

// volumePrefix starts the names that a node's status has for the volumes of a CSI driver.
func volumePrefix(driver string) string { return "kubernetes.io/csi/" + driver + "^" }

// Attached returns the handles of a CSI driver's volumes that are attached to the node.
func (n Node) Attached(driver string) (handles []string) {
	for _, v := range n.Status.VolumesAttached {
		if handle, ok := strings.CutPrefix(v.Name, volumePrefix(driver)); ok {
			handles = append(handles, handle)
		}
	}
	return handles
}

// Node returns the node with the given name.
func (c *Client) Node(ctx context.Context, name string) (Node, error) {
	return get[Node](ctx, c, "/api/v1/nodes/"+name)
}

var errNoColumn = errors.New("the table of Kubernetes nodes has no column Name or Status")

// NotReadyNodes returns the names of the nodes that are not Ready, and the number of all nodes.
// It reads the table that kubectl prints, which has about 100 bytes per node instead of 10 KiB.
func (c *Client) NotReadyNodes(ctx context.Context) (names []string, total int, err error) {
	r := request{path: "/api/v1/nodes", query: url.Values{"includeObject": {"None"}}, accept: plainJSON + ";as=Table;g=meta.k8s.io;v=v1"}
	err = list(ctx, c, r, func(p page[struct{}]) error {
		name, status := slices.Index(p.ColumnDefinitions, column{"Name"}), slices.Index(p.ColumnDefinitions, column{"Status"})
		if min(name, status) < 0 {
			return errNoColumn
		}
		for _, row := range p.Rows {
			if max(name, status) >= len(row.Cells) {
				return errNoColumn
			}
			total++
			if !slices.Contains(strings.Split(fmt.Sprint(row.Cells[status]), ","), "Ready") {
				names = append(names, fmt.Sprint(row.Cells[name]))
			}
		}
		return nil
	})
	return names, total, err
}

// MarkUnused removes a CSI driver's volumes from the volumesInUse of a node. It fails with a
// [Conflict] if the node has changed since it was read.
func (c *Client) MarkUnused(ctx context.Context, n Node, driver string, handles []string) error {
	inUse := slices.DeleteFunc(slices.Clone(n.Status.VolumesInUse), func(name string) bool {
		handle, ok := strings.CutPrefix(name, volumePrefix(driver))
		return ok && slices.Contains(handles, handle)
	})
	if len(inUse) == len(n.Status.VolumesInUse) {
		return nil
	}
	return c.do(ctx, request{method: http.MethodPatch, path: "/api/v1/nodes/" + n.Metadata.Name + "/status", body: map[string]any{
		"metadata": map[string]any{"resourceVersion": n.Metadata.ResourceVersion},
		"status":   map[string]any{"volumesInUse": inUse},
	}}, nil)
}

// Pod is a group of containers on one node.
type Pod struct {
	Metadata Metadata
	Spec     struct {
		Tolerations []Toleration
		Volumes     []Volume
	}
	Status struct{ Phase string }
}

// Toleration lets a pod run on a node that has a taint.
type Toleration struct {
	Key, Operator, Value, Effect string
	TolerationSeconds            *int64 // nil means forever
}

// Volume is an entry in the volumes of a pod.
type Volume struct {
	Name                  string
	Type                  string `json:"-"` // name of the field that describes the source, such as emptyDir
	PersistentVolumeClaim struct{ ClaimName string }
	CSI                   struct{ ReadOnly bool }
}

// UnmarshalJSON also finds the Type, which may be one that this package does not know.
func (v *Volume) UnmarshalJSON(text []byte) error {
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(text, &fields); err != nil {
		return err
	}
	for key := range fields {
		if key != "name" {
			v.Type = key
		}
	}
	type plain Volume
	return json.Unmarshal(text, (*plain)(v))
}

// PodsOn returns the pods of one node.
func (c *Client) PodsOn(ctx context.Context, node string) ([]Pod, error) {
	return c.pods(ctx, request{path: "/api/v1/pods", query: url.Values{"fieldSelector": {"spec.nodeName=" + node}}})
}

// PodsIn returns the pods of one namespace.
func (c *Client) PodsIn(ctx context.Context, namespace string) ([]Pod, error) {
	return c.pods(ctx, request{path: namespaced(namespace, "pods")})
}

func (c *Client) pods(ctx context.Context, r request) (pods []Pod, err error) {
	err = list(ctx, c, r, func(p page[Pod]) error {
		pods = append(pods, p.Items...)
		return nil
	})
	return pods, err
}

func namespaced(namespace, path string) string { return "/api/v1/namespaces/" + namespace + "/" + path }

// DeletePod asks the kubelet to stop and delete a pod. It never deletes a successor with the same name.
func (c *Client) DeletePod(ctx context.Context, pod Metadata) error {
	return c.delete(ctx, namespaced(pod.Namespace, "pods/"+pod.Name), pod.UID, nil)
}

// ForceDeletePod is like DeletePod, but does not wait for the kubelet.
func (c *Client) ForceDeletePod(ctx context.Context, pod Metadata) error {
	return c.delete(ctx, namespaced(pod.Namespace, "pods/"+pod.Name), pod.UID, new(int64))
}

// CSIVolume identifies a volume of a CSI driver.
type CSIVolume struct{ Driver, VolumeHandle string }

// VolumeOf returns the volume of a PersistentVolumeClaim. It returns the zero value if the claim
// is missing or unbound, or if its volume is not a CSI volume.
func (c *Client) VolumeOf(ctx context.Context, namespace, claim string) (CSIVolume, error) {
	bound, err := get[struct{ Spec struct{ VolumeName string } }](ctx, c, namespaced(namespace, "persistentvolumeclaims/"+claim))
	var volume struct{ Spec struct{ CSI CSIVolume } }
	if err == nil && bound.Spec.VolumeName != "" {
		err = c.do(ctx, request{method: http.MethodGet, path: "/api/v1/persistentvolumes/" + bound.Spec.VolumeName}, &volume)
	}
	if NotFound(err) {
		err = nil
	}
	return volume.Spec.CSI, err
}

// VolumeAttachment is the attachment of a CSI volume to a node.
type VolumeAttachment struct{ Metadata Metadata }

// NodeID returns the CSI node ID to which the attacher published the volume, or "" before that.
// The node's CSINode loses that ID when the driver stops, as in a shutdown.
func (a VolumeAttachment) NodeID() string {
	return a.Metadata.Annotations["csi.alpha.kubernetes.io/node-id"]
}

const attachmentsPath = "/apis/storage.k8s.io/v1/volumeattachments/"

// VolumeAttachment returns the attachment of a volume to a node, or the zero value if there is
// none. Attachments cannot be listed by node, so it derives the name as the kubelet does.
func (c *Client) VolumeAttachment(ctx context.Context, v CSIVolume, node string) (VolumeAttachment, error) {
	name := fmt.Sprintf("csi-%x", sha256.Sum256([]byte(v.VolumeHandle+v.Driver+node)))
	a, err := get[VolumeAttachment](ctx, c, attachmentsPath+name)
	if NotFound(err) {
		err = nil
	}
	return a, err
}

// DeleteVolumeAttachment deletes an attachment, but never a successor with the same name.
func (c *Client) DeleteVolumeAttachment(ctx context.Context, a VolumeAttachment) error {
	return c.delete(ctx, attachmentsPath+a.Metadata.Name, a.Metadata.UID, nil)
}

// Reference identifies the object of an event.
type Reference struct {
	Kind      string `json:"kind"` // of the core API group
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
	UID       string `json:"uid"`
}

// Event is a warning about an object, which kubectl describe shows.
type Event struct {
	Name            string // unique in the object's namespace
	Object          Reference
	Source          string
	Reason, Message string
	Time            time.Time
}

// CreateEvent records an event, unless one with the same name exists.
func (c *Client) CreateEvent(ctx context.Context, e Event) error {
	namespace, at := e.Object.Namespace, e.Time.UTC().Format(time.RFC3339)
	if namespace == "" {
		namespace = "default"
	}
	err := c.do(ctx, request{method: http.MethodPost, path: namespaced(namespace, "events"), body: map[string]any{
		"apiVersion": "v1", "kind": "Event", "metadata": map[string]any{"name": e.Name},
		"involvedObject": e.Object, "source": map[string]any{"component": e.Source},
		"type": "Warning", "reason": e.Reason, "message": e.Message,
		"firstTimestamp": at, "lastTimestamp": at, "count": 1,
	}}, nil)
	if Conflict(err) {
		return nil
	}
	return err
}
