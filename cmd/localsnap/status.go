package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/overview"
	"github.com/localsnap/localsnap/chunkserver/latency"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/sleep"
)

type statusCmd struct {
	access `embed:""`
}

func (*statusCmd) Help() string {
	return `The summary fits on one screen at any cluster size. Users who are not administrators see the pools and their own usage.
The exit code does not depend on the cluster's health: use localsnap doctor for that. For example:

  localsnap status
  localsnap status --json | jq .Healthy`
}

func (*statusCmd) worksWithoutLeader() {}

// status is the output of the status command. Sizes are in bytes.
type status struct {
	Healthy  bool // there is no problem or warning
	Findings []doctor.Finding

	Leader                              string
	Servers, HealthyServers             int
	Chunkservers, ConnectedChunkservers int
	Gateways                            int
	Copysets, Degraded                  int

	Address *client.ClusterAddress `json:",omitempty"`

	Rebuild *client.Rebuild `json:",omitempty"`

	Used, Free      uint64 // on all drives
	Promised, Taken uint64 // as in client.ChunkserversReply
	Pools           []client.Pool

	overview.Rate
	Latency     *overview.Latency `json:",omitempty"`
	Attachments int
	Jobs        []overview.Job
	Moves       []client.VolumeMove `json:",omitempty"`
}

func (c *statusCmd) Run(ctx context.Context, a *access) error {
	var observer overview.Observer
	var s status
	lacksRates := false
	look := func(ctx context.Context) error {
		now, evidence, err := observer.Look(ctx, a.api)
		if err == nil {
			s, lacksRates = newStatus(now, evidence), now.NeedsSecondLook()
		}
		return err
	}
	err := a.ask(ctx, look)
	if client.Refused(err, client.InvalidUser) {
		if err := a.findTokenUser(ctx); err != nil {
			return err
		}
		return a.ownStatus(ctx)
	}
	if err == nil && s.Attachments > 0 && lacksRates {
		if err = sleep.For(ctx, topPeriod+topPeriod/10); err == nil {
			err = a.ask(ctx, look)
		}
	}
	if missing, ok := errors.AsType[*doctor.NoLeader](err); ok {
		return leaderlessError{missing.Finding(time.Now())}
	}
	diagnosed := a.noServer != nil || errors.As(err, new(leaderlessError))
	if errors.Is(err, errUnreachable) && !diagnosed {
		return fmt.Errorf("%w; to diagnose, run: localsnap doctor", err)
	} else if err != nil {
		return err
	}
	return a.show(s, s.print)
}

func newStatus(now *overview.Cluster, e *doctor.Evidence) status {
	s := status{
		Findings: doctor.Judge(e), Servers: len(now.Servers), Chunkservers: len(now.Chunkservers), Gateways: len(e.Open.Gateways),
		Copysets: now.Copysets, Degraded: now.Degraded, Promised: e.Fleet.Promised, Taken: e.Fleet.Taken, Attachments: len(now.Attachments), Jobs: now.Jobs,
		Pools: now.Pools, Rebuild: now.Rebuild, Moves: now.Moves, Latency: now.Latency, Address: e.Nodes.Address,
	}
	s.Healthy = doctor.Healthy(s.Findings)
	for _, server := range now.Servers {
		if server.Healthy {
			s.HealthyServers++
		}
		if server.Role == client.ServerLeader {
			s.Leader = server.ID
		}
	}
	for _, c := range now.Chunkservers {
		if c.Connected && !doctor.Silent(c.Chunkserver) {
			s.ConnectedChunkservers++
		}
		s.Used, s.Free, s.Rate = s.Used+c.Used, s.Free+c.Free, s.Rate.Plus(c.Rate)
	}
	return s
}

// statusMost is the number of findings, of moves and of pools that status prints.
const statusMost = 3

func (s *status) print(w io.Writer) error {
	var f form
	f.add("health", s.healthLines()...)
	f.add("servers", fmt.Sprintf("%d of %d healthy, leader %s", s.HealthyServers, s.Servers, word(s.Leader)))
	if s.Address != nil {
		f.add("address", addressText(s.Address))
	}
	f.add("drives", fmt.Sprintf("%d of %d connected", s.ConnectedChunkservers, s.Chunkservers))
	f.add("gateways", fmt.Sprint(s.Gateways, " connected"))
	f.add("replicas", replicaHealth(&overview.Cluster{Degraded: s.Degraded, Copysets: s.Copysets, Pools: s.Pools}))
	if p := doctor.ProgressOf(s.Rebuild); p != nil {
		f.add("", fmt.Sprintf("%s: %d%%", p.What, p.Percent), p.Detail)
	}
	f.add("space", fmt.Sprintf("%s used, %s free on all drives", bytesize.About(s.Used), bytesize.About(s.Free)))
	volumes := bytesize.About(s.Promised) + " provisioned"
	if s.Taken > 0 {
		volumes += ", " + bytesize.About(s.Taken) + " used with snapshots, before replication"
	}
	f.add("volumes", volumes)
	f.add("forecast", s.forecastLines()...)
	f.add("activity", english.Plural(s.Attachments, "volume", "")+" open", fmt.Sprintf("%.0f reads/s (%s/s), %.0f writes/s (%s/s)",
		s.ReadsPerSecond, bytesize.About(uint64(s.ReadBytesPerSecond)), s.WritesPerSecond, bytesize.About(uint64(s.WrittenBytesPerSecond))))
	if l := s.Latency; l != nil {
		f.add("latency", fmt.Sprintf("%s on average, 99%% within %s", latency.Text(l.Mean), latency.Text(l.P99)))
	}
	f.add("tasks", s.tasksText())
	f.add("moves", s.moveLines()...)
	if err := f.print(w); err != nil || len(s.Pools) == 0 {
		return err
	}
	// Unhealthy pools come first, so that they are not cut off.
	pools := slices.DeleteFunc(slices.Clone(s.Pools), func(p client.Pool) bool { return p.Health == client.PoolHealthy })
	pools = append(pools, slices.DeleteFunc(slices.Clone(s.Pools), func(p client.Pool) bool { return p.Health != client.PoolHealthy })...)
	fmt.Fprintln(w)
	err := printPoolUsage(w, pools[:min(len(pools), statusMost)])
	if len(pools) > statusMost {
		fmt.Fprintf(w, "and %d more: localsnap pool list\n", len(pools)-statusMost)
	}
	return err
}

func (s *status) healthLines() []string {
	lines := []string{"healthy"}
	if !s.Healthy {
		lines[0] = "needs attention; for the fixes, run: localsnap doctor"
	}
	findings := s.Findings
	if p := doctor.ProgressOf(s.Rebuild); p != nil { // it has its own lines
		findings = slices.DeleteFunc(slices.Clone(findings), func(f doctor.Finding) bool { return f.What == p.String() })
	}
	findings = slices.DeleteFunc(slices.Clone(findings), func(f doctor.Finding) bool { return f.Check == "pool-forecast" && f.Severity == doctor.Note }) // so have these
	for i, f := range findings {
		if i == statusMost {
			return append(lines, fmt.Sprintf("and %d more", len(findings)-i))
		}
		lines = append(lines, fmt.Sprintf("%s: %s", f.Severity, f.What))
	}
	return lines
}

func (s *status) forecastLines() (lines []string) {
	for _, p := range s.Pools {
		if p.FullInDays > 0 && len(lines) < statusMost {
			lines = append(lines, fmt.Sprintf("pool %s is full in about %s", word(p.Name), english.Plural(p.FullInDays, "day", "")))
		}
	}
	return lines
}

func (s *status) moveLines() (lines []string) {
	for i, m := range s.Moves {
		if i == statusMost {
			return append(lines, fmt.Sprintf("and %d more; --json lists all", len(s.Moves)-i))
		}
		lines = append(lines, fmt.Sprintf("%s to pool %s: %s", word(m.File), word(m.Pool), plain(m.Status())))
		if m.Note != "" {
			lines = append(lines, "  "+plain(m.Note))
		}
	}
	return lines
}

func (s *status) tasksText() string {
	count := make(map[string]int)
	for _, j := range s.Jobs {
		count[j.Job]++
	}
	var parts []string
	for _, kind := range [][2]string{{"flatten", "flatten"}, {"delete", "snapshot deletion"}} {
		if n := count[kind[0]]; n > 0 {
			parts = append(parts, english.Plural(n, kind[1], ""))
		}
	}
	if len(parts) == 0 {
		return "none"
	}
	return strings.Join(parts, ", ") + "; for their progress, run: localsnap top"
}

// ownStatus prints the status for a user who is not an administrator.
func (a *access) ownStatus(ctx context.Context) error {
	reply, err := get(ctx, a, a.api.GetQuota, client.QuotaRequest{User: a.User})
	if err != nil {
		return advise(err, a.User)
	}
	q := reply.Quota
	of := func(quota uint64) string {
		if quota == 0 {
			return ", no quota"
		}
		return " of a quota of " + bytesize.Text(quota)
	}
	pools, err := get(ctx, a, a.api.ListPools, client.ListPoolsRequest{})
	if err != nil {
		return err
	}
	var lines []string
	for _, p := range pools.Pools {
		lines = append(lines, fmt.Sprintf("%s: %s, %s free", word(p.Name), p.Health, bytesize.About(p.Free)))
	}
	var f form
	f.add("pools", lines...)
	f.add("user", word(q.User))
	f.add("provisioned", bytesize.About(q.Size)+of(q.MaxSize))
	if q.Used != nil {
		f.add("used", bytesize.About(*q.Used)+of(q.MaxUsed))
	}
	return a.show(struct {
		Pools []client.Pool
		Quota client.Quota
	}{pools.Pools, q}, f.print)
}
