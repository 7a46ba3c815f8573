package evict

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/kubernetes/csi"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
)

// A pod is a pod on a suspect that uses localsnap volumes.
type pod struct {
	kube.Pod
	volumes []string // their paths
	stays   string   // why it must stay, as a clause; empty if it need not
}

// claims describes the storage of a pod.
type claims struct {
	volumes []string // paths of its localsnap volumes
	foreign string   // name of a volume that the old pod could still write to; empty if it has none
}

// nodeLocal are the types of volumes that a pod's successor on another node does not share with it.
var nodeLocal = []string{"configMap", "downwardAPI", "emptyDir", "gitRepo", "hostPath", "image", "projected", "secret"}

// pods returns the node's pods that use localsnap volumes. The node is not Ready since the given time.
func (s *suspect) pods(ctx context.Context, since time.Time) ([]*pod, error) {
	all, err := s.Kube.PodsOn(ctx, s.name)
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, finished)
	resolved := make([]claims, len(all))
	err = each(all, func(i int, p kube.Pod) (err error) {
		var known bool
		if resolved[i], known = s.claims[p.Metadata.UID]; !known {
			resolved[i], err = s.resolve(ctx, p)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	var pods []*pod
	s.claims = make(map[string]claims)
	for i, p := range all {
		c := resolved[i]
		if p.Status.Phase != "Pending" { // else a claim may still be unbound
			s.claims[p.Metadata.UID] = c
		}
		if len(c.volumes) > 0 {
			pods = append(pods, &pod{Pod: p, volumes: c.volumes, stays: reasonToStay(p, c, since)})
		}
	}
	return pods, nil
}

// finished reports whether a pod needs neither its volumes nor its kubelet any more.
func finished(p kube.Pod) bool {
	return (p.Status.Phase == "Succeeded" || p.Status.Phase == "Failed") && p.Metadata.DeletionGracePeriodSeconds == nil
}

// resolve finds the volumes of a pod's claims.
func (s *suspect) resolve(ctx context.Context, p kube.Pod) (c claims, err error) {
	for _, v := range p.Spec.Volumes {
		var found kube.CSIVolume
		switch {
		case slices.Contains(nodeLocal, v.Type), v.Type == "csi" && v.CSI.ReadOnly: // such as secrets from a vault
			continue
		case v.Type == "persistentVolumeClaim":
			found, err = s.Kube.VolumeOf(ctx, p.Metadata.Namespace, v.PersistentVolumeClaim.ClaimName)
		case v.Type == "ephemeral":
			found, err = s.Kube.VolumeOf(ctx, p.Metadata.Namespace, p.Metadata.Name+"-"+v.Name)
		}
		switch {
		case err != nil:
			return c, err
		case found.Driver == csi.Name:
			c.volumes = append(c.volumes, found.VolumeHandle)
		default:
			c.foreign = v.Name
		}
	}
	return c, nil
}

// taintDelay exceeds the time in which the scheduler can still choose a node that is no longer Ready.
const taintDelay = 30 * time.Second

// reasonToStay returns why a pod must not be evicted from a node that is not Ready since the
// given time, or "" if it may be.
func reasonToStay(p kube.Pod, c claims, since time.Time) string {
	m := p.Metadata
	owner := slices.IndexFunc(m.OwnerReferences, func(o kube.Owner) bool { return o.Controller })
	switch {
	case m.DeletionGracePeriodSeconds != nil && *m.DeletionGracePeriodSeconds == 0:
		return "it is already deleted and waits for its finalizers"
	case owner < 0:
		return "no controller would recreate it"
	case m.OwnerReferences[owner].Kind == "DaemonSet", m.OwnerReferences[owner].Kind == "Node": // a node owns its static pods
		return "it belongs to this node"
	case c.foreign != "":
		return fmt.Sprintf("localsnap cannot fence its volume %s", c.foreign)
	case slices.ContainsFunc(p.Spec.Tolerations, toleratesDeadNode):
		return "it tolerates an unreachable node without a time limit"
	case p.Status.Phase == "Pending" && m.CreationTimestamp.Sub(since) > taintDelay:
		return "it was assigned to the node after the failure, as its successor would be"
	}
	return ""
}

// toleratesDeadNode reports whether t exempts a pod from Kubernetes' own eviction.
func toleratesDeadNode(t kube.Toleration) bool {
	return t.TolerationSeconds == nil && (t.Effect == "" || t.Effect == "NoExecute") &&
		(t.Key == "" || t.Key == "node.kubernetes.io/unreachable") && (t.Operator == "Exists" || t.Value == "")
}

// holdBack reports whether the pod cannot leave now, and then adds all its volumes to obstacles.
// That map has the volumes that the node keeps, each with the reason or "" if it awaits confirmation.
func (p *pod) holdBack(obstacles map[string]string) bool {
	held := p.stays != ""
	for _, path := range p.volumes {
		reason, kept := obstacles[path]
		held, p.stays = held || kept, cmp.Or(p.stays, reason)
	}
	if !held {
		return false
	}
	for _, path := range p.volumes {
		reason := obstacles[path]
		if reason == "" && p.stays != "" {
			reason = fmt.Sprintf("it shares volume %s with pod %s, which stays", path, p.Metadata.Name)
		}
		obstacles[path] = reason
	}
	return true
}
