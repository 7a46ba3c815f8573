package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize/english"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/overview"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/bundle"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/cmd/role/scrape"
)

type doctorCmd struct {
	access `embed:""`

	Data   []string `default:"/var/lib/localsnap,${devDir}" placeholder:"DIR" help:"Data directories of local roles, or their parent directories. A dev cluster in ${devDir} is skipped if another cluster replies. Default: ${default}."`
	Bundle string   `placeholder:"FILE" help:"Write a tar.gz archive for a bug report instead of printing the findings. FILE must not exist."`
}

func (*doctorCmd) Help() string {
	return `Checks the cluster and the roles on this machine; the local checks may require root. Each finding states the
fault, its impact and the fix. The exit code is 1 if there is a problem or warning. For example:

  localsnap doctor
  localsnap doctor --bundle report.tar.gz

Only an administrator can check the cluster. For other users, doctor checks their access to it, and this machine.

A bundle holds the findings, versions, nodes, drives, pools, backup jobs, events and metrics, and this machine's kernel version,
settings and recent log lines. Create one as root on each affected machine. It needs no working cluster: its index lists
the parts that failed, and the exit code is 0 once the file is written.

` + bundle.Reveals
}

func (*doctorCmd) worksWithoutLeader() {}

// errUnhealthy means that doctor found a problem or warning.
var errUnhealthy = errors.New("the cluster needs attention")

func (c *doctorCmd) Run(ctx context.Context, a *access) error {
	if c.Bundle != "" {
		return c.writeBundle(ctx, a)
	}
	e := a.examine(ctx, c.Data)
	found := doctor.Judge(e)
	healthy := doctor.Healthy(found)
	err := a.show(found, func(w io.Writer) error {
		for _, f := range found {
			fmt.Fprintf(w, "%-8s %s\n         %s\n", strings.ToUpper(string(f.Severity)), plain(f.What), plain(f.Why))
			for _, step := range f.Steps() {
				fmt.Fprintf(w, "         -> %s\n", plain(step))
			}
			fmt.Fprintln(w)
		}
		if len(e.Pools.Pools) > 0 {
			printPoolUsage(w, e.Pools.Pools)
			fmt.Fprintln(w)
		}
		_, err := fmt.Fprintln(w, "checked", checked(e))
		switch {
		case healthy && e.Member != "":
			fmt.Fprintln(w, "nothing is wrong on this machine")
		case healthy:
			fmt.Fprintln(w, "nothing is wrong")
		}
		return err
	})
	if err == nil && !healthy {
		err = errUnhealthy
	}
	return err
}

// checked lists what the evidence covers.
func checked(e *doctor.Evidence) string {
	roles := english.Plural(len(e.Roles), "role", "") + " on this machine"
	switch {
	case e.Member != "":
		return "your access to the cluster, and " + roles
	case e.Refusal != nil:
		return roles + "; the leader could not be asked about the rest"
	}
	return fmt.Sprintf("%s, %s, %s and %s", english.Plural(len(e.Servers.Servers), "server", ""),
		english.Plural(len(e.Fleet.Chunkservers), "drive", ""), english.Plural(len(e.Pools.Pools), "pool", ""), roles)
}

const (
	// examineTime is the timeout of each phase of examine.
	examineTime = 5 * time.Second
	// leaderlessTime replaces it for the later phases once the servers have reported that they have no leader.
	leaderlessTime = time.Second
)

// examine queries the leader, then each server and local role, then the certificates.
// Failures are recorded in the evidence.
func (a *access) examine(ctx context.Context, dirs []string) *doctor.Evidence {
	e, addresses := a.askCluster(ctx)
	dirs = withoutOtherDev(ctx, dirs, e)
	phase := examineTime
	leaderless := errors.As(e.Refusal, new(*doctor.NoLeader))
	if leaderless {
		phase = leaderlessTime
	} else {
		e.Now = time.Now()
	}
	e.CADir = setup.Installed().KeptCA()
	examineFiles(e, setup.Installed())
	nodeDir := slices.IndexFunc(dirs, func(dir string) bool {
		_, err := os.Stat(filepath.Join(dir, "node"))
		return err == nil
	})
	asking, done := context.WithTimeout(ctx, phase)
	var others sync.WaitGroup
	others.Go(func() {
		examineLocal(asking, e, dirs)
		if nodeDir >= 0 {
			e.OnNode, e.Installed = true, version
			examineNode(asking, e, dirs[nodeDir])
		}
	})
	unexplained := e.Refusal != nil && e.NoCluster == nil && !leaderless
	var balancerFailure error
	if unexplained && !errors.As(e.Refusal, new(*client.Error)) {
		others.Go(func() { balancerFailure = a.askBalancer(asking) })
	}
	if unexplained {
		others.Go(func() {
			view, _ := a.api.GetQuorum(asking) // scrapeServers reports the servers that do not reply
			e.SilentLeader = view.Leader
		})
	}
	others.Go(func() { e.AddressTry = a.tryAddress(ctx, e.Nodes) })
	others.Go(func() { e.Dialed = a.probeAddresses(asking, addresses) })
	e.Asked = a.scrapeServers(asking, addresses)
	others.Wait()
	done()
	e.Refusal = cmp.Or(balancerFailure, e.Refusal)

	secured := func(s doctor.Asked) bool { return !s.CertificateEnd.IsZero() }
	if a.hasCertificates() || slices.ContainsFunc(e.Asked, secured) {
		addresses = append(addresses, e.Addresses()...)
		asking, done = context.WithTimeout(ctx, phase) // an unresponsive role may have used up the previous timeout
		defer done()
		e.Ends = scrape.CertificateEnds(asking, addresses)
	}
	return e
}

// hasCertificates reports whether the cluster is known to use TLS.
func (a *access) hasCertificates() bool {
	return a.TLS != "" || a.joined != nil && a.joined.node.TLS != ""
}

// askCluster returns the leader's evidence, and the addresses of the servers.
func (a *access) askCluster(ctx context.Context) (e *doctor.Evidence, servers []string) {
	a.useMachineCertificate()
	if a.noServer != nil {
		return &doctor.Evidence{NoCluster: a.noServer, Refusal: a.noServer}, nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, examineTime, errors.New("no answer"))
	defer cancel()
	a.api.FailIfSuspended = true
	e = overview.Ask(ctx, a.api)
	if client.Refused(e.Refusal, client.InvalidUser) {
		if caller, err := a.api.GetCaller(ctx, client.CallerRequest{}); err == nil && !caller.Admin {
			e.Member = caller.User
		}
	}

	if e.Refusal != nil || a.trustsSystem() { // the system's authorities cannot verify the servers behind a balancer
		return e, address.Texts(a.Servers)
	}
	for _, s := range e.Servers.Servers {
		servers = append(servers, s.Address)
	}
	return e, servers
}

// marks lists the file that identifies each role's data directory.
var marks = []struct{ file, role string }{{"raft.db", "server"}, {"format", "chunkserver"}, {"gateway", "gateway"}}

// roleDirs returns dirs and their entries, except for servers' directories that the operator has set aside.
func roleDirs(dirs []string) (paths []string) {
	for _, dir := range dirs {
		below, _ := filepath.Glob(filepath.Join(dir, "*"))
		paths = slices.Concat(paths, []string{dir}, slices.DeleteFunc(below, isSetAside))
	}
	return paths
}

// asideNames begin the name of a server's old directory. The manual uses the first.
var asideNames = []string{"server.before", "server.old", "server.bak"}

// isSetAside reports whether path names a server's old directory, such as the source of a restore. That server
// must never start again, so doctor must not advise it. The name alone decides, because the disk may hang.
func isSetAside(path string) bool {
	name := filepath.Base(path)
	return slices.ContainsFunc(asideNames, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

// rolesIn returns the roles whose directory is path.
func rolesIn(path string) (roles []doctor.Role) {
	for _, mark := range marks {
		if info, err := os.Stat(filepath.Join(path, mark.file)); err == nil && info.Mode().IsRegular() {
			roles = append(roles, doctor.Role{Role: mark.role, Dir: path})
		}
	}
	return roles
}

// localRoles finds the roles whose directories are dirs, and queries them concurrently.
func localRoles(ctx context.Context, dirs []string) []doctor.Role {
	return inEachDir(ctx, dirs, func(path string) []doctor.Role {
		roles := rolesIn(path)
		for i := range roles {
			examineRole(ctx, &roles[i])
		}
		return roles
	})
}

// examineLocal adds the roles and the damaged servers in dirs and their subdirectories to e. It asks the nodes
// first, and leaves their damaged directories alone: a process that waits for a hanging disk cannot even exit.
func examineLocal(ctx context.Context, e *doctor.Evidence, dirs []string) {
	asking, done := context.WithTimeout(ctx, hangTime)
	defer done()
	for _, dir := range dirs {
		if damage := role.NodeDamage(asking, filepath.Join(dir, "node")); damage != nil {
			e.Damaged = append(e.Damaged, *damage)
		}
	}
	damaged := func(path string) bool {
		dir, _ := filepath.Abs(path) // an error only causes a second finding
		return slices.ContainsFunc(e.Damaged, func(d client.ServerDamage) bool { return d.Dir == dir })
	}

	paths := slices.DeleteFunc(roleDirs(dirs), damaged)
	var querying sync.WaitGroup
	querying.Go(func() { e.Roles = localRoles(ctx, paths) })
	e.Damaged = append(e.Damaged, inEachDir(ctx, paths, exitDamage)...)
	querying.Wait()
	for i, r := range e.Roles {
		e.Roles[i].Damaged = damaged(r.Dir)
	}
}

// exitDamage returns the damage, if any, with which a separate server in dir has exited.
func exitDamage(dir string) []client.ServerDamage {
	if damage := role.ServerDamage(dir); damage != nil {
		return []client.ServerDamage{*damage}
	}
	return nil
}

// hangTime is the time after which a local query that needs no work counts as hanging.
const hangTime = time.Second

// inEachDir calls examine concurrently for each of dirs, and returns the results in order. It
// abandons a call that outlasts ctx by hangTime, so that a disk that hangs does not hide all findings.
func inEachDir[T any](ctx context.Context, dirs []string, examine func(path string) []T) (all []T) {
	var results []chan []T
	for _, path := range dirs {
		result := make(chan []T, 1)
		results = append(results, result)
		go func() { result <- examine(path) }()
	}

	overdue := make(chan struct{})
	defer context.AfterFunc(ctx, func() { time.AfterFunc(hangTime, func() { close(overdue) }) })()
	for _, result := range results {
		select {
		case found := <-result:
			all = append(all, found...)
		case <-overdue:
			if len(result) > 0 {
				all = append(all, <-result...)
			}
		}
	}
	return all
}

// examineRole fills in r from the role's metrics and its file system.
func examineRole(ctx context.Context, r *doctor.Role) {
	metrics, err := scrape.Role(ctx, role.AdminClient(r.Dir), "http://admin")
	r.Err, r.Figures = err, figures(metrics)
	if isDevDir(filepath.Dir(r.Dir)) {
		r.Dev = filepath.Dir(r.Dir)
	}
	var st unix.Statfs_t
	if err := unix.Statfs(r.Dir, &st); err != nil {
		r.Err = errors.Join(r.Err, err)
		return
	}
	r.Filesystem, r.Free, r.Size = st.Type, st.Bavail*uint64(st.Bsize), st.Blocks*uint64(st.Bsize)
	r.Inodes, r.FreeInodes, r.ReadOnly = st.Files, st.Ffree, st.Flags&unix.ST_RDONLY != 0
}
