package actions

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"
	_ "time/tzdata" // the container image has no zone database

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

const (
	secondsPerDay = 24 * 3600
	defaultCheck  = 30 * secondsPerDay
	timeOfDay     = "15:04"

	// claimGrace is how long a run may wait for a runner before it counts as missed.
	claimGrace = 90 * second
	// clockTolerance is how far the leader's clock may be set back before a job's schedule starts over.
	clockTolerance = 15 * 60 * second
)

func setBackupJob(p *params) operation {
	c := fsm.SetBackupJob{Name: p.required("Name"), Time: p.now, Plan: fsm.BackupPlan{
		Follow: p.flag("Follow"), Repository: p.required("Repository"), RepositoryID: p.uuid("RepositoryID"), Directory: cmp.Or(p.optional("Directory"), "/"),
		Zone: cmp.Or(p.optional("Zone"), "UTC"), Every: p.number("Every", math.MaxUint64, secondsPerDay), Limit: p.number("Limit", math.MaxUint64, 0),
		Keep: p.optional("Keep"), ExpireDeleted: p.number("ExpireDeleted", math.MaxUint64, 0), From: p.uuid("From"),
		Check: p.number("Check", math.MaxUint64, defaultCheck),
	}}
	if p.has("Pools") || p.has("Pools.1") {
		c.Plan.Pools = p.list("Pools")
	}
	text := cmp.Or(p.optional("At"), "00:00")
	at, err := time.Parse(timeOfDay, text)
	if err != nil {
		p.fail("parameter At: %.64q is not a time of day such as 02:00", text)
	}
	c.Plan.At = uint64(at.Hour()*3600 + at.Minute()*60)
	if _, err := time.LoadLocation(c.Plan.Zone); err != nil || c.Plan.Zone == "Local" || c.Plan.Zone == "localtime" {
		p.fail("parameter Zone: %.64q is not a time zone such as Europe/Berlin or UTC", c.Plan.Zone)
	}

	return keeping(c.Plan.Every, c.Plan.Keep, func(s *fsm.State) string {
		for _, j := range s.BackupJobs() {
			if j.Name == c.Name {
				return j.Keep
			}
		}
		return ""
	}, just(c))
}

func pauseBackupJob(p *params) operation {
	return just(fsm.PauseBackupJob{Name: p.required("Name"), Reason: cmp.Or(fsm.Pause(p.optional("Reason")), fsm.PausedByOperator), Time: p.now})
}

func resumeBackupJob(p *params) operation {
	return just(fsm.PauseBackupJob{Name: p.required("Name"), Time: p.now})
}

func removeBackupJob(p *params) operation { return just(fsm.RemoveBackupJob{Name: p.required("Name")}) }

func listBackupJobs(p *params) operation {
	return query(func(s *fsm.State) (reply, error) { return BackupJobsAt(s, p.now), nil })
}

// BackupJobsAt returns the reply to ListBackupJobs at a time of the wall clock.
func BackupJobsAt(s *fsm.State, now uint64) *client.BackupJobsReply {
	answer := &client.BackupJobsReply{Jobs: []client.BackupJob{}, Runners: []client.Runner{}}
	for _, r := range s.Runners() {
		if !r.Alive(now) {
			continue
		}
		shown := client.Runner{Name: r.Name, Trouble: r.Trouble, Exposed: r.Exposed, Repositories: []client.AllowedRepository{}}
		for _, allowed := range r.Repositories {
			shown.Repositories = append(shown.Repositories, client.AllowedRepository(allowed))
		}
		answer.Runners = append(answer.Runners, shown)
	}
	for _, j := range s.BackupJobs() {
		answer.Jobs = append(answer.Jobs, renderJob(s, j, answer.Runners, now))
	}
	return answer
}

func renderPlan(p fsm.BackupPlan) client.BackupPlan {
	return client.BackupPlan{
		Follow: p.Follow, Repository: p.Repository, RepositoryID: given(p.RepositoryID), Directory: p.Directory,
		At: time.Unix(int64(p.At), 0).UTC().Format(timeOfDay), Zone: p.Zone, Every: p.Every, Limit: p.Limit,
		Keep: p.Keep, ExpireDeleted: p.ExpireDeleted, Check: &p.Check, From: given(p.From), Pools: p.Pools,
	}
}

func renderJob(s *fsm.State, j fsm.BackupJob, runners []client.Runner, now uint64) client.BackupJob {
	shown := client.BackupJob{
		Name: j.Name, BackupPlan: renderPlan(j.BackupPlan), Paused: client.Pause(j.Paused), Succeeded: j.Succeeded,
		Runners: []string{}, Unable: []string{}, ExpiryInForce: expiryInForce(j.BackupPlan, runners),
	}
	for _, r := range runners {
		if why := obstacle(r, shown.BackupPlan); why != "" {
			shown.Unable = append(shown.Unable, r.Name+": "+why)
		} else {
			shown.Runners = append(shown.Runners, r.Name)
		}
	}
	if j.Last != nil {
		shown.Last = new(renderRun(*j.Last, now))
	}
	if i := slices.IndexFunc(j.Open, func(r fsm.BackupRun) bool { return r.Kind == fsm.RunRestore && r.Leased(now) }); i >= 0 {
		shown.Restoring = new(renderRun(j.Open[i], now))
	}
	shown.Claimable = slices.ContainsFunc(j.Open, func(r fsm.BackupRun) bool { return !s.Blocked(j, r.Kind, now) })
	if j.Paused != "" {
		return shown
	}
	shown.Next = nextRun(j, now)
	waitsSince, what := shown.Next, "begun the run"
	if i := slices.IndexFunc(j.Open, func(r fsm.BackupRun) bool { return r.Kind == j.Kind() }); i >= 0 {
		r := j.Open[i]
		shown.Current, waitsSince = new(renderRun(r, now)), r.Updated
		if r.Attempts > 0 {
			what = "resumed the run that was interrupted on " + r.Runner
		}
	}
	waits := waitsSince <= now && !s.Blocked(j, j.Kind(), now)
	shown.Claimable = shown.Claimable || waits
	// The wait may have been for another run, which has only just ended.
	lastEnd := uint64(0)
	for _, other := range s.BackupJobs() {
		if other.Last != nil && other.Repository == j.Repository && len(shown.Runners) > 0 && other.Last.Updated <= now {
			lastEnd = max(lastEnd, other.Last.Updated)
		}
	}
	switch {
	case waits && now > max(waitsSince, lastEnd)+claimGrace:
		shown.Fault = client.JobMissed
		shown.Trouble = fmt.Sprintf("no runner has %s since %s", what, time.UnixMicro(int64(waitsSince)).UTC().Format("2006-01-02 15:04 UTC"))
		if len(shown.Runners) == 0 {
			shown.Trouble += "; " + cmp.Or(strings.Join(shown.Unable, "; "), "none is running")
		}
	case shown.Last != nil && shown.Last.State == client.RunFailed:
		shown.Fault, shown.Trouble = client.JobFailed, shown.Last.Summary
	}
	return shown
}

// expiryInForce returns the shortest time after which some runner lets the backups of a deleted volume expire.
// See [client.BackupJob.ExpiryInForce].
func expiryInForce(p fsm.BackupPlan, runners []client.Runner) *uint64 {
	var reported bool
	var permitted []uint64
	for _, r := range runners {
		for _, a := range r.Repositories {
			if a.Location != p.Repository || a.MinExpiry == nil {
				continue
			}
			reported = true
			if p.ExpireDeleted > 0 && *a.MinExpiry > 0 {
				permitted = append(permitted, max(p.ExpireDeleted, *a.MinExpiry))
			}
		}
	}

	switch {
	case len(permitted) > 0:
		return new(slices.Min(permitted))
	case reported:
		return new(uint64(0))
	}
	return nil
}

// obstacle returns why a runner cannot serve a job, or "".
func obstacle(r client.Runner, p client.BackupPlan) string {
	i := slices.IndexFunc(r.Repositories, func(a client.AllowedRepository) bool { return a.Location == p.Repository })
	switch {
	case i < 0:
		return cmp.Or(r.Trouble, "the repository is not on its list of allowed ones")
	case r.Repositories[i].ID == "":
		return cmp.Or(r.Repositories[i].Trouble, "it cannot open the repository")
	case p.RepositoryID != "" && r.Repositories[i].ID != p.RepositoryID:
		return "it has another repository at that location"
	}
	return ""
}

// zones caches the time zones of jobs by name. Only valid names are stored.
var zones sync.Map

// zoneOf returns a time zone, or UTC if only the server that accepted its name knows it.
func zoneOf(name string) *time.Location {
	if zone, ok := zones.Load(name); ok {
		return zone.(*time.Location)
	}
	zone, err := time.LoadLocation(name)
	if err != nil {
		return time.UTC
	}
	zones.Store(name, zone)
	return zone
}

// nextRun returns when the next scheduled run of a job is due. Runs that were missed count as one.
func nextRun(j fsm.BackupJob, now uint64) uint64 {
	if j.Scheduled > now+clockTolerance { // a clock that was ahead must not suspend the job
		return now
	}
	after := time.UnixMicro(int64(j.Scheduled)).In(zoneOf(j.Zone))
	daily := func(days int) time.Time {
		return time.Date(after.Year(), after.Month(), after.Day()+days, 0, 0, int(j.At), 0, after.Location())
	}
	days := -1
	for !daily(days).After(after) {
		days++
	}
	next := daily(days)
	if j.Every < secondsPerDay { // the intervals start over each day, which may have 23 or 25 hours
		first, every := daily(days-1), time.Duration(j.Every)*time.Second
		if t := first.Add(after.Sub(first).Truncate(every) + every); t.Before(next) {
			next = t
		}
	}
	return uint64(next.UnixMicro())
}
