package operator

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
)

// nodesOf parses NAME[@ZONE][!TAINT] for each node, oldest first.
func nodesOf(text string) (nodes []node) {
	for i, word := range strings.Fields(text) {
		word, key, tainted := strings.Cut(word, "!")
		name, zone, _ := strings.Cut(word, "@")
		n := node{Metadata: metadata{Name: name, CreationTimestamp: time.Unix(int64(i), 0), Labels: map[string]string{zoneLabel: zone}}}
		if tainted {
			n.Spec.Taints = []taint{{Key: strings.Replace(key, "cordon", "node.kubernetes.io/unschedulable", 1), Effect: "NoSchedule"}}
		}
		nodes = append(nodes, n)
	}
	slices.Reverse(nodes)
	return nodes
}

// setsOf parses NAME:SLOT for each member, followed by c for a chunkserver.
func setsOf(text string) map[string]statefulSet {
	sets := make(map[string]statefulSet)
	for _, word := range strings.Fields(text) {
		name, roles, _ := strings.Cut(word, ":")
		sets[name] = statefulSet{member: member{Node: name, Slot: int(roles[0] - '0'), Chunkserver: strings.HasSuffix(roles, "c")}}
	}
	return sets
}

// viewOf returns a healthy cluster with one copyset. The first server is the leader.
func viewOf(servers, replicas string) *view {
	v := &view{pools: []client.Pool{{Name: "default", Replicas: 3, Copysets: 1}}, copysets: []client.Copyset{{}}}
	for i, name := range strings.Fields(servers) {
		v.servers = append(v.servers, client.Server{ID: name, Healthy: true, Role: client.ServerLeader + client.ServerRole(min(i, 1))})
	}
	for i, name := range strings.Fields(replicas) {
		v.chunkservers = append(v.chunkservers, client.Chunkserver{ID: uint64(i), Host: name, Connected: true, Copysets: 1})
		v.copysets[0].Members = append(v.copysets[0].Members, client.CopysetMember{Chunkserver: uint64(i), State: client.MemberInSync})
	}
	return v
}

func TestPlan(t *testing.T) {
	const three = "a:1c b:2c c:3c"
	words := strings.Fields
	for _, c := range []struct {
		name, nodes string
		choice      Choice
		recorded    string // servers of an existing cluster
		sets        string
		view        *view
		want        string
	}{
		{name: "trial", nodes: "a", want: "a:1c"},
		{name: "two nodes have one server", nodes: "a b", want: "a:1c b:0c"},
		{name: "oldest nodes serve", nodes: "d c b a", want: "a:0c b:3c c:2c d:1c"},
		{name: "zones first", nodes: "a@x b@x c@x d@y", want: "a:1c b:3c c:0c d:2c"},
		{name: "taints", nodes: "a!control b!storage", want: "b:1c"},
		{name: "selector", nodes: "a@x b@y", choice: Choice{Selector: map[string]string{zoneLabel: "y"}}, want: "b:1c"},
		{name: "empty label value", nodes: "a", choice: Choice{Selector: map[string]string{"storage": ""}}, want: errNoNodes.Error()},
		{name: "witness", nodes: "a b c", choice: Choice{Nodes: words("a b"), Servers: words("a b c")}, want: "a:1c b:2c c:3"},
		{name: "misspelled node", nodes: "a b", choice: Choice{Nodes: words("a x")}, want: "node x does not exist: correct the chart's values nodes and servers"},
		{name: "a cordoned node may hold a cluster", nodes: "a b!cordon", want: "a:1c b:0c"},
		{name: "growth keeps the slot", nodes: "a b c", recorded: "b", sets: "b:1c", want: "a:2c b:1c c:3c"},
		{name: "a new node waits while cordoned", nodes: "a b c d!cordon", recorded: "a b c", sets: three, want: three},
		{name: "drain", nodes: "a!cordon b c d", recorded: "a b c", sets: three, view: viewOf("a b c", "a b c"), want: three + " d:0c"},
		{name: "reinstallation", nodes: "x y z a b c!cordon", recorded: "a b c", choice: Choice{Nodes: words("a b c x")}, want: three + " x:0c"},
		{name: "deleted node with replicas", nodes: "a b c", recorded: "a b c", sets: three + " d:0c", view: viewOf("a b c", "a b d"), want: three + " d:0c"},
		{name: "deleted node, state unknown", nodes: "a b c", recorded: "a b c", sets: three + " d:0c", want: three + " d:0c"},
		{name: "deleted node without replicas", nodes: "a b c", recorded: "a b c", sets: three + " d:0c", view: viewOf("a b c", "a b c"), want: three},
		{
			name: "a member stays", nodes: "a b c d", choice: Choice{Nodes: words("a b d"), Servers: words("a b d")},
			recorded: "a b c", sets: three, view: viewOf("a b c", "a b d"), want: "a:1c b:2c c:3 d:3c",
		},
		{
			name: "until it has left", nodes: "a b c d", choice: Choice{Nodes: words("a b d"), Servers: words("a b d")},
			recorded: "a b d", sets: three, view: viewOf("a b d", "a b d"), want: "a:1c b:2c d:3c",
		},
	} {
		r := &record{created: c.recorded != "", servers: words(c.recorded)}
		p, err := c.choice.plan(nodesOf(c.nodes), []kube.Toleration{{Key: "storage", Operator: "Exists"}}, r, setsOf(c.sets), c.view)
		var got []string
		for _, m := range p.members {
			got = append(got, fmt.Sprint(m.Node, ":", m.Slot, map[bool]string{true: "c"}[m.Chunkserver]))
		}
		if err != nil {
			got = []string{err.Error()}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: got %q, want %s", c.name, got, c.want)
		}
	}
}

func TestServersAreOneOrThree(t *testing.T) {
	for servers, valid := range map[string]bool{"": true, "a": true, "a b": false, "a b c": true, "a b a": false, "a b c d": false} {
		if err := (Choice{Servers: strings.Fields(servers)}).Validate(); (err == nil) != valid {
			t.Errorf("%q: %v", servers, err)
		}
	}
}

func TestTroublesAndRestarts(t *testing.T) {
	syncing := func(v *view, i int) { v.copysets[0].Members[i].State = client.MemberSyncing }
	for _, c := range []struct {
		name               string
		change             func(*view)
		troubled, outdated string
		next               string
	}{
		{"leader last", func(*view) {}, "", "a b c", "b"},
		{"only the leader is left", func(*view) {}, "", "a", "a"},
		{"a current node resyncs", func(v *view) { syncing(v, 1) }, "b", "a c", ""},
		{"an outdated node resyncs", func(v *view) { syncing(v, 2) }, "c", "a b c", "c"},
		{"two resync", func(v *view) { syncing(v, 1); syncing(v, 2) }, "b c", "a b c", ""},
		{"down, but not evicted yet", func(v *view) { v.chunkservers[1].Connected = false }, "b", "a c", ""},
		{"a node without a pod", func(v *view) { v.chunkservers[2].Host = "x"; syncing(v, 2) }, "x", "a b", ""},
		{"stale DNS", func(v *view) { v.chunkservers[0].Unreachable, v.chunkservers[1].Unreachable = []uint64{1}, []uint64{0} }, "b", "a c", ""},
		{"server down", func(v *view) { v.servers[2].Healthy = false }, "c", "a b", ""},
		{"server behind", func(v *view) { v.servers[2].Behind = maxBehind + 1 }, "c", "a b", ""},
		{"server joining", func(v *view) { v.servers[2].Role = client.ServerJoining }, "c", "a b", ""},
		{"a member is missing", func(v *view) { v.copysets[0].Members = v.copysets[0].Members[:2] }, "", "a b", ""},
		{"rebalancing", func(v *view) { *v = *viewOf("a b c", "a b c d"); syncing(v, 3) }, "", "b", "b"},
		{"two replicas", func(v *view) { *v = *viewOf("a b c", "a b"); v.copysets[0].Replicas = 2 }, "", "c", "c"},
	} {
		v := viewOf("a b c", "a b c")
		c.change(v)
		problems := v.problems(map[string]pod{"b": {Metadata: metadata{CreationTimestamp: time.Now()}}})
		if got := strings.Join(slices.Sorted(maps.Keys(problems)), " "); got != c.troubled {
			t.Errorf("%s: the problems are %q, want them on %q", c.name, problems, c.troubled)
		}
		if got := nextRestart(strings.Fields(c.outdated), problems, v); got != c.next {
			t.Errorf("%s: restarts %q, want %q", c.name, got, c.next)
		}
	}
}

// Clusters store addresses that contain these names, so they must never change.
func TestSetName(t *testing.T) {
	valid := regexp.MustCompile(`^[a-z][a-z0-9-]{0,50}[a-z0-9]$`)
	for node, want := range map[string]string{
		"worker-1":                 "storage-worker-1",
		"ip-10-0-0-1.ec2.internal": "storage-ip-10-0-0-1-" + checksum("ip-10-0-0-1.ec2.internal"),
		strings.Repeat("n", 44):    "storage-" + strings.Repeat("n", 44),
		strings.Repeat("n", 45):    "storage-" + strings.Repeat("n", 33) + "-" + checksum(strings.Repeat("n", 45)),
	} {
		if got := setName(node); got != want || !valid.MatchString(got) {
			t.Errorf("%s: got %s, want %s", node, got, want)
		}
	}
	if got := checksum(""); got != "e3b0c44298" {
		t.Errorf("the checksum has changed to %s", got)
	}
}
