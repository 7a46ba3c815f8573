package operator

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
)

const (
	maxServers  = 3
	maxReplicas = 3
	osLabel     = "kubernetes.io/os"
	zoneLabel   = "topology.kubernetes.io/zone"
)

// Choice selects the nodes of the cluster.
type Choice struct {
	// A Linux node stores data if it is in Nodes, has all labels of Selector, and has no taint that the pods
	// do not tolerate. An empty field matches all nodes.
	Nodes    []string
	Selector map[string]string
	// Servers lists the nodes of the metadata servers. If it is empty, the operator chooses them among
	// the storage nodes. A server on another node is a witness.
	Servers []string
}

// Validate returns an error for an unusable list of servers.
func (c Choice) Validate() error {
	distinct := len(slices.Compact(slices.Sorted(slices.Values(c.Servers))))
	if n := len(c.Servers); distinct != n || n != 0 && n != 1 && n != maxServers {
		return fmt.Errorf("the metadata servers need one node or three different ones, not %q", c.Servers)
	}
	return nil
}

// node is a Kubernetes node.
type node struct {
	Metadata metadata
	Spec     struct{ Taints []taint }
}

type taint struct{ Key, Value, Effect string }

// temporary reports whether Kubernetes has set the taint for a condition, such as a cordon or an outage.
func (t taint) temporary() bool { return strings.HasPrefix(t.Key, "node.kubernetes.io/") }

// repels reports whether the taint keeps pods with these tolerations off its node.
func (t taint) repels(tolerations []kube.Toleration) bool {
	return t.Effect != "PreferNoSchedule" && !slices.ContainsFunc(tolerations, func(o kube.Toleration) bool {
		return (o.Effect == "" || o.Effect == t.Effect) && (o.Key == "" || o.Key == t.Key) && (o.Operator == "Exists" || o.Value == t.Value)
	})
}

// available reports whether a pod can start on the node now.
func (n node) available() bool {
	return !slices.ContainsFunc(n.Spec.Taints, func(t taint) bool { return t.temporary() && t.repels(nil) })
}

func (c Choice) matches(n node, tolerations []kube.Toleration) bool {
	if cmp.Or(n.Metadata.Labels[osLabel], "linux") != "linux" {
		return false
	}
	for key, want := range c.Selector {
		if value, ok := n.Metadata.Labels[key]; !ok || value != want {
			return false
		}
	}
	return (len(c.Nodes) == 0 || slices.Contains(c.Nodes, n.Metadata.Name)) &&
		!slices.ContainsFunc(n.Spec.Taints, func(t taint) bool { return !t.temporary() && t.repels(tolerations) })
}

// member describes the storage pod of one node. Its StatefulSet stores it as JSON.
type member struct {
	Node        string
	Zone        string `json:",omitempty"`
	Slot        int    `json:",omitempty"` // number of its server's Service, from 1; 0 without a server
	Chunkserver bool   `json:",omitempty"`
}

// plan is the set of storage pods that should exist.
type plan struct {
	members []member // by node name
	servers []string // by slot
	chosen  int      // nodes that should store data
	notes   []string // what an administrator must do before a node can be released
}

var errNoNodes = errors.New("no node can store data: check the chart's values nodes, nodeSelector and tolerations")

// plan decides which nodes run which roles. v is nil if the cluster's state is unknown.
func (c Choice) plan(nodes []node, tolerations []kube.Toleration, r *record, sets map[string]statefulSet, v *view) (p plan, err error) {
	// Oldest first: if the record is lost, the same servers are chosen even if nodes were added since.
	nodes = slices.SortedFunc(slices.Values(nodes), func(a, b node) int {
		return cmp.Or(a.Metadata.CreationTimestamp.Compare(b.Metadata.CreationTimestamp), cmp.Compare(a.Metadata.Name, b.Metadata.Name))
	})
	zones, members := make(map[string]string), make(map[string]member)
	var chosen []string
	for _, n := range nodes {
		name := n.Metadata.Name
		zones[name] = n.Metadata.Labels[zoneLabel]
		// The pod of an unavailable node would block drains, so a new node waits. Before the cluster is
		// created, every node counts, because it may hold an earlier cluster.
		if c.matches(n, tolerations) && (n.available() || sets[name].Chunkserver || !r.created || slices.Contains(r.servers, name)) {
			chosen, members[name] = append(chosen, name), member{Chunkserver: true}
		}
	}
	p.chosen, p.servers = len(chosen), c.Servers
	if !r.created {
		for _, name := range slices.Concat(c.Nodes, c.Servers) {
			if _, exists := zones[name]; !exists {
				return p, fmt.Errorf("node %s does not exist: correct the chart's values nodes and servers", name)
			}
		}
		if len(chosen) == 0 {
			return p, errNoNodes
		}
	}
	switch {
	case len(p.servers) > 0:
	case r.created:
		p.servers = chooseServers(r.servers, chosen, zones)
	default:
		p.servers = chooseServers(nil, chosen, zones)
	}
	for i, name := range p.servers {
		members[name] = member{Slot: i + 1, Chunkserver: members[name].Chunkserver}
	}
	if r.created {
		p.notes = retainRoles(members, sets, v)
	}
	for _, name := range slices.Sorted(maps.Keys(members)) {
		m := members[name]
		m.Node, m.Zone = name, cmp.Or(zones[name], sets[name].Zone)
		p.members = append(p.members, m)
	}
	return p, nil
}

// chooseServers extends servers to three candidates, in different zones if possible. With fewer
// candidates it chooses one, because two servers fail more often than one.
func chooseServers(servers, candidates []string, zones map[string]string) []string {
	all := slices.Clone(servers)
	for _, spread := range []bool{true, false} {
		for _, name := range candidates {
			taken := func(other string) bool { return other == name || spread && zones[other] == zones[name] }
			if len(all) < maxServers && !slices.ContainsFunc(all, taken) {
				all = append(all, name)
			}
		}
	}
	if len(all) < maxServers {
		return all[:min(len(all), max(len(servers), 1))]
	}
	return all
}

// retainRoles adds the existing roles that are no longer chosen, unless the cluster is known not to
// depend on them.
func retainRoles(members map[string]member, sets map[string]statefulSet, v *view) (notes []string) {
	for _, name := range slices.Sorted(maps.Keys(sets)) {
		was, m := sets[name], members[name]
		if was.Chunkserver && !m.Chunkserver && (v == nil || v.hasReplicas(name)) {
			m.Chunkserver = true
			notes = append(notes, fmt.Sprintf("node %s is no longer chosen but has replicas: run localsnap chunkserver drain", name))
		}
		if was.Slot != 0 && m.Slot == 0 && (v == nil || v.hasServer(name)) {
			m.Slot = was.Slot
			notes = append(notes, fmt.Sprintf("server %s is no longer chosen but is a member: run localsnap cluster leave, or remove-dead", name))
		}
		if m != (member{}) {
			members[name] = m
		}
	}
	return notes
}
