package overview

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
)

// Ask collects the evidence for doctor, which requires an administrator. Failed requests are
// recorded in the evidence.
func Ask(ctx context.Context, c *client.Client) *doctor.Evidence { return new(Collector).Ask(ctx, c) }

// slowPeriod is how long a Collector reuses the lists that grow with the cluster.
const slowPeriod = time.Minute

// A Collector collects evidence repeatedly. It asks for the copysets and the open volumes only once a
// minute, or when the shorter lists show a change. It is not safe for concurrent use.
type Collector struct {
	asked    time.Time
	summary  string // of the shorter lists at that time
	copysets client.CopysetsReply
	open     client.AttachmentsReply
}

// Ask is like the function [Ask].
func (k *Collector) Ask(ctx context.Context, c *client.Client) *doctor.Evidence {
	e, _ := k.collect(ctx, c)
	return e
}

// arrivals holds the arrival times of the replies that contain relative times.
type arrivals struct{ chunkservers, attachments time.Time }

func (k *Collector) collect(ctx context.Context, c *client.Client) (e *doctor.Evidence, when arrivals) {
	e = &doctor.Evidence{Now: time.Now()}
	e.Refusal = UnlessLeaderless(ctx, c, func(ctx context.Context) (err error) {
		e.Servers, err = c.ListServers(ctx, client.ListServersRequest{})
		return err
	})
	if e.Refusal != nil {
		e.Now = time.Now() // the ages in a NoLeader end here
		return e, when
	}
	q := &queries{ctx: ctx}
	e.Fleet = required(q, c.ListChunkservers, client.ListChunkserversRequest{})
	when.chunkservers = time.Now()
	e.Nodes = required(q, c.ListNodes, client.ListNodesRequest{})
	e.Pools = required(q, c.ListPools, client.ListPoolsRequest{})
	if summary := summarize(e); summary != k.summary || time.Since(k.asked) >= slowPeriod {
		k.copysets = required(q, c.ListCopysets, client.ListCopysetsRequest{})
		k.open = required(q, c.ListAttachments, client.ListAttachmentsRequest{})
		k.asked, k.summary = time.Now(), summary
	}
	e.Pool, e.Open, when.attachments = k.copysets, k.open, k.asked

	few := client.Page{Limit: 5}
	e.Trash = required(q, c.ListFile, client.ListFileRequest{User: "root", Dir: "/RecycleBin", Page: client.Page{Limit: 1}}).TotalCount
	e.Late = required(q, c.GetSchedules, client.SchedulesRequest{User: "root", Late: true, Page: few})
	e.Expired = required(q, c.ListOverdueClones, client.OverdueClonesRequest{Page: few})
	e.Images = required(q, c.ListImageVolumes, client.ImageVolumesRequest{User: "root", Doubtful: true, Page: few})
	e.Crowded = required(q, c.ListCrowdedImageVolumes, client.CrowdedImageVolumesRequest{Page: few})
	e.Quotas = required(q, c.ListQuotas, client.ListQuotasRequest{})
	e.Backups = required(q, c.ListOverdueBackups, client.OverdueBackupsRequest{Page: few})
	e.BackupJobs = required(q, c.ListBackupJobs, client.ListBackupJobsRequest{})
	e.Machines = required(q, c.ListMachines, client.ListMachinesRequest{})
	e.Watch = new(required(q, c.GetWatch, client.WatchRequest{}))
	if q.err != nil { // discard the lists that have arrived, because without the others they suggest false causes
		*k = Collector{}
		return &doctor.Evidence{Now: time.Now(), Refusal: q.err}, when
	}
	return e, when
}

// summarize returns a text that changes when the copysets change in a way that matters to doctor.
func summarize(e *doctor.Evidence) string {
	var b strings.Builder
	fmt.Fprintln(&b, e.Fleet.Rebuild != nil)
	for _, c := range e.Fleet.Chunkservers {
		fmt.Fprintln(&b, c.ID, c.Connected, c.Unheard, c.Copysets > 0, c.Slow, c.Latency > 0, c.ReadLatency > 0, len(c.Behind), len(c.Unreachable))
	}
	for _, p := range e.Pools.Pools {
		fmt.Fprintln(&b, p.Name, p.Copysets, p.Waiting, p.Unavailable, p.Degraded > 0, p.Moving > 0, p.Colocated > 0)
	}
	return b.String()
}

// queries gathers the errors of several requests.
type queries struct {
	ctx context.Context
	err error
}

func required[Request, Reply any](q *queries, do func(context.Context, Request) (Reply, error), request Request) Reply {
	reply, err := do(q.ctx, request)
	q.err = errors.Join(q.err, err)
	return reply
}
