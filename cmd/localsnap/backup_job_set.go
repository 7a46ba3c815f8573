package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/allowlist"
	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/fsm/retention"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	defaultKeep = "7d,4w,12mo"
	// runnerWait is how long a command waits for the runners to open a repository.
	runnerWait = 4 * time.Second
)

type backupJobSet struct {
	Name  string `arg:"" help:"Name of the job."`
	Place string `arg:"" optional:"" name:"repository" help:"A directory, or s3://BUCKET/FOLDER. Omit it to change only the settings of an existing job, which needs no root."`

	At        string    `placeholder:"HH:MM" help:"Time of day. Default: 02:00."`
	Zone      string    `placeholder:"ZONE" help:"Time zone of --at, such as Europe/Berlin. Default: this machine's."`
	Every     interval  `placeholder:"DURATION" help:"Interval between runs, which must divide a day. Default: 1d, or 15min with --follow."`
	Directory string    `placeholder:"PATH" help:"Only the volumes below this directory. Default: all."`
	Limit     *jobLimit `placeholder:"SIZE" help:"Maximum throughput per second, such as 50M, or none. Default: none."`

	Keep          keepFlag   `placeholder:"POLICY" help:"Retention policy per volume. Default: 7d,4w,12mo."`
	ExpireDeleted *jobExpiry `placeholder:"DURATION" help:"Delete the backups of a volume this long after its deletion, such as 30d, or never. The first time, it needs the repository argument. Default: never."`
	Check         *backupAge `placeholder:"DURATION" help:"Time within which the runs download all unchanged blocks from the repository and compare them, such as 180d, or never. Default: 30d."`

	Follow bool     `help:"Keep standby volumes up to date with the repository, instead of backing up to it."`
	From   string   `placeholder:"CLUSTER" help:"With --follow: the UUID of the cluster to follow, if the repository has several."`
	Pool   []string `placeholder:"NAME" help:"With --follow: the pool of new volumes. OLD=NEW maps one pool, and may be repeated."`

	Key              string     `env:"LOCALSNAP_BACKUP_KEY" placeholder:"FILE" help:"Key file of an encrypted repository (env ${env})."`
	Init             bool       `help:"Use a directory even on the root file system or on a volume of this cluster, or accept another one than the job has used."`
	MinKeep          keepFlag   `placeholder:"POLICY" help:"Retention that no job can go below in this repository. Default: the recorded one, or at first --keep."`
	MinExpireDeleted *jobExpiry `placeholder:"DURATION" help:"The same for --expire-deleted, in whole days."`
	Adopt            bool       `help:"Also prune the backups that commands, timers or other jobs of this cluster have made."`
	encryption       `embed:""`
	diskState        `embed:""`
	allowListFlag    `embed:""`
	NoAllow          bool `help:"Do not write the file of --repositories, which must already list the repository."`
}

// jobLimit is a rate, or 0 for none.
type jobLimit bytesize.Bandwidth

func (l *jobLimit) UnmarshalText(text []byte) error {
	if isNone(string(text)) {
		*l = 0
		return nil
	}
	return (*bytesize.Bandwidth)(l).UnmarshalText(text)
}

// jobExpiry is a duration of at least a day, or 0 for never.
type jobExpiry time.Duration

func (e *jobExpiry) UnmarshalText(text []byte) error {
	if string(text) == "never" {
		*e = 0
		return nil
	}
	d, err := parseDuration(string(text))
	if err == nil && (d < day || d > 36500*day) {
		err = errors.New("must be from 1d to 100y, or never")
	}
	*e = jobExpiry(d)
	return err
}

func (*backupJobSet) Help() string {
	return `Run this as root on a node. It creates the repository if necessary, and records it in this machine's allow-list, with the key, the AWS_* variables of
the environment, and a minimum retention that no API action lowers. It prints how to copy that file to the other nodes. An existing job retains the settings
that you omit. For example:

  localsnap backup job set nightly s3://bucket/localsnap --at 02:00 --keep 7d,4w,12mo --key backup.key
  localsnap backup job set standby s3://bucket/localsnap --follow --key backup.key
  localsnap backup job set nightly --at 03:30`
}

func (c *backupJobSet) Validate() error {
	if _, err := time.Parse("15:04", cmp.Or(c.At, "00:00")); err != nil {
		return fmt.Errorf("--at: %.64q is not a time of day such as 02:00", c.At)
	}
	if _, err := time.LoadLocation(c.Zone); err != nil || c.Zone == "Local" {
		return fmt.Errorf("--zone: %.64q is not a time zone such as Europe/Berlin or UTC", c.Zone)
	}
	changesList := c.MinKeep.Policy != nil || c.MinExpireDeleted != nil || c.Adopt
	switch {
	case c.From != "" && uuid.Validate(c.From) != nil:
		return fmt.Errorf("--from: %.64q is not the UUID of a cluster", c.From)
	case c.Check != nil && *c.Check > maxCheck:
		return errors.New("--check must be at most 366d, or never")
	case c.MinKeep.Policy != nil && len(allowlist.ByTime(c.MinKeep.Policy)) == 0:
		return errors.New("--min-keep needs a unit of time, as in 7d")
	case c.Place == "" && (changesList || c.Init), c.NoAllow && changesList:
		return errors.New("--min-keep, --min-expire-deleted, --adopt and --init need the repository argument, and the first three exclude --no-allow")
	}
	return c.encryption.check(c.Key)
}

// utcSettings are the values of TZ that mean UTC, although they are not the name of a zone.
var utcSettings = []string{"", "UTC0", "UTC+0", "UTC-0"}

// localZone returns the name of this machine's time zone, or "" if it has none, as with a rule like CST-8.
func localZone() string {
	name, set := os.LookupEnv("TZ")
	if !set {
		name = "/etc/localtime"
	}
	name = strings.TrimPrefix(name, ":") // POSIX allows a colon before the name or the file

	isFile := filepath.IsAbs(name)
	if isFile && !strings.Contains(name, "zoneinfo/") {
		name, _ = os.Readlink(name)
	}
	if _, below, ok := strings.Cut(name, "zoneinfo/"); ok {
		name = below
	}
	if _, err := time.LoadLocation(name); err == nil && name != "" && name != "Local" {
		return name
	}

	_, offset := time.Now().Zone()
	isUTC := slices.Contains(utcSettings, name)
	if isFile { // it is missing, or a copy of a zone's file
		isUTC = offset == 0
	}
	if isUTC {
		return "UTC"
	}
	return ""
}

// zone returns the time zone of a new job. It fails if the job would otherwise run at another time than the user expects.
func (c *backupJobSet) zone() (string, error) {
	name := cmp.Or(c.Zone, localZone())
	if usesTimeOfDay := !c.Follow || c.At != ""; name == "" && usesTimeOfDay {
		return "", errors.New("neither TZ nor /etc/localtime names a known time zone: add --zone, such as --zone Europe/Berlin or --zone UTC")
	}
	return cmp.Or(name, "UTC"), nil
}

// plan applies the flags to the settings of the existing job, which may be nil.
func (c *backupJobSet) plan(existing *client.BackupJob) (p client.BackupPlan, err error) {
	switch {
	case existing != nil && c.Follow && !existing.Follow:
		return p, fmt.Errorf("%s is a backup job: give the follow job another name", c.Name)
	case existing != nil:
		p = existing.BackupPlan
	case c.Place == "":
		return p, fmt.Errorf("backup job %s does not exist: to create it, also give a repository", word(c.Name))
	case c.Follow:
		p = client.BackupPlan{Follow: true, Directory: "/", At: "02:00", Every: 15 * 60}
	default:
		p = client.BackupPlan{Directory: "/", At: "02:00", Every: uint64(day.Seconds()), Keep: defaultKeep}
	}
	if existing == nil {
		if p.Zone, err = c.zone(); err != nil {
			return p, err
		}
	}
	p.At, p.Zone, p.Every = cmp.Or(c.At, p.At), cmp.Or(c.Zone, p.Zone), cmp.Or(uint64(c.Every), p.Every)
	p.Directory, p.From, p.Keep = path.Clean(cmp.Or(c.Directory, p.Directory)), cmp.Or(c.From, p.From), cmp.Or(c.Keep.String(), retention.Display(p.Keep))
	if c.Limit != nil {
		p.Limit = uint64(*c.Limit)
	}
	if c.ExpireDeleted != nil {
		p.ExpireDeleted = uint64(time.Duration(*c.ExpireDeleted).Seconds())
	}
	if c.Check != nil {
		p.Check = new(uint64(*c.Check))
	}
	if c.Pool != nil {
		p.Pools = c.Pool
	}
	if c.Place != "" {
		location, err := allowlist.Location(c.Place)
		if err != nil {
			return p, err
		}
		if location != p.Repository {
			p.Repository, p.RepositoryID = location, ""
		}
	}
	// The leader checks this too, but only after the repository and the allow-list have been written.
	from, _ := uuid.Parse(p.From)
	return p, fsm.SetBackupJob{Name: c.Name, Plan: fsm.BackupPlan{
		Follow: p.Follow, Repository: p.Repository, Directory: p.Directory, Every: p.Every, Keep: p.Keep, ExpireDeleted: p.ExpireDeleted, From: from, Pools: p.Pools,
	}}.Check()
}

func (c *backupJobSet) Run(ctx context.Context, a *access) error {
	jobs, err := listJobs(ctx, a)
	if err != nil {
		return err
	}
	former := findJob(jobs, c.Name)
	p, err := c.plan(former)
	if err != nil {
		return err
	}
	var notes []string
	if c.Place == "" {
		err = c.checkExpiry(p, reportedMinExpiry(jobs.Runners, p.Repository))
	} else {
		notes, err = c.allow(ctx, a, &p, jobs.Jobs)
	}
	if err != nil {
		return err
	}
	if err := tell(ctx, a, a.api.SetBackupJob, client.SetBackupJobRequest{Name: c.Name, BackupPlan: p}); err != nil {
		return err
	}
	if former != nil {
		noteLeftovers(ctx, a, *former)
	}
	j, err := c.awaitRunners(ctx, a)
	if err != nil {
		return err
	}
	lines := []string{fmt.Sprintf("job %s %s, %s", j.Name, jobWork(j), jobSchedule(j.BackupPlan))}
	if j.Paused != "" {
		lines = append(lines, "it is paused; to resume it: localsnap backup job resume "+argument(j.Name))
	} else {
		lines = append(lines, fmt.Sprintf("its next run is at %s; to run it now: localsnap backup job run %s", timeText(j.Next), argument(j.Name)))
	}
	if raised := c.Place == "" && c.ExpireDeleted != nil && j.Expiry() > j.ExpireDeleted; raised {
		lines = append(lines, "the backups of a deleted volume expire after "+jobExpiryText(j)+", which only --min-expire-deleted changes")
	}
	return a.say(j, "%s", strings.Join(slices.Concat(lines, notes, c.adviseRunners(ctx, a, j)), "\n"))
}

// reportedMinExpiry returns the shortest expiry that a runner permits in a repository, or 0 if none permits any.
func reportedMinExpiry(runners []client.Runner, location string) (shortest time.Duration) {
	for _, r := range runners {
		for _, allowed := range r.Repositories {
			if allowed.Location == location && allowed.MinExpiry != nil && *allowed.MinExpiry > 0 {
				permitted := time.Duration(*allowed.MinExpiry) * time.Second
				shortest = min(cmp.Or(shortest, permitted), permitted)
			}
		}
	}
	return shortest
}

// checkExpiry fails if no run would apply --expire-deleted. minimum is that of the allow-list, or 0 if it has none.
func (c *backupJobSet) checkExpiry(p client.BackupPlan, minimum time.Duration) error {
	if c.ExpireDeleted == nil || *c.ExpireDeleted == 0 || minimum > 0 {
		return nil
	}
	return fmt.Errorf("--expire-deleted would have no effect, because no runner is known to permit an expiry in %s: run this as root on a node, and copy the allow-list to the others: %s",
		p.Repository, expiryCommand(c.Name, p.Repository, interval(p.ExpireDeleted).String()))
}

// allow opens or creates the repository, records its identity in p, and adds it to the allow-list. It
// returns notes for the operator.
func (c *backupJobSet) allow(ctx context.Context, a *access, p *client.BackupPlan, jobs []client.BackupJob) (notes []string, err error) {
	list, err := allowlist.Read(c.allowList())
	if errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%w: run this command as root", err)
	}
	if err != nil {
		return nil, err
	}
	allowed, listed := list.Find(p.Repository)
	if c.NoAllow && !listed {
		return nil, fmt.Errorf("%s does not list %s", list.Path, p.Repository)
	}
	if err := allowed.SetCredentials(c.Key); err != nil {
		return nil, err
	}
	if !c.NoAllow {
		if err := cmp.Or(allowed.SetMinimum(c.minimum(p.Follow)), list.Set(allowed)); err != nil {
			return nil, err
		}
	}
	if err := c.checkExpiry(*p, allowed.MinExpiry); err != nil {
		return nil, err
	}
	if !p.Follow {
		if err := c.checkOutside(ctx, a, p.Repository, override{given: c.Init, how: "--init"}); err != nil {
			return nil, err
		}
	}
	if p.RepositoryID, err = c.identify(ctx, a, allowed, *p); err != nil {
		return nil, err
	}
	if err := c.checkCopy(*p, jobs); err != nil {
		return nil, err
	}
	if !c.NoAllow {
		if err := list.Write(); err != nil {
			return nil, fmt.Errorf("allow the repository, which needs root: %w", err)
		}
	}
	if !p.Follow && allowed.MinKeep != nil {
		notes = append(notes, fmt.Sprintf("%s sets the minimum retention %s, which only --min-keep changes", list.Path, allowed.MinKeep.String()))
	}
	if key, _ := allowed.KeyText(); key != "" {
		notes = append(notes, "keep a copy of the key outside the cluster: the backups cannot be restored without it")
	}
	return notes, nil
}

// checkCopy makes the leader's check for a copied repository before the allow-list is written.
func (c *backupJobSet) checkCopy(p client.BackupPlan, jobs []client.BackupJob) error {
	stored := func(p client.BackupPlan) fsm.BackupPlan {
		id, _ := uuid.Parse(p.RepositoryID) // a job that has never run may have none
		return fsm.BackupPlan{Follow: p.Follow, Repository: p.Repository, RepositoryID: id}
	}
	var all []fsm.BackupJob
	for _, j := range jobs {
		all = append(all, fsm.BackupJob{Name: j.Name, BackupPlan: stored(j.BackupPlan), Paused: fsm.Pause(j.Paused)})
	}
	return fsm.SetBackupJob{Name: c.Name, Plan: stored(p)}.CheckCopy(all)
}

// minimum returns the limits of pruning that the flags ask for.
func (c *backupJobSet) minimum(follow bool) allowlist.Minimum {
	m := allowlist.Minimum{Keep: c.MinKeep.Policy, Expiry: (*time.Duration)(c.MinExpireDeleted), JobExpiry: (*time.Duration)(c.ExpireDeleted)}
	if !follow {
		m.JobKeep, _ = retention.Parse(cmp.Or(c.Keep.String(), defaultKeep)) // both are valid
	}
	if c.Adopt {
		m.Adopt = c.Name
	}
	return m
}

// identify returns the ID of the repository. It creates one unasked only for a new job or location, and
// not in what may be an empty mount point.
func (c *backupJobSet) identify(ctx context.Context, a *access, allowed allowlist.Entry, p client.BackupPlan) (string, error) {
	create := !p.Follow && (c.Init || p.RepositoryID == "" && !onRootFileSystem(p.Repository))
	r, err := allowed.Open(ctx, allowlist.OpenOptions{Create: create, Unencrypted: c.Unencrypted, Patience: a.Timeout, Log: newLog(a.err, slog.LevelWarn)})
	switch {
	case errors.Is(err, backup.ErrNone) && p.Follow:
		return "", fmt.Errorf("%w: check the location and that it is mounted", err)
	case errors.Is(err, backup.ErrNone):
		return "", fmt.Errorf("%w: check the location and that it is mounted, or create one with --init", err)
	case err != nil:
		return "", adviseKey(err)
	}
	defer r.Close()
	if p.RepositoryID != "" && r.ID() != p.RepositoryID && !c.Init {
		return "", fmt.Errorf("%v is another repository than job %s has used: check what is mounted there, or accept it with --init", r, c.Name)
	}
	if !p.Follow && errors.Is(r.CheckDelete(ctx), place.ErrDenied) {
		fmt.Fprintf(a.err, "warning: these credentials cannot delete in %s, so the job will back up, but each run will fail to prune: allow s3:DeleteObject\n", plain(r.String()))
	}
	if !p.Follow {
		a.warnOfObjectLock(ctx, r)
	}
	return r.ID(), nil
}

// onRootFileSystem reports whether location is a directory on which nothing is mounted.
func onRootFileSystem(location string) bool {
	var dir, root syscall.Stat_t
	return filepath.IsAbs(location) && syscall.Stat(location, &dir) == nil && syscall.Stat("/", &root) == nil && dir.Dev == root.Dev
}

// awaitRunners returns the job once the runners have had the time to report on its repository.
func (c *backupJobSet) awaitRunners(ctx context.Context, a *access) (j client.BackupJob, err error) {
	began := time.Now()
	err = sleep.Poll(ctx, jobPoll, func() (bool, error) {
		j, err = getJob(ctx, a, c.Name)
		return c.Place == "" || len(j.Runners) > 0 || time.Since(began) > runnerWait, err
	})
	return j, err
}

// adviseRunners names the runners that serve a job, and what the other nodes need to do so.
func (c *backupJobSet) adviseRunners(ctx context.Context, a *access, j client.BackupJob) (lines []string) {
	if len(j.Runners) > 0 {
		lines = append(lines, "runners that can open the repository: "+strings.Join(j.Runners, ", "))
	} else {
		lines = append(lines, "warning: no runner can open the repository yet: "+whyNoRunner(j))
	}
	if c.Place == "" || c.NoAllow {
		return lines
	}
	list := allowlist.List{Path: c.allowList()}
	files := argument(list.Path)
	if _, err := os.Stat(list.SharedFile()); err == nil {
		files += " " + argument(list.SharedFile())
	}
	var copies []string
	nodes, _ := get(ctx, a, a.api.ListNodes, client.ListNodesRequest{}) // the job is set, with or without this advice
	here := configured(setup.Installed())
	for _, n := range nodes.Nodes {
		if len(nodes.Nodes) > 1 && n.Server != "" && n.Gateway != "" && (here == nil || here.ID != n.Name) {
			copies = append(copies, fmt.Sprintf("  scp -p %s %s", files, argument("root@"+scpHost(n.Address)+":/etc/localsnap/")))
		}
	}
	if len(copies) > 0 {
		lines = append(lines, "so that the other nodes can run it with the same settings, copy the allow-list to them, or repeat this command there:")
	}
	return append(lines, copies...)
}

// scpHost returns the host of an address as scp takes it.
func scpHost(address string) string {
	if i := strings.LastIndexByte(address, ':'); i >= 0 {
		return address[:i] // an IPv6 address keeps its brackets
	}
	return address
}
