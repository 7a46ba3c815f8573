package events

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/fsm"
)

// A condition is the present state of one subject. Every subject that exists has one at each look.
type condition struct {
	key      string
	severity fsm.Severity // fsm.Resolved if all is well
	what     string       // empty if the state is unknown; contains no figure, because a change is a new event
	why      string

	immediate bool // record it at the first look; others must last for two
}

// lists holds the API's replies that conditions derive from.
type lists struct {
	nodes    client.NodesReply
	servers  client.ServersReply
	fleet    client.ChunkserversReply
	pools    client.PoolsReply
	machines client.MachinesReply
	jobs     client.BackupJobsReply
	backups  client.OverdueBackupsReply
}

// conditions queries the cluster. It fails if any list is unavailable, because its subjects would
// seem to be removed.
func (w *Watcher) conditions(ctx context.Context, t *term) ([]condition, error) {
	var l lists
	var errs [7]error
	l.nodes, errs[0] = w.API.ListNodes(ctx, client.ListNodesRequest{})
	l.servers, errs[1] = w.API.ListServers(ctx, client.ListServersRequest{})
	l.fleet, errs[2] = w.API.ListChunkservers(ctx, client.ListChunkserversRequest{})
	l.pools, errs[3] = w.API.ListPools(ctx, client.ListPoolsRequest{})
	l.machines, errs[4] = w.API.ListMachines(ctx, client.ListMachinesRequest{})
	l.backups, errs[5] = w.API.ListOverdueBackups(ctx, client.OverdueBackupsRequest{Page: client.Page{Limit: 5}})
	l.jobs, errs[6] = w.API.ListBackupJobs(ctx, client.ListBackupJobsRequest{})
	if err := errors.Join(errs[:]...); err != nil {
		return nil, err
	}
	if w.Expiries != nil && time.Since(t.probed) > probePeriod {
		w.probe(ctx, t, &l)
	}
	return slices.Concat(l.ofNodes(), l.ofServers(), l.ofPools(), l.ofDamage(t.damaged), l.ofCertificates(t.expiries), l.ofBackupJobs(),
		[]condition{l.ofRebuild(), l.ofBackups(), l.ofDoubtfulBackups(), w.ofWebhook()}), nil
}

// ofNodes returns the conditions of nodes and drives. A node that is down stands for its drives.
func (l *lists) ofNodes() (all []condition) {
	for _, n := range l.nodes.Nodes {
		name := "node " + n.Name
		c := condition{key: name}
		switch n.State {
		case client.NodeUp:
			c.severity, c.what = fsm.Resolved, name+" is back"
		case client.NodeDown:
			c.severity, c.what, c.why = fsm.Problem, name+" is down", "the leader receives no heartbeats from it"
			if n.Server == "" && len(n.Drives) == 0 { // it only uses volumes
				c.severity = fsm.Warning
			}
		}
		maintenance := condition{key: name + " maintenance", severity: fsm.Resolved, what: "the maintenance of " + name + " ended", immediate: true}
		if n.State == client.NodeMaintenance {
			maintenance.severity, maintenance.what, maintenance.why = fsm.Note, name+" is in maintenance", "its rebuilds are postponed"
		}
		all = append(all, c, maintenance)
		for _, d := range n.Drives {
			all = append(all, ofDrive(n, d))
		}
	}
	return all
}

func ofDrive(n client.Node, d client.Drive) condition {
	name := "drive " + d.Name
	c := condition{key: name}
	switch {
	case n.State != client.NodeUp:
	case d.State == client.DriveOK:
		c.severity, c.what = fsm.Resolved, name+" is back"
	case d.State == client.DriveDown:
		c.severity, c.what, c.why = fsm.Problem, name+" is down", "its chunkserver sends no heartbeats"
	case d.State == client.DriveStarting && d.Replicas > 0:
		c.severity, c.what, c.why = fsm.Problem, name+" is down", "its chunkserver has not finished starting"
	case d.State == client.DriveMissing:
		c.severity, c.what, c.why = fsm.Problem, name+" is missing", cmp.Or(d.LastError, "its store is absent")
	case d.State == client.DriveFailed:
		c.severity, c.what, c.why = fsm.Problem, name+" has failed", d.LastError
	}
	if d.Device != "" && c.why != "" {
		c.why = d.Device + ": " + c.why
	}
	return c
}

func (l *lists) ofServers() (all []condition) {
	for _, s := range l.servers.Servers {
		name := "server " + s.ID
		c := condition{key: name}
		switch {
		case slices.ContainsFunc(l.nodes.Nodes, func(n client.Node) bool { return n.Server == s.ID && n.State != client.NodeUp }):
		case s.Connected:
			c.severity, c.what = fsm.Resolved, name+" is back"
		default:
			c.severity, c.what, c.why = fsm.Problem, name+" is down", cmp.Or(s.Fault, "the leader cannot reach it")
		}
		all = append(all, c)
	}
	return all
}

// A pool is reported from fullPercent until it is below spaciousPercent.
const (
	fullPercent     = 80
	spaciousPercent = 75
)

func (l *lists) ofPools() (all []condition) {
	for _, p := range l.pools.Pools {
		name := "pool " + p.Name
		space := condition{key: name + " space", why: fmt.Sprintf("%s used, %s free", bytesize.About(p.Used), bytesize.About(p.Free))}
		switch percent := 100 * float64(p.Used) / float64(max(1, p.Used+p.Free)); {
		case p.Unmeasured, p.Health == client.PoolUnavailable:
		case percent >= fullPercent:
			space.severity, space.what = fsm.Warning, fmt.Sprintf("%s is over %d%% full", name, fullPercent)
		case percent < spaciousPercent:
			space.severity, space.what = fsm.Resolved, fmt.Sprintf("%s is below %d%% again", name, spaciousPercent)
		}
		writes := condition{key: name, severity: fsm.Resolved, what: name + " accepts writes again"}
		switch {
		case p.Copysets == 0: // a new cluster
		case p.Health == client.PoolUnavailable:
			writes.severity, writes.what = fsm.Problem, name+" is unavailable"
			blocked := p.Waiting + p.Unavailable
			writes.why = fmt.Sprintf("%d of its %d copysets %s no writes", blocked, p.Copysets, english.PluralWord(blocked, "accepts", "accept"))
		case p.Health == client.PoolFull:
			writes.severity, writes.what, writes.why = fsm.Problem, name+" is full", space.why
		}
		all = append(all, space, writes)
	}
	return all
}

// ofDamage returns the conditions of corrupt blocks, and updates the counts in damaged. Those reveal
// a repair that began and ended between two looks.
func (l *lists) ofDamage(damaged map[uint64]uint64) (all []condition) {
	names := make(map[uint64]string)
	for _, n := range l.nodes.Nodes {
		for _, d := range n.Drives {
			names[d.Chunkserver] = "drive " + d.Name
		}
	}
	for _, s := range l.fleet.Chunkservers {
		name := cmp.Or(names[s.ID], fmt.Sprint("chunkserver ", s.ID))
		c := condition{key: fmt.Sprint("corruption ", s.ID), immediate: true}
		before, counted := damaged[s.ID]
		switch {
		case !s.Connected || s.Search == nil:
		case s.Search.Left > 0:
			c.severity, c.what, c.why = fsm.Problem, name+" has unrepaired corrupt blocks", "no other replica has supplied "+english.Plural(int(s.Search.Left), "block", "")
			c.immediate = false // the repair may be in progress
		case s.Search.Suspect, counted && s.Damaged > before:
			c.severity, c.what, c.why = fsm.Warning, "corruption on "+name+" was repaired", "blocks failed their checksums, and were copied from another replica"
		default:
			c.severity, c.what, c.why = fsm.Resolved, name+" has passed a scrub", "no further corruption was found"
		}
		if s.Connected && c.immediate {
			damaged[s.ID] = s.Damaged
		}
		all = append(all, c)
	}
	return all
}

func (l *lists) ofRebuild() condition {
	c := condition{key: "rebuild", immediate: true}
	switch r := l.fleet.Rebuild; {
	case r != nil && r.Missing:
		c.severity, c.what, c.why = fsm.Note, "a rebuild began", doctor.ProgressOf(r).What+" that lack a replica"
	case !slices.ContainsFunc(l.pools.Pools, func(p client.Pool) bool { return p.Waiting+p.Unavailable+p.Degraded > 0 }):
		c.severity, c.what = fsm.Resolved, "the rebuild ended"
	}
	return c
}

func (l *lists) ofDoubtfulBackups() condition {
	if l.backups.DoubtfulCount == 0 {
		return condition{key: "doubtful backups", severity: fsm.Resolved, what: "no backup has been found wrong for seven days"}
	}
	return condition{key: "doubtful backups", severity: fsm.Problem, what: "backups are doubtful", immediate: true,
		why: "a later backup found and stored blocks that they may have missed: " + l.backups.DoubtfulText()}
}

func (l *lists) ofBackupJobs() (all []condition) {
	for _, j := range l.jobs.Jobs {
		name := "backup job " + j.Name
		runs := condition{key: name, why: j.Trouble}
		switch {
		case j.Fault == client.JobFailed:
			runs.severity, runs.what, runs.immediate = fsm.Problem, name+" has failed", true
		case j.Fault == client.JobMissed:
			runs.severity, runs.what = fsm.Problem, name+" has missed a run"
		case j.Paused == "" && (j.Current == nil || j.Current.State == client.RunRunning):
			runs.severity, runs.what = fsm.Resolved, name+" works again"
		}
		pause := condition{key: name + " pause", severity: fsm.Note, what: name + " is paused", why: "the cause is the " + string(j.Paused), immediate: true}
		switch j.Paused {
		case "":
			pause.severity, pause.what, pause.why = fsm.Resolved, name+" was resumed", ""
		case client.PausedByRestore:
			pause.severity, pause.why = fsm.Warning, "the cluster was restored; resume the job with localsnap backup job resume"
		}
		all = append(all, runs, pause)
	}
	return all
}

func (l *lists) ofBackups() condition {
	if l.backups.TotalCount == 0 {
		return condition{key: "backups", severity: fsm.Resolved, what: "no backup is overdue"}
	}
	var volumes []string
	for _, f := range l.backups.FileInfos {
		volumes = append(volumes, f.File)
	}
	return condition{key: "backups", severity: fsm.Warning, what: "backups are overdue",
		why: fmt.Sprintf("%s no recent backup, including %s", english.Plural(l.backups.TotalCount, "volume has", "volumes have"), strings.Join(volumes, ", "))}
}

const (
	// probePeriod is the interval at which the leader reads the certificates of other roles.
	probePeriod  = 10 * time.Minute
	probeTimeout = 3 * time.Second
	// renewBefore is how long before its expiry a certificate is reported, as by doctor.
	renewBefore = 30 * 24 * time.Hour
)

// addresses returns the addresses of the servers and chunkservers.
func (l *lists) addresses() (all []string) {
	for _, s := range l.servers.Servers {
		all = append(all, s.Address)
	}
	for _, s := range l.fleet.Chunkservers {
		all = append(all, s.Address)
	}
	return all
}

// probe reads the certificates that the roles present. The metadata knows only those of enrolled machines.
func (w *Watcher) probe(ctx context.Context, t *term, l *lists) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	t.expiries, t.probed = w.Expiries(ctx, l.addresses()), time.Now()
}

// ofCertificates returns one condition for each host, from the certificate that expires first.
func (l *lists) ofCertificates(expiries map[string]time.Time) (all []condition) {
	var hosts []string
	ends := make(map[string]time.Time) // zero if unknown
	add := func(host string, end time.Time) {
		first, seen := ends[host]
		if !seen {
			hosts = append(hosts, host)
		}
		if first.IsZero() || !end.IsZero() && end.Before(first) {
			ends[host] = end
		}
	}
	enrolled := make(map[string]bool) // by address
	for _, m := range l.machines.Machines {
		if m.State == client.MachineEnrolled || m.State == client.MachineExpired {
			add(m.Name, time.UnixMicro(int64(m.Expires)))
			enrolled[m.Addresses[0]] = true
		}
	}
	for _, address := range l.addresses() {
		if host, _, _ := net.SplitHostPort(address); !enrolled[host] {
			add(host, expiries[address])
		}
	}
	for _, host := range hosts {
		name, end := "the certificate of "+host, ends[host]
		c := condition{key: name, why: "it is valid until " + end.UTC().Format(time.DateOnly)}
		switch {
		case end.IsZero():
		case time.Until(end) < 0:
			c.severity, c.what, c.why = fsm.Problem, name+" has expired", "peers reject its connections"
		case time.Until(end) < renewBefore:
			c.severity, c.what = fsm.Warning, name+" expires soon"
		default:
			c.severity, c.what = fsm.Resolved, name+" was renewed"
		}
		all = append(all, c)
	}
	return all
}
