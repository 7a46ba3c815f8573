package operator

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// maxBehind is the number of log entries by which a server may lag and still count as current. Under
// load, a follower always lags by a few.
const maxBehind = 100

// view is the state of the cluster. A server's ID and a chunkserver's Host are the name of their node.
type view struct {
	servers      []client.Server
	chunkservers []client.Chunkserver
	copysets     []client.Copyset
	pools        []client.Pool // the default pool comes first
}

// observe returns the state of the cluster, or nil and an error.
func (o *Operator) observe(ctx context.Context) (*view, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	servers, err := o.cluster.ListServers(ctx, client.ListServersRequest{})
	if err != nil {
		return nil, err
	}
	chunkservers, err := o.cluster.ListChunkservers(ctx, client.ListChunkserversRequest{})
	if err != nil {
		return nil, err
	}
	copysets, err := o.cluster.ListCopysets(ctx, client.ListCopysetsRequest{})
	if err != nil {
		return nil, err
	}
	pools, err := o.cluster.ListPools(ctx, client.ListPoolsRequest{})
	if err != nil {
		return nil, err
	}
	if len(pools.Pools) == 0 {
		return nil, errors.New("the cluster lists no pool")
	}
	return &view{servers.Servers, chunkservers.Chunkservers, copysets.Copysets, pools.Pools}, nil
}

func (v *view) hasServer(node string) bool {
	return slices.ContainsFunc(v.servers, func(s client.Server) bool { return s.ID == node })
}

func (v *view) leads(node string) bool {
	return v != nil && slices.ContainsFunc(v.servers, func(s client.Server) bool { return s.ID == node && s.Role == client.ServerLeader })
}

// hasReplicas also counts a chunkserver whose host is not known yet, and one whose replicas a restored
// cluster has yet to learn.
func (v *view) hasReplicas(node string) bool {
	return slices.ContainsFunc(v.chunkservers, func(c client.Chunkserver) bool {
		return (c.Host == node || c.Host == "") && (c.Copysets > 0 || c.Awaited)
	})
}

func (v *view) hasChunkserver(node string) bool {
	return slices.ContainsFunc(v.chunkservers, func(c client.Chunkserver) bool { return c.Host == node && c.Connected })
}

func (v *view) connectedHosts() int {
	hosts := make(map[string]bool)
	for _, c := range v.chunkservers {
		if c.Connected {
			hosts[c.Host] = true
		}
	}
	return len(hosts)
}

// problems returns, by node, why the cluster cannot rely on that node. The key "" stands for the whole
// cluster. A replica that is only being moved does not count.
func (v *view) problems(pods map[string]pod) map[string]string {
	found, byID := make(map[string]string), make(map[uint64]client.Chunkserver)
	for _, c := range v.chunkservers {
		byID[c.ID] = c
	}
	stale := make(map[string]int)
	for _, set := range v.copysets {
		missing := slices.DeleteFunc(slices.Clone(set.Members), func(m client.CopysetMember) bool {
			return m.State == client.MemberInSync && byID[m.Chunkserver].Connected
		})
		if len(set.Members)-len(missing) >= set.ReplicaCount() {
			continue
		}
		if len(missing) == 0 {
			stale[""]++
		}
		for _, m := range missing {
			stale[byID[m.Chunkserver].Host]++
		}
	}
	for node, n := range stale {
		found[node] = english.Plural(n, "replica is", "replicas are") + " not in sync"
	}
	// Both ends report a broken link. The usual cause is that DNS still has the old address of the newer pod.
	created := func(c client.Chunkserver) time.Time { return pods[c.Host].Metadata.CreationTimestamp }
	for _, c := range v.chunkservers {
		for _, id := range c.Unreachable {
			if peer := byID[id]; c.Copysets > 0 && !created(c).Before(created(peer)) && !pods[peer.Host].terminating() {
				found[c.Host] = "its drive has no connection to that of node " + peer.Host
			}
		}
	}
	for _, s := range v.servers {
		switch {
		case !s.Healthy:
			found[s.ID] = "its metadata server is not in contact with the leader"
		case s.Role == client.ServerJoining || s.Behind > maxBehind:
			found[s.ID] = "its metadata server is catching up"
		}
	}
	return found
}

// findProblems extends the problems of v by the pods and roles that should run but do not.
func findProblems(v *view, sets map[string]statefulSet, pods map[string]pod) map[string]string {
	found := map[string]string{"": "no metadata leader replies"}
	if v != nil {
		found = v.problems(pods)
	}
	for node := range sets {
		switch roles := pods[node].roles(); {
		case !pods[node].running():
			found[node] = "its storage pod is not running"
		case v == nil:
			found[node] = found[""]
		case roles.Chunkserver && !v.hasChunkserver(node):
			found[node] = "its drive is not connected"
		case roles.Slot != 0 && !v.hasServer(node):
			found[node] = "its metadata server is not a member"
		}
	}
	return found
}

// inSync is the readiness gate of the storage pods.
const inSync = "localsnap.csi/in-sync"

// markPods sets the readiness gate of each pod.
func (o *Operator) markPods(ctx context.Context, pods map[string]pod, problems map[string]string) error {
	var errs []error
	for node, p := range pods {
		want := []condition{{Type: inSync, Status: "True"}}
		if why := problems[node]; why != "" {
			// The budget reads only Ready. The kubelet derives that from the gate, but its node may be dead,
			// which Kubernetes takes a minute to notice.
			want = []condition{{inSync, "False", why}, {"Ready", "False", why}}
		}
		if !slices.Contains(p.Status.Conditions, want[0]) {
			errs = append(errs, o.Kube.SetPodConditions(ctx, o.Namespace, p.Metadata.Name, p.Metadata.UID, want))
		}
	}
	return errors.Join(errs...)
}

// nextRestart returns the first of the outdated nodes that can stop now, or "". The metadata leader
// goes last, which saves elections.
func nextRestart(outdated []string, problems map[string]string, v *view) (next string) {
	for _, node := range outdated {
		_, troubled := problems[node]
		if (len(problems) == 0 || len(problems) == 1 && troubled) && (next == "" || v.leads(next)) {
			next = node
		}
	}
	return next
}
