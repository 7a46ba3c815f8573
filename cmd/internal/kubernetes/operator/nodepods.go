package operator

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/kubernetes/csi"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
)

const (
	// nodePodLabels select the pods of the chart's DaemonSet.
	nodePodLabels = "app.kubernetes.io/name=localsnap,app.kubernetes.io/component=node"
	// imageAnnotation holds the chart's value image. Admission webhooks may rewrite that of a container.
	imageAnnotation = "localsnap.csi/image"
	// eventPeriod is how often an event is repeated. Kubernetes deletes events after an hour.
	eventPeriod = 30 * time.Minute
)

// nodePod is a pod with a gateway and the CSI node service. Its init container checks the node.
type nodePod struct {
	Metadata metadata
	Spec     struct{ NodeName string }
	Status   struct{ InitContainerStatuses []checkStatus }
}

type checkStatus struct {
	State struct{ Terminated *checkResult }
}

type checkResult struct {
	ExitCode int
	Message  string // what the node lacks
}

// check returns the result of the init container, or nil unless that has succeeded.
func (p nodePod) check() *checkResult {
	for _, s := range p.Status.InitContainerStatuses {
		if result := s.State.Terminated; result != nil && result.ExitCode == 0 {
			return result
		}
	}
	return nil
}

// lacksImage reports whether the template's image has yet to run on a node that has a node pod.
func (o *Operator) lacksImage(t template, node string) (lacks bool) {
	for _, p := range o.nodePods {
		if p.Spec.NodeName != node {
			continue
		}
		if p.check() != nil && p.Metadata.Annotations[imageAnnotation] == t.metadata.Annotations[imageAnnotation] {
			return false
		}
		lacks = true
	}
	return lacks
}

// unfitNodes returns what each node lacks to use volumes, and whether that affects all checked nodes.
func (o *Operator) unfitNodes() (lacks map[string]string, all bool) {
	pods := slices.SortedFunc(slices.Values(o.nodePods), func(a, b nodePod) int {
		return b.Metadata.CreationTimestamp.Compare(a.Metadata.CreationTimestamp)
	})
	lacks, checked := make(map[string]string), make(map[string]bool)
	for _, p := range pods { // in an upgrade, the newer pod counts
		node, result := p.Spec.NodeName, p.check()
		if result == nil || checked[node] {
			continue
		}
		checked[node] = true
		if result.Message != "" {
			lacks[node] = result.Message
		}
	}
	return lacks, len(lacks) > 0 && len(lacks) == len(checked)
}

// publishUnfit records an event for a node. Its name makes the API server drop repetitions.
func (o *Operator) publishUnfit(ctx context.Context, node, lacks string, now time.Time) error {
	return o.Kube.CreateEvent(ctx, kube.Event{
		Name:   "localsnap." + checksum(fmt.Sprint(node, lacks, now.Truncate(eventPeriod).Unix())),
		Object: kube.Reference{Kind: "Node", Name: node, UID: node},
		Source: csi.Name, Reason: "NodeUnfit", Message: "The node cannot use localsnap volumes: " + lacks, Time: now,
	})
}
