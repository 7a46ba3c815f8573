package main

import (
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

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/overview"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/health/bundle"
	"github.com/localsnap/localsnap/cmd/internal/node/setup"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/cmd/role/scrape"
)

type doctorCmd struct {
	access `embed:""`

	Data   []string `default:"/var/lib/localsnap,./data" placeholder:"DIR" help:"Data directories of local roles, or their parent directories. Default: ${default}."`
	Bundle string   `placeholder:"FILE" help:"Write a tar.gz archive for a bug report instead of printing the findings. FILE must not exist."`
}

func (*doctorCmd) Help() string {
	return `Checks the cluster and the roles on this machine; the local checks may require root. Each finding states the
fault, its impact and the fix. The exit code is 1 if there is a problem or warning. For example:

  localsnap doctor
  localsnap doctor --bundle report.tar.gz

A bundle holds the findings, versions, nodes, drives, pools, backup jobs, events and metrics, and this machine's kernel version,
settings and recent log lines. Create one as root on each affected machine. It needs no working cluster: its index lists
the parts that failed, and the exit code is 0 once the file is written.

` + bundle.Reveals
}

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
		_, err := fmt.Fprintf(w, "checked %s, %s, %s and %s on this machine\n",
			english.Plural(len(e.Servers.Servers), "server", ""), english.Plural(len(e.Fleet.Chunkservers), "drive", ""), english.Plural(len(e.Pools.Pools), "pool", ""), english.Plural(len(e.Roles), "role", ""))
		if healthy {
			fmt.Fprintln(w, "nothing is wrong")
		}
		return err
	})
	if err == nil && !healthy {
		err = errUnhealthy
	}
	return err
}

// examineTime is the timeout of each phase of examine.
const examineTime = 5 * time.Second

// examine queries the leader, then each server and local role, then the certificates.
// Failures are recorded in the evidence.
func (a *access) examine(ctx context.Context, dirs []string) *doctor.Evidence {
	asking, done := context.WithTimeoutCause(ctx, examineTime, errors.New("no answer"))
	e := overview.Ask(asking, a.api)
	done()
	addresses := address.Texts(a.Servers)
	if e.Refusal == nil {
		addresses = nil
		for _, s := range e.Servers.Servers {
			addresses = append(addresses, s.Address)
		}
	}
	e.Now, e.CADir = time.Now(), setup.Installed().KeptCA()
	examineFiles(e, setup.Installed())
	e.OnNode = slices.ContainsFunc(dirs, func(dir string) bool {
		_, err := os.Stat(filepath.Join(dir, "node"))
		return err == nil
	})
	if e.OnNode {
		e.Installed = version
	}
	asking, done = context.WithTimeout(ctx, examineTime)
	var others sync.WaitGroup
	others.Go(func() { e.Roles = localRoles(asking, dirs) })
	e.Asked = a.scrapeServers(asking, addresses)
	others.Wait()
	done()
	secured := func(s doctor.Asked) bool { return !s.CertificateEnd.IsZero() }
	if a.TLS != "" || slices.ContainsFunc(e.Asked, secured) {
		addresses = append(addresses, e.Addresses()...)
		asking, done = context.WithTimeout(ctx, examineTime) // an unresponsive role may have used up the previous timeout
		defer done()
		e.Ends = scrape.CertificateEnds(asking, addresses)
	}
	return e
}

// marks lists the file that identifies each role's data directory.
var marks = []struct{ file, role string }{{"raft.db", "server"}, {"format", "chunkserver"}, {"gateway", "gateway"}}

// findRoles returns the roles in dirs and their subdirectories.
func findRoles(dirs []string) (roles []doctor.Role) {
	for _, dir := range dirs {
		below, _ := filepath.Glob(filepath.Join(dir, "*"))
		for _, path := range append([]string{dir}, below...) {
			for _, mark := range marks {
				if info, err := os.Stat(filepath.Join(path, mark.file)); err == nil && info.Mode().IsRegular() {
					roles = append(roles, doctor.Role{Role: mark.role, Dir: path})
				}
			}
		}
	}
	return roles
}

// localRoles finds the roles in dirs, and queries them concurrently.
func localRoles(ctx context.Context, dirs []string) []doctor.Role {
	roles := findRoles(dirs)
	var all sync.WaitGroup
	for i := range roles {
		all.Go(func() { examineRole(ctx, &roles[i]) })
	}
	all.Wait()
	return roles
}

// examineRole fills in r from the role's metrics and its file system.
func examineRole(ctx context.Context, r *doctor.Role) {
	metrics, err := scrape.Role(ctx, role.AdminClient(r.Dir), "http://admin")
	r.Err, r.Figures = err, figures(metrics)
	// localsnap dev locks the parent of its roles' directories.
	if _, err := os.Stat(filepath.Join(filepath.Dir(r.Dir), role.LockFile)); err == nil {
		r.Dev = filepath.Dir(r.Dir)
	}
	var st unix.Statfs_t
	if err := unix.Statfs(r.Dir, &st); err != nil {
		r.Err = errors.Join(r.Err, err)
		return
	}
	r.Filesystem, r.Free, r.Size = st.Type, st.Bavail*uint64(st.Bsize), st.Blocks*uint64(st.Bsize)
}
