// Command localsnap runs the roles of a localsnap cluster, which are in package
// role: metadata servers, chunkservers and gateways, each as a process of its own,
// or all of them in one (dev). And it operates volumes, through a cluster's HTTP
// API: the commands of one noun are in the file of its name, and what they share in
// access.go.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"runtime/debug"
	"strconv"
	"strings"
	"syscall"
	"unicode/utf8"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/chunkserver/trace"
)

// version is set by the linker, which can't if it is initialized here by more than a constant.
// go install leaves it out, and notes its own.
var version string

func init() {
	if version != "" {
		return
	}
	version = "unknown"
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" {
		version = info.Main.Version
	}
}

func main() {
	becomeFlusher(os.Args)
	os.Exit(execute(interruptible(), os.Args[1:], os.Stdout, os.Stderr))
}

// execute carries out one command line and returns its exit code.
func execute(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	err := run(ctx, args, stdout, stderr)
	if err != nil {
		fmt.Fprintln(stderr, "localsnap:", plain(err.Error()))
	}
	return exitCode(err)
}

// interruptible returns a context that ends with the first SIGINT or SIGTERM.
// The second one kills the process.
func interruptible() context.Context {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)
	return ctx
}

type commands struct {
	Volume      volumeCmd      `cmd:"" help:"Make, list and delete volumes and directories."`
	Snapshot    snapshotCmd    `cmd:"" help:"Take and delete snapshots, and go back to them."`
	Schedule    scheduleCmd    `cmd:"" help:"Have snapshots taken regularly, and deleted when they are old."`
	Clone       cloneCmd       `cmd:"" help:"Make volumes from snapshots, and flatten them."`
	Backup      backupCmd      `cmd:"" help:"Keep volumes outside the cluster, in a directory or S3, and bring them back."`
	Task        taskCmd        `cmd:"" help:"Look at clones and rollbacks under way."`
	Reservation reservationCmd `cmd:"" help:"Reserve volumes for disks of virtual machines, and have these move."`

	Cluster clusterCmd `cmd:"" help:"Look at the metadata servers, and have them join, leave and lead."`
	Copyset copysetCmd `cmd:"" help:"Look at the copies of the data, and compare them."`
	Top     topCmd     `cmd:"" help:"Watch servers, chunkservers, open volumes and jobs."`
	Doctor  doctorCmd  `cmd:"" help:"Find out what is wrong with a cluster, and what to do."`

	Attach   attachCmd   `cmd:"" help:"Make a volume or snapshot a disk of this machine, and mount it."`
	Detach   detachCmd   `cmd:"" help:"Unmount and detach it."`
	Attached attachedCmd `cmd:"" help:"List the disks of this machine."`

	Dev         devCmd         `cmd:"" help:"Run a whole cluster in this process, on this machine, to try it out."`
	Server      serverCmd      `cmd:"" help:"Run one metadata server."`
	Chunkserver chunkserverCmd `cmd:"" help:"Run one chunkserver, which keeps copies of the data, or list, drain and remove them."`
	Gateway     gatewayCmd     `cmd:"" help:"Run one gateway, which exports volumes over NBD."`

	Disks       disksCmd       `cmd:"" help:"Keep the disks of this machine connected to the gateway."`
	Docker      dockerCmd      `cmd:"" help:"Give Docker volumes."`
	CSI         csiCmd         `cmd:"" name:"csi" help:"Give Kubernetes volumes, by the Container Storage Interface."`
	LibvirtHook libvirtHookCmd `cmd:"" help:"Move the reservations of virtual machines with them. libvirt runs this."`

	Token tokenCmd `cmd:"" help:"Make and revoke the tokens by which users prove who they are."`
	Quota quotaCmd `cmd:"" help:"Say how much users may have."`
	Cert  certCmd  `cmd:"" help:"Make the certificates by which the parts of a cluster know each other, and its users."`
	Store storeCmd `cmd:"" help:"Look into the directory of a stopped chunkserver."`

	Help       helpCmd       `cmd:"" help:"Say more about a command."`
	Completion completionCmd `cmd:"" help:"Print what has a shell complete command lines."`
	Complete   completeCmd   `cmd:"" hidden:"" passthrough:""`

	Version kong.VersionFlag `help:"Print the version and exit."`
}

// run carries out one command line until it is done or ctx ends.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	for _, arg := range args {
		if !utf8.ValidString(arg) { // which would silently become another text
			return usage("localsnap", fmt.Sprintf("%+q is not valid UTF-8", arg))
		}
	}
	answered := false
	parser, err := newParser(new(commands), kong.Writers(stdout, stderr), kong.Exit(func(int) { answered = true }), kong.BindTo(ctx, (*context.Context)(nil)))
	if err != nil {
		return err
	}
	command, err := parser.Parse(args)
	if answered { // by --help or --version
		return nil
	}
	if errors.Is(err, errUnreachable) { // found out while the flags were applied
		return err
	}
	if err != nil {
		name, failed := parser.Model.Name, new(kong.ParseError)
		if errors.As(err, &failed) && failed.Context.Selected() != nil {
			name = failed.Context.Selected().FullPath()
		}
		return usage(name, strings.ReplaceAll(err.Error(), "expected a valid 64 bit uint but got", "a whole number is expected, not"))
	}
	return command.Run()
}

func newParser(c *commands, options ...kong.Option) (*kong.Kong, error) {
	return kong.New(c, append(options,
		kong.Name("localsnap"),
		kong.Description("Replicated block volumes over NBD, with snapshots, clones and flatten.\n\nBegin with: localsnap dev\n\n"+
			"Exit codes: 0 done, 1 failed or refused, 2 a command line that makes no sense, 3 no server could be reached, 4 this server has left its cluster."),
		kong.Vars{"version": version, "apiPort": strconv.Itoa(defaultAPIPort)},
		kong.ConfigureHelp(kong.HelpOptions{Compact: true, WrapUpperBound: 100}),
	)...)
}

func newLog(w io.Writer, level slog.Level) *slog.Logger {
	return slog.New(trace.Log(slog.NewTextHandler(w, &slog.HandlerOptions{Level: level})))
}
