package client

import "context"

// Only administrators may call the methods of this file. Their times are in microseconds since the Unix
// epoch, by the leader's clock.

// SetBackupJob creates a backup job or a follow job, or replaces all its settings.
func (c *Client) SetBackupJob(ctx context.Context, r SetBackupJobRequest) error {
	return c.do(ctx, "SetBackupJob", r, new(Reply))
}

// ListBackupJobs returns all jobs, and the runners that are alive.
func (c *Client) ListBackupJobs(ctx context.Context, r ListBackupJobsRequest) (BackupJobsReply, error) {
	return get[BackupJobsReply](ctx, c, "ListBackupJobs", r)
}

// PauseBackupJob keeps a job from running, and cancels its backup or update.
func (c *Client) PauseBackupJob(ctx context.Context, r PauseBackupJobRequest) error {
	return c.do(ctx, "PauseBackupJob", r, new(Reply))
}

// ResumeBackupJob ends a pause. The job runs at its next scheduled time.
func (c *Client) ResumeBackupJob(ctx context.Context, r BackupJobRequest) error {
	return c.do(ctx, "ResumeBackupJob", r, new(Reply))
}

// RemoveBackupJob removes a job and stops its runs. Its backups remain.
func (c *Client) RemoveBackupJob(ctx context.Context, r BackupJobRequest) error {
	return c.do(ctx, "RemoveBackupJob", r, new(Reply))
}

// RunBackupJob queues a run of a job. [Client.ListBackupRuns] reports its progress.
func (c *Client) RunBackupJob(ctx context.Context, r BackupJobRequest) (BackupRunReply, error) {
	return get[BackupRunReply](ctx, c, "RunBackupJob", r)
}

// FindBackups queues a run that lists the backups of a volume in a job's repository.
func (c *Client) FindBackups(ctx context.Context, r FindBackupsRequest) (BackupRunReply, error) {
	return get[BackupRunReply](ctx, c, "FindBackups", r)
}

// RestoreBackup queues a run that restores a backup from a job's repository to a new volume.
func (c *Client) RestoreBackup(ctx context.Context, r RestoreBackupRequest) (BackupRunReply, error) {
	return get[BackupRunReply](ctx, c, "RestoreBackup", r)
}

// ListBackupRuns returns a page of a job's runs, newest first, or one run.
func (c *Client) ListBackupRuns(ctx context.Context, r ListBackupRunsRequest) (BackupRunsReply, error) {
	return get[BackupRunsReply](ctx, c, "ListBackupRuns", r)
}

// ReportRunner is for runners. It records which repositories one can open.
func (c *Client) ReportRunner(ctx context.Context, r ReportRunnerRequest) error {
	return c.do(ctx, "ReportRunner", r, new(Reply))
}

// ClaimBackupRun is for runners. It leases the next run of a job, if there is one.
func (c *Client) ClaimBackupRun(ctx context.Context, r ClaimBackupRunRequest) (ClaimReply, error) {
	return get[ClaimReply](ctx, c, "ClaimBackupRun", r)
}

// UpdateBackupRun is for runners. It renews a lease, gives it up, or ends its run. It fails with
// [NotExist] if the lease is lost.
func (c *Client) UpdateBackupRun(ctx context.Context, r UpdateBackupRunRequest) error {
	return c.do(ctx, "UpdateBackupRun", r, new(Reply))
}

// BackupPlan holds the settings of a job.
type BackupPlan struct {
	Follow       bool   // update standby volumes from the repository, instead of backing up to it
	Repository   string // an absolute path, or s3://BUCKET/FOLDER
	RepositoryID string // its UUID; if empty, the recorded one is retained, or the first run records it
	Directory    string // the directory whose volumes the job covers; default: /

	At    string // time of day as HH:MM; default: 00:00
	Zone  string // of At, such as Europe/Berlin; default: UTC
	Every uint64 `query:"omitzero"` // seconds between runs, which must divide a day; default: a day
	Limit uint64 // bytes per second; 0 for none

	Keep          string  // retention policy; empty retains all backups
	ExpireDeleted uint64  // seconds after which the backups of a deleted volume expire; 0 for never
	Check         *uint64 `json:",omitempty"` // seconds in which the backups compare all unchanged ranges; 0 for never; default: 30 days

	From  string   // with Follow: the UUID of the cluster to follow, if the repository has several
	Pools []string `json:",omitempty"` // with Follow: the pools of new volumes, each as NAME or OLD=NEW
}

// SetBackupJobRequest is the request of [Client.SetBackupJob].
type SetBackupJobRequest struct {
	Name string
	BackupPlan
}

// BackupJobRequest names a job.
type BackupJobRequest struct {
	Name string
}

// PauseBackupJobRequest is the request of [Client.PauseBackupJob].
type PauseBackupJobRequest struct {
	Name   string
	Reason Pause // default: PausedByOperator
}

// Pause is the reason why a job is paused.
type Pause string

// The reasons for a pause.
const (
	PausedByOperator Pause = "operator"
	PausedByRestore  Pause = "restore"  // the cluster's metadata or volumes were restored
	PausedByFailover Pause = "failover" // volumes that the job updated were put into service
)

// ListBackupJobsRequest is the request of [Client.ListBackupJobs]. It has no parameters.
type ListBackupJobsRequest struct{}

// BackupJobsReply is the reply of [Client.ListBackupJobs].
type BackupJobsReply struct {
	Reply
	Jobs    []BackupJob // the backup jobs
	Runners []Runner    // the processes that execute their runs

	LargeMetadata *MetadataSize `json:",omitempty"` // never set, because a job saves metadata of any size
}

// MetadataSize describes a backup of the metadata.
type MetadataSize struct {
	Bytes uint64        // an estimate, after compression
	Users []UserRecords // up to three users with the most records, in descending order
}

// UserRecords is the number of a user's volumes, directories, snapshots, tasks and guests.
type UserRecords struct {
	User    string // the user's name
	Records int    // the number of the user's records
}

// BackupJob is a job and its state.
type BackupJob struct {
	Name string // the job's name
	BackupPlan

	Paused    Pause      `json:",omitempty"` // why the job is paused; empty if it is not
	Next      uint64     `json:",omitempty"` // when the next scheduled run is due; 0 while paused
	Current   *BackupRun `json:",omitempty"` // the backup or update that is queued or running
	Last      *BackupRun `json:",omitempty"` // the last one that ended and was not canceled
	Restoring *BackupRun `json:",omitempty"` // the restore that is running
	Succeeded uint64     `json:",omitempty"` // when the last successful one began
	Claimable bool       `json:",omitempty"` // a run of any kind waits for a runner

	Fault   JobFault `json:",omitempty"` // the job's fault; empty if it has none
	Trouble string   `json:",omitempty"` // explains Fault

	// ExpiryInForce is ExpireDeleted as the runners' allow-lists permit it, or 0 for never. It is nil if no runner has reported its limit.
	ExpiryInForce *uint64 `json:",omitempty"`

	Runners []string // those that can open the repository
	Unable  []string // the others, each as "NAME: REASON"
}

// Expiry returns the seconds after which the backups of a deleted volume expire, or 0 for never. That is ExpiryInForce or,
// while no runner has reported its limit, ExpireDeleted.
func (j BackupJob) Expiry() uint64 {
	if j.ExpiryInForce == nil {
		return j.ExpireDeleted
	}
	return *j.ExpiryInForce
}

// JobFault is what is wrong with a job.
type JobFault string

// The faults of a job. A paused job has none.
const (
	JobFailed JobFault = "failed" // its last run failed
	JobMissed JobFault = "missed" // no runner has begun or resumed a run that is due
)

// Runner is a process that executes runs.
type Runner struct {
	Name         string              // the runner's name
	Trouble      string              `json:",omitempty"` // why it cannot read its list of repositories
	Repositories []AllowedRepository // the repositories that it may use
	Exposed      []string            `json:",omitempty"` // its files with secrets that other users can read
}

// AllowedRepository is a repository that root has allowed a runner to use.
type AllowedRepository struct {
	Location string // an absolute path, or s3://BUCKET/FOLDER
	ID       string `json:",omitempty"` // empty if the runner cannot open it
	MinKeep  string `json:",omitempty"` // the minimum retention; if it is empty, the runner deletes nothing
	Trouble  string `json:",omitempty"` // why the runner cannot open it

	MinExpiry *uint64 `json:",omitempty"` // least seconds after which the backups of a deleted volume expire; 0 if they never do
}

// BackupRun is a piece of work that a runner does on a job's repository.
type BackupRun struct {
	Number uint64   // identifies the run
	Job    string   // the name of its job
	Kind   RunKind  // the work that it does
	State  RunState // how far it has come

	File    string `json:",omitempty"` // the volume whose backups are listed, or that is restored
	Source  string `json:",omitempty"` // the ID of the volume to restore, as in the request
	Time    uint64 `json:",omitempty"` // of the backup to restore, as in the request
	Poolset string `json:",omitempty"` // the pool of the restored volume, as in the request

	Runner   string `json:",omitempty"` // that claimed it last
	Attempts int    // number of claims
	Queued   uint64 // when it was queued
	Began    uint64 `json:",omitempty"` // when it began; 0 before that
	Ended    uint64 `json:",omitempty"` // when it ended; 0 while it is queued or running

	Total, Done, Sent uint64 // bytes to process as far as known, processed, and uploaded

	Summary string         `json:",omitempty"` // what was done, or why the run failed or was interrupted
	Backups []StoredBackup `json:",omitempty"` // of a RunFind: the newest 100, newest first
	Lag     string         `json:",omitempty"` // of a RunFollow: which volumes it has left on an older backup, and why
}

// RunKind is the kind of work of a run.
type RunKind string

// The kinds of runs.
const (
	RunBackup  RunKind = "backup"
	RunFollow  RunKind = "follow"
	RunFind    RunKind = "find"
	RunRestore RunKind = "restore"
)

// RunState is the state of a run.
type RunState string

// The states of a run.
const (
	RunQueued    RunState = "queued" // also after its runner has stopped responding
	RunRunning   RunState = "running"
	RunSucceeded RunState = "succeeded"
	RunFailed    RunState = "failed"
	RunCanceled  RunState = "canceled"
)

// StoredBackup identifies a backup in a repository.
type StoredBackup struct {
	Source     string // ID of its volume
	Time       uint64 // of its snapshot, in microseconds since the Unix epoch
	Size, Data uint64 // of the volume and of its nonzero blocks, in bytes
	Doubtful   bool   `json:",omitempty"` // a later backup has found that it may lack changes
}

// BackupRunReply is the reply to a request for a run.
type BackupRunReply struct {
	Reply
	Run BackupRun // the run's current state
}

// FindBackupsRequest is the request of [Client.FindBackups].
type FindBackupsRequest struct {
	Name string // of the job
	File string // the volume, which need not exist any more
	Time uint64 // if it is not 0, only earlier backups are listed
}

// RestoreBackupRequest is the request of [Client.RestoreBackup].
type RestoreBackupRequest struct {
	Name    string // of the job
	Source  string // of a StoredBackup
	Time    uint64 // of that StoredBackup
	File    string // the new volume, which gets the owner of the backup
	Poolset string
}

// ListBackupRunsRequest is the request of [Client.ListBackupRuns].
type ListBackupRunsRequest struct {
	Name   string // of the job
	Number uint64 // selects one run; without it, the list omits the runs of kind RunFind
	Page
}

// BackupRunsReply is the reply of [Client.ListBackupRuns].
type BackupRunsReply struct {
	Reply
	TotalCount int         // length of the whole list, regardless of Limit and Offset
	Runs       []BackupRun // the requested page of the runs
}

// ReportRunnerRequest is the request of [Client.ReportRunner].
type ReportRunnerRequest struct {
	Runner       string
	Trouble      string
	Repositories string // a JSON array of AllowedRepository
	Exposed      string // as in Runner, one path on each line
}

// ClaimBackupRunRequest is the request of [Client.ClaimBackupRun].
type ClaimBackupRunRequest struct {
	Name         string // of the job
	Runner       string
	Repository   string
	RepositoryID string
	Lease        string // a new UUID
}

// ClaimReply is the reply of [Client.ClaimBackupRun].
type ClaimReply struct {
	Reply
	Plan BackupPlan
	Run  *BackupRun `json:",omitempty"` // nil if there is nothing to do
}

// UpdateBackupRunRequest is the request of [Client.UpdateBackupRun].
type UpdateBackupRunRequest struct {
	Name  string // of the job
	Lease string
	State RunState

	Total, Done, Sent uint64
	Summary           string
	Backups           string // a JSON array of StoredBackup
	Lag               string
}
