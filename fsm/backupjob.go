package fsm

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/fsm/retention"
	"github.com/localsnap/localsnap/internal/paths"
)

// BackupJob periodically backs up volumes to a repository, or updates standby volumes from one. Runners,
// which are clients of the cluster, do the work (backuprun.go). The state holds no credentials or keys.
//
// All times are of the leader's wall clock, in microseconds since the epoch. Time zones are left to the
// proposer, because the servers may have different zone databases.
type BackupJob struct {
	Name string
	BackupPlan

	Paused    Pause  `json:",omitempty"`
	Scheduled uint64 // the scheduled runs up to this time have begun, or are not needed

	Open []BackupRun `json:",omitempty"` // the queued and running runs, oldest first
	Last *BackupRun  `json:",omitempty"` // the last run of the job's own kind that succeeded or failed

	Succeeded uint64 `json:",omitempty"` // when the last such run that succeeded began
}

// BackupPlan holds the settings of a job.
type BackupPlan struct {
	Follow       bool `json:",omitempty"` // update standby volumes
	Repository   string
	RepositoryID uuid.UUID // if it is not set, the first run records it
	Directory    string

	At    uint64 // time of day of a run, in seconds
	Zone  string // of At
	Every uint64 // seconds between runs; divides a day
	Limit uint64 `json:",omitempty"` // bytes per second

	// Only without Follow.
	Keep          string `json:",omitempty"` // retention policy; empty retains all
	ExpireDeleted uint64 `json:",omitempty"` // seconds after which the backups of a deleted volume expire; 0 for never
	Check         uint64 `json:",omitempty"` // seconds in which the backups compare all unchanged ranges; 0 for never

	// Only with Follow.
	From  uuid.UUID `json:",omitzero"`  // the cluster to follow, if the repository has several
	Pools []string  `json:",omitempty"` // each NAME or OLD=NEW
}

// Pause is the reason why a job starts no runs.
type Pause string

// The reasons for a pause.
const (
	PausedByOperator Pause = "operator"
	PausedByRestore  Pause = "restore"
	PausedByFailover Pause = "failover"
)

const (
	// maxBackupJobs is the number of jobs that a cluster can have.
	maxBackupJobs = 32
	// MaxLocation is the length of the longest location of a repository, in bytes.
	MaxLocation = 400

	maxPoolMappings = 32
	secondsPerDay   = 24 * 3600
	maxPeriod       = 100 * 366 * secondsPerDay
)

var jobName = regexp.MustCompile(`^[0-9A-Za-z][0-9A-Za-z._-]{0,62}$`)

func (BackupJob) table() string         { return "backupjobs" }
func (j BackupJob) key() []byte         { return []byte(j.Name) }
func (BackupJob) entries() []indexEntry { return nil }

// BackupJobs lists the jobs by name.
func (s *State) BackupJobs() []BackupJob { return all[BackupJob](s) }

// BackupJob returns the job with a name.
func (s *State) BackupJob(name string) (BackupJob, error) {
	j, ok := load[BackupJob](s, []byte(name))
	if !ok {
		return j, refuse(NotExist, "backup job %.64q does not exist", name)
	}
	return j, nil
}

// Kind returns the kind of the job's scheduled runs.
func (p BackupPlan) Kind() RunKind {
	if p.Follow {
		return RunFollow
	}
	return RunBackup
}

// SetBackupJob creates a job, or replaces its settings. A plan without a RepositoryID retains the
// recorded one, unless its Repository differs. Unfinished runs are canceled if they would use another
// repository, and also if the job changes its kind.
type SetBackupJob struct {
	Name string
	Plan BackupPlan
	Time uint64
}

// Check validates the name and the plan.
func (c SetBackupJob) Check() error {
	p := c.Plan
	switch {
	case !jobName.MatchString(c.Name):
		return refuse(InvalidArgument, "job name %.64q: use up to 63 letters, digits, dots, dashes and underscores, and begin with a letter or digit", c.Name)
	case !strings.HasPrefix(p.Repository, "/") && !strings.HasPrefix(p.Repository, "s3://"):
		return refuse(InvalidArgument, "repository %.64q is neither an absolute path nor s3://BUCKET/FOLDER", p.Repository)
	case len(p.Repository) > MaxLocation:
		return refuse(InvalidArgument, "repository location of %d bytes: at most %d are allowed", len(p.Repository), MaxLocation)
	case p.At >= secondsPerDay || len(p.Zone) > maxName:
		return refuse(InvalidArgument, "invalid time of day or time zone")
	case p.Every < 60 || secondsPerDay%p.Every != 0:
		return refuse(InvalidArgument, "interval of %d seconds: it must be at least a minute and divide a day, as 15min and 6h do", p.Every)
	case max(p.ExpireDeleted, p.Check) > maxPeriod:
		return refuse(InvalidArgument, "period of %d seconds: at most 100 years are allowed", max(p.ExpireDeleted, p.Check))
	case p.Follow && (p.Keep != "" || p.ExpireDeleted != 0):
		return refuse(InvalidArgument, "a follow job deletes no backups, so it takes no retention or expiry")
	case !p.Follow && (p.From != uuid.Nil || len(p.Pools) > 0):
		return refuse(InvalidArgument, "only a follow job takes a source cluster or pools")
	case len(p.Pools) > maxPoolMappings || slices.ContainsFunc(p.Pools, func(m string) bool { return checkName(m) != nil }):
		return refuse(InvalidArgument, "give at most %d pools, each as NAME or OLD=NEW", maxPoolMappings)
	}
	return cmp.Or(checkPath(p.Directory), checkGiven(p.Keep, checkPolicy))
}

// CheckCopy refuses a copy of a repository that another job backs up to. A copy has the ID of its original, and
// backups name their snapshots after that ID, so the two jobs would delete each other's. A paused job
// does not count, so that several jobs can follow a repository that has moved.
func (c SetBackupJob) CheckCopy(jobs []BackupJob) error {
	if c.Plan.Follow || c.Plan.RepositoryID == uuid.Nil {
		return nil
	}
	for _, j := range jobs {
		active := j.Name != c.Name && !j.Follow && j.Paused == ""
		if active && j.RepositoryID == c.Plan.RepositoryID && j.Repository != c.Plan.Repository {
			return refuse(BadStatus, "%s is a copy of %s, which job %s uses, and the jobs would delete each other's snapshots. To give the copy its own ID, "+
				"delete its file localsnap-backups, and set the job with --init. If the repository has only moved, pause job %[3]s first", c.Plan.Repository, j.Repository, j.Name)
		}
	}
	return nil
}

func checkPolicy(keep string) error {
	if len(keep) > maxName {
		return refuse(InvalidArgument, "retention policy of %d bytes: at most %d are allowed", len(keep), maxName)
	}
	if _, err := retention.Parse(keep); err != nil {
		return refuse(InvalidArgument, "%v", err)
	}
	return nil
}

func (c SetBackupJob) apply(s *State) (any, error) {
	if err := c.Check(); err != nil {
		return nil, err
	}
	j, exists := load[BackupJob](s, []byte(c.Name))
	if !exists && len(s.BackupJobs()) >= maxBackupJobs {
		return nil, refuse(BadStatus, "the cluster has %d backup jobs, which is the limit: remove one", maxBackupJobs)
	}
	p := c.Plan
	if p.Directory != j.Directory && !p.Follow { // a follow job creates its directory
		if _, err := s.directory(p.Directory); err != nil {
			return nil, err
		}
	}
	if p.RepositoryID == uuid.Nil && p.Repository == j.Repository {
		p.RepositoryID = j.RepositoryID
	}
	if p.Repository != j.Repository || p.RepositoryID != j.RepositoryID || p.Follow != j.Follow {
		if s.Format() >= 8 {
			if err := c.CheckCopy(s.BackupJobs()); err != nil {
				return nil, err
			}
		}
		s.cancelRuns(&j, c.Time, func(BackupRun) bool { return true })
		j.Last, j.Succeeded = nil, 0
	}
	if p.At != j.At || p.Zone != j.Zone || p.Every != j.Every {
		j.Scheduled = c.Time
	}
	j.Name, j.BackupPlan = c.Name, p
	put(s, j)
	return nil, nil
}

// RemoveBackupJob removes a job with all its runs. It is not an error if the job does not exist.
type RemoveBackupJob struct {
	Name string
}

func (c RemoveBackupJob) apply(s *State) (any, error) {
	for _, r := range s.finishedRuns(c.Name) {
		remove(s, r)
	}
	remove(s, BackupJob{Name: c.Name})
	return nil, nil
}

// PauseBackupJob pauses a job and cancels its backup or update. Searches and restores continue.
// Without a Reason it resumes the job, which does not make up for the runs that it has skipped.
type PauseBackupJob struct {
	Name   string
	Reason Pause
	Time   uint64
}

func (c PauseBackupJob) apply(s *State) (any, error) {
	if !slices.Contains([]Pause{"", PausedByOperator, PausedByRestore, PausedByFailover}, c.Reason) {
		return nil, refuse(InvalidArgument, "unknown reason %.64q for a pause", c.Reason)
	}
	j, err := s.BackupJob(c.Name)
	switch {
	case err != nil:
		return nil, err
	case c.Reason != "":
		s.pause(j, c.Reason, c.Time)
	case j.Paused != "":
		j.Paused, j.Scheduled = "", c.Time
		put(s, j)
	}
	return nil, nil
}

func (s *State) pause(j BackupJob, reason Pause, now uint64) {
	j.Paused = reason
	s.cancelRuns(&j, now, func(r BackupRun) bool { return r.Kind == j.Kind() })
	put(s, j)
}

// pauseAllJobs is part of a revival. The original cluster may still run the same jobs, and this one
// may lack volumes that the repository's catalog lists.
func (s *State) pauseAllJobs() {
	for _, j := range s.BackupJobs() {
		s.cancelRuns(&j, 0, func(BackupRun) bool { return true }) // the time of a revival is not of a clock
		s.pause(j, PausedByRestore, 0)
	}
	for _, r := range s.Runners() {
		remove(s, r)
	}
}

// pauseFollowers pauses the jobs that would update a volume after its failover.
func (s *State) pauseFollowers(volume string, now uint64) {
	for _, j := range s.BackupJobs() {
		if j.Follow && j.Paused == "" && paths.Within(volume, j.Directory) {
			s.pause(j, PausedByFailover, now)
		}
	}
}
