// Package overview collects a cluster's status through the API. The command line, the web UI and
// doctor all use it, so they report the same state.
package overview

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
)

// Cluster is the status of a cluster at one point in time.
type Cluster struct {
	Time         time.Time
	Servers      []client.Server
	Copysets     int
	Degraded     int             // copysets with too few replicas in sync
	Pools        []client.Pool   `json:",omitempty"`
	Rebuild      *client.Rebuild `json:",omitempty"` // nil unless a resync is running
	Chunkservers []Chunkserver
	Attachments  []Attachment // the busiest first
	Jobs         []Job
	Moves        []client.VolumeMove `json:",omitempty"`
	Latency      *Latency            `json:",omitempty"` // of all attachments that have one
}

// Chunkserver is a chunkserver and its client I/O rate.
type Chunkserver struct {
	client.Chunkserver
	Rate
	Drive string `json:",omitempty"` // its name, such as m2:1; empty if the leader lists no nodes
}

// Attachment is an open volume or snapshot and its I/O rate.
type Attachment struct {
	client.Attachment
	Rate
	Node string `json:",omitempty"` // the node of its gateway, if it has one

	Latency *Latency `json:",omitempty"` // nil if it had no request, or its gateway reports none
}

// Job is a background job.
type Job struct {
	Job     string // "flatten" or "delete"
	Of      string // the volume or snapshot
	Percent int
}

// maxJobs limits the jobs listed of each kind.
const maxJobs = 1000

// Look returns the cluster's status and the evidence from which it was derived.
func (o *Observer) Look(ctx context.Context, c *client.Client) (*Cluster, *doctor.Evidence, error) {
	e, when := new(Collector).collect(ctx, c)
	if e.Refusal != nil {
		return nil, e, e.Refusal
	}
	now := &Cluster{Time: e.Now, Servers: e.Servers.Servers, Copysets: len(e.Pool.Copysets), Degraded: degraded(e), Pools: e.Pools.Pools, Rebuild: e.Fleet.Rebuild, Moves: e.Pools.Moves}
	drives := make(map[uint64]string) // by chunkserver
	nodes := make(map[string]string)  // by gateway
	for _, n := range e.Nodes.Nodes {
		nodes[n.Gateway] = n.Name
		for _, d := range n.Drives {
			drives[d.Chunkserver] = d.Name
		}
	}
	o.mu.Lock()
	for _, s := range e.Fleet.Chunkservers {
		now.Chunkservers = append(now.Chunkservers, Chunkserver{s, o.rate(fmt.Sprint("chunkserver ", s.ID), when.chunkservers, s.Silent, s.Traffic, s.Recent), drives[s.ID]})
	}
	for _, a := range e.Open.Attachments {
		rate := o.rate(fmt.Sprint("attachment ", a.ID), when.attachments, a.Silent, a.Traffic, a.Recent)
		now.Attachments = append(now.Attachments, Attachment{Attachment: a, Rate: rate, Node: nodes[a.Gateway]})
	}
	o.addLatencies(now, when.attachments)
	o.forget()
	o.mu.Unlock()
	slices.SortStableFunc(now.Attachments, func(a, b Attachment) int { return cmp.Compare(b.operations(), a.operations()) })
	var err error
	now.Jobs, err = jobs(ctx, c)
	return now, e, err
}

// NeedsSecondLook reports whether the first result of an Observer lacks rates, because the leader is new.
// A second call of Look finds them after the gateways' next heartbeat.
func (c *Cluster) NeedsSecondLook() bool {
	return slices.ContainsFunc(c.Chunkservers, func(s Chunkserver) bool { return s.Connected && s.Recent == nil }) ||
		slices.ContainsFunc(c.Attachments, func(a Attachment) bool { return a.Connected && a.Recent == nil })
}

// degraded counts the copysets with too few replicas in sync.
func degraded(e *doctor.Evidence) (n int) {
	for _, p := range e.Pools.Pools {
		n += p.Waiting + p.Unavailable + p.Degraded
	}
	if len(e.Pools.Pools) > 0 {
		return n
	}
	for _, s := range e.Pool.Copysets {
		if lacking(s) {
			n++
		}
	}
	return n
}

// DegradedShare returns the part of the data that has too few replicas in sync, as in "40%". It assumes that
// the copysets of a pool hold equal amounts.
func (c *Cluster) DegradedShare() string {
	var share doctor.WeightedPercent
	for _, p := range c.Pools {
		share.Add(p.Waiting+p.Unavailable+p.Degraded, p.Copysets, p.Used, !p.Unmeasured)
	}
	if len(c.Pools) == 0 {
		return doctor.Percent(c.Degraded, c.Copysets)
	}
	return share.String()
}

// lacking reports whether one of a copyset's replicas is not in sync.
func lacking(s client.Copyset) bool {
	return slices.ContainsFunc(s.Members, func(m client.CopysetMember) bool { return m.State != client.MemberInSync })
}

// jobs lists the flattens and snapshot deletions in progress.
func jobs(ctx context.Context, c *client.Client) ([]Job, error) {
	jobs := []Job{}
	flattening, deleting := client.TaskCloning, client.SnapshotDeleting
	tasks, err := c.GetCloneTaskList(ctx, client.CloneTaskListRequest{Status: &flattening, Page: client.Page{Limit: maxJobs}})
	if err != nil {
		return nil, err
	}
	for _, t := range tasks.TaskInfos {
		jobs = append(jobs, Job{"flatten", t.File, t.Progress})
	}
	snapshots, err := c.GetFileSnapshotList(ctx, client.SnapshotListRequest{Status: &deleting, Page: client.Page{Limit: maxJobs}})
	for _, s := range snapshots.Snapshots {
		jobs = append(jobs, Job{"delete", s.File + "@" + s.Name, s.Progress})
	}
	return jobs, err
}
