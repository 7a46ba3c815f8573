package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/cmd/internal/job"
)

// callerEnvironment returns the environment with which this process was started.
func callerEnvironment() []string {
	if token := takeTokenVariable(); tokenVariableIsSet {
		return append(os.Environ(), tokenVariable+"="+token)
	}
	return os.Environ()
}

// subcommand returns a command that has the same disks, and the same access to the cluster, even under sudo.
func (d disks) subcommand(a *access, command string, args ...string) job.Subcommand {
	env := slices.DeleteFunc(callerEnvironment(), func(variable string) bool {
		name, _, _ := strings.Cut(strings.ToUpper(variable), "=")
		return !strings.HasPrefix(name, "LOCALSNAP_") && !strings.HasPrefix(name, "SSL_CERT_") && !strings.HasSuffix(name, "_PROXY")
	})
	env = append(env, "LOCALSNAP_DISKS="+absolutePath(d.State), "LOCALSNAP_KEYS="+absolutePath(d.Keys))
	if d.Gateway != "" {
		env = append(env, "LOCALSNAP_GATEWAY="+string(d.Gateway))
	}

	if a.api != nil && a.noServer == nil { // root would find other defaults than the user
		token, tokenFile := a.api.Token, ""
		if isRegularFile(a.TokenFile) {
			token, tokenFile = "", absolutePath(a.TokenFile)
		}
		if a.hasToken() {
			env = append(env, tokenVariable+"="+token, tokenFileVariable+"="+tokenFile)
		}
		if !a.userIsOfToken() {
			env = append(env, "LOCALSNAP_USER="+a.User)
		}
		env = append(env, "LOCALSNAP_SERVERS="+strings.Join(a.endpoints(), ","), "LOCALSNAP_SOCKET="+absolutePath(a.Socket), "LOCALSNAP_TLS="+absolutePath(a.TLS))
	}
	return job.Subcommand{Args: append([]string{command}, args...), Env: env}
}

func timeoutFlag(a *access) string { return "--timeout=" + a.Timeout.String() }

// jobDiskCmd is the holder of package job.
type jobDiskCmd struct {
	access `embed:""`
	disks  `embed:""`

	Fuse bool `help:"Use nbdfuse and a loop device."`

	connecting bool
}

// needsNoCluster postpones the connection until connect, because a job with --try-save runs without one.
func (c *jobDiskCmd) needsNoCluster() bool { return !c.connecting }

// connect gives m the access to the cluster.
func (c *jobDiskCmd) connect(ctx context.Context, a *access, k *kong.Context, m *disk.Machine) error {
	c.connecting = true
	a.warnedOfProxy = true // by run
	err := a.AfterApply(ctx, k)
	if err := cmp.Or(err, a.noServer); err != nil {
		return err
	}

	routed, _, err := c.routedMachine(ctx, a, true) // usesFuse chooses the driver, if the job needs one
	if err == nil {
		routed.Log = m.Log
		*m = *routed
	}
	return err
}

func (c *jobDiskCmd) usesFuse(ctx context.Context, a *access, m *disk.Machine) bool {
	fallsBack := !c.Fuse && onlyFuseWorks(ctx)
	if fallsBack && m.Remote != nil {
		fmt.Fprintln(a.err, fuseNote)
	}

	c.Fuse = c.Fuse || fallsBack
	return c.Fuse
}

func (c *jobDiskCmd) Run(a *access, k *kong.Context) error {
	m := c.machine(a)
	m.Log = newJobLog(a.err)
	holder := job.Holder{
		Machine: m, Disks: m,
		Connect:  func(ctx context.Context) error { return c.connect(ctx, a, k, m) },
		UsesFuse: func(ctx context.Context) bool { return c.usesFuse(ctx, a, m) },
		Attached: func() error { return ensureWatcher(m, a, c.Fuse) },
		Note:     func(text string) { fmt.Fprintln(a.err, "localsnap:", plain(text)) },
		Warn:     a.warn,
		Explain:  func(err error) string { return action.ReplaceAllString(errorText(withTokenHint(err)), "") },
		Saved:    func(image client.Snapshot) { fmt.Fprintln(a.err, "localsnap:", plain(saveText(image))) },
	}

	err := holder.Run(os.Stdin, a.out)
	if _, namesCommand := errors.AsType[commandError](err); namesCommand || err == nil {
		return err
	}
	return a.diskError(err)
}
