// Package runner executes the runs of backup jobs. A runner is an administrator's client of the cluster,
// in a process of its own, so that a hung share or a large upload cannot stall the data path.
//
// It opens only the repositories on its machine's allow-list (package allowlist), and reports to the leader which
// of them work (probe.go). It claims the runs that wait for one of those, and renews their leases
// (lease.go) while package transfer does the work (work.go). It has no state of its own.
//
// # The path of a run
//
//  1. A job's run waits in the metadata, so it survives a change of leader.
//  2. A runner that can open the repository claims the run, and renews its lease while it works.
//  3. The runner reads the snapshots, writes them to the repository, and reports the result. If its lease
//     expires, another runner can claim the run.
package runner

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup/allowlist"
	"github.com/localsnap/localsnap/cmd/internal/backup/transfer"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Runner serves the jobs of one cluster. Set its exported fields before Run.
type Runner struct {
	Name      string
	AllowList string           // path of the file
	Cluster   transfer.Cluster // with an administrator's rights; each run gets a copy
	Log       *slog.Logger

	probes   map[string]*probe // by location
	report   client.ReportRunnerRequest
	reported time.Time
	runs     sync.WaitGroup
}

const (
	// pollPeriod is the interval between two looks for work.
	pollPeriod = time.Second
	// reportPeriod is the interval between reports that have not changed.
	reportPeriod = 30 * time.Second
	// requestTimeout limits the requests of one look, and each renewal of a lease.
	requestTimeout = 20 * time.Second

	// maxTrouble and maxSummary limit texts in requests, in bytes.
	maxTrouble = 300
	maxSummary = 1000
)

// Run works until ctx ends. It then gives up its leases, so that another runner continues at once.
func (r *Runner) Run(ctx context.Context) {
	defer r.runs.Wait()
	r.probes = make(map[string]*probe)
	for failing := false; ; {
		err := r.look(ctx)
		if err != nil && !failing && ctx.Err() == nil {
			r.Log.Warn("cannot look for backup runs; retrying", "err", err)
		}
		failing = err != nil
		if sleep.For(ctx, pollPeriod) != nil {
			return
		}
	}
}

// look reports the state of the repositories, and claims the runs that this runner can execute.
func (r *Runner) look(ctx context.Context) error {
	list, unreadable := allowlist.Read(r.AllowList)
	if unreadable != nil {
		list = new(allowlist.List)
	}
	r.refreshProbes(ctx, list)
	brief, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	found, err := r.Cluster.API.ListBackupJobs(brief, client.ListBackupJobsRequest{})
	if err != nil || len(found.Jobs) == 0 && len(list.Repositories) == 0 {
		return err
	}
	if err := r.sendReport(brief, list, unreadable); err != nil {
		return err
	}
	for _, j := range found.Jobs {
		allowed, listed := list.Find(j.Repository)
		if !listed || !j.Claimable {
			continue
		}
		status, _ := r.probes[j.Repository].status()
		if status.ID == "" || j.RepositoryID != "" && j.RepositoryID != status.ID {
			continue
		}
		if err := r.reachGateway(); err != nil {
			return err
		}
		request := client.ClaimBackupRunRequest{Name: j.Name, Runner: r.Name, Repository: j.Repository, RepositoryID: status.ID, Lease: uuid.NewString()}
		claim, err := r.Cluster.API.ClaimBackupRun(brief, request)
		if err != nil {
			return err
		}
		if claim.Run != nil {
			l := &lease{id: request.Lease, probe: r.probes[j.Repository], task: r.newTask(claim, allowed)}
			r.runs.Go(func() { l.hold(ctx) })
		}
	}
	return nil
}

func (r *Runner) refreshProbes(ctx context.Context, list *allowlist.List) {
	maps.DeleteFunc(r.probes, func(location string, _ *probe) bool {
		_, listed := list.Find(location)
		return !listed
	})
	for _, a := range list.Repositories {
		if r.probes[a.Location] == nil {
			r.probes[a.Location] = &probe{err: errUnprobed}
		}
		r.probes[a.Location].refresh(ctx, a)
	}
}

// sendReport reports the repositories, unless the leader has a recent report with the same content.
func (r *Runner) sendReport(ctx context.Context, list *allowlist.List, unreadable error) error {
	var all []client.AllowedRepository
	for _, a := range list.Repositories {
		status, _ := r.probes[a.Location].status()
		all = append(all, status)
	}
	text, err := json.Marshal(all)
	if err != nil {
		return err
	}
	report := client.ReportRunnerRequest{Runner: r.Name, Repositories: string(text), Exposed: strings.Join(list.Exposed(), "\n")}
	if unreadable != nil {
		report.Trouble = allowlist.Entry{}.Report(unreadable.Error(), maxTrouble)
	}
	if report == r.report && time.Since(r.reported) < reportPeriod {
		return nil
	}
	if err := r.Cluster.API.ReportRunner(ctx, report); err != nil {
		return err
	}
	r.report, r.reported = report, time.Now()
	return nil
}

// reachGateway fails if the runner's gateway is on this machine and is down. Another runner then gets the run.
func (r *Runner) reachGateway() error {
	at := r.Cluster.Gateway.Address
	if !strings.Contains(at, "/") {
		return nil
	}
	conn, err := net.DialTimeout("unix", at, time.Second)
	if err != nil {
		return err
	}
	return conn.Close()
}
