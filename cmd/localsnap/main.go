// Command localsnap runs and administers a localsnap cluster.
//
// The server, chunkserver and gateway commands each run one role from package
// role; node and dev run several in one process. Most other commands are clients of
// the HTTP API. Each command group is in the file of its name, and access.go
// holds the client code that they share. docs/reference/commands.md lists all commands.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"unicode/utf8"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/cmd/internal/bundle/redact"
	"github.com/localsnap/localsnap/cmd/internal/job"
	"github.com/localsnap/localsnap/cmd/role/logqueue"
)

func main() {
	job.Main()
	becomeFlusher(os.Args)
	takeTokenVariable()
	ownsProcess = true
	os.Exit(execute(interruptible(), os.Args[1:], os.Stdout, os.Stderr))
}

// execute runs one command line and returns its exit code.
func execute(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	defer logqueue.Stderr.Drain() // also after a panic
	args = moveLeadingFlags(args)
	err := run(ctx, args, stdout, stderr)
	code, silent := jobExitCode(args, err)
	if !silent && err != errNoCommand {
		secrets := slices.Concat(invitationParts(args), misplacedTokens(args))
		logqueue.Stderr.Drain()                                                                                      // a full queue would drop the error
		fmt.Fprintln(logWriter{stderr}, "localsnap:", plain(redact.Text(errorText(withTokenHint(err)), secrets...))) // that of a service goes to the journal
	}
	return code
}

// interruptible returns a context that is canceled by the first SIGINT or SIGTERM.
// A second signal kills the process.
func interruptible() context.Context {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)
	return ctx
}

type commands struct {
	Volume      volumeCmd      `cmd:"" help:"Manage volumes and directories."`
	Snapshot    snapshotCmd    `cmd:"" help:"Create, delete and roll back to snapshots."`
	Schedule    scheduleCmd    `cmd:"" help:"Manage snapshot schedules and retention."`
	Image       imageCmd       `cmd:"" help:"Manage image volumes, from which jobs start and to which they save."`
	Group       groupCmd       `cmd:"" help:"Group volumes that must be saved and restored at one instant."`
	Clone       cloneCmd       `cmd:"" help:"Create and flatten clones."`
	Backup      backupCmd      `cmd:"" help:"Back up volumes to a directory or S3, and restore them."`
	Task        taskCmd        `cmd:"" help:"Inspect clone and rollback tasks."`
	Reservation reservationCmd `cmd:"" help:"Reserve volumes for virtual machine disks, and migrate the disks."`

	Status  statusCmd  `cmd:"" help:"Summarize the cluster's health, capacity and activity."`
	Cluster clusterCmd `cmd:"" help:"Restart the cluster, and back up or restore its metadata."`
	Drive   driveCmd   `cmd:"" help:"List, add, replace and remove the drives of nodes."`
	Pool    poolCmd    `cmd:"" help:"Manage pools, which set the class of drives and the replica count of volumes."`
	Copyset copysetCmd `cmd:"" help:"List and verify replicas."`
	Top     topCmd     `cmd:"" help:"Monitor servers, drives, open volumes and background tasks."`
	Doctor  doctorCmd  `cmd:"" help:"Diagnose a cluster and suggest fixes."`
	Events  eventsCmd  `cmd:"" help:"List failures, recoveries and removals." example:""`
	Notify  notifyCmd  `cmd:"" help:"Send problems and their resolutions to a webhook."`

	Job      runCmd      `cmd:"" name:"run" help:"Run a command with a private copy of an image, or save its result as the next image."`
	Attach   attachCmd   `cmd:"" help:"Attach a volume or snapshot as a local block device, and optionally mount it."`
	Detach   detachCmd   `cmd:"" help:"Unmount and detach a disk."`
	Attached attachedCmd `cmd:"" help:"List the disks attached to this machine."`

	Dev         devCmd         `cmd:"" help:"Run a complete cluster in one process, for development."`
	Node        nodeCmd        `cmd:"" help:"Create a cluster, and add, maintain or retire its machines."`
	Server      serverCmd      `cmd:"" help:"Run a metadata server."`
	Chunkserver chunkserverCmd `cmd:"" help:"Run a chunkserver, or list, drain and remove chunkservers."`
	Gateway     gatewayCmd     `cmd:"" help:"Run a gateway, which exports volumes over NBD."`

	Disks        disksCmd        `cmd:"" help:"Run the service that keeps attached disks connected to the gateway." example:""`
	Relay        relayCmd        `cmd:"" hidden:"" help:"Connect a disk to the metadata servers. Started by attach."`
	Overlay      overlayCmd      `cmd:"" hidden:"" help:"Serve the disk of a job that writes locally. Started by run."`
	JobDisk      jobDiskCmd      `cmd:"" name:"job-disk" hidden:"" help:"Hold the disk of a job. Started by run."`
	Docker       dockerCmd       `cmd:"" help:"Run the Docker volume plugin." example:""`
	CSI          csiCmd          `cmd:"" name:"csi" help:"Run the Kubernetes CSI driver." example:"--listen /csi/csi.sock"`
	Operator     operatorCmd     `cmd:"" help:"Run the Kubernetes operator of the Helm chart." example:"--namespace localsnap --template storage --dir /run/localsnap"`
	Proxmox      proxmoxCmd      `cmd:"" hidden:"" help:"Run an operation of the Proxmox VE storage plugin."`
	CheckNode    checkNodeCmd    `cmd:"" name:"check-node" hidden:"" help:"Report what a Kubernetes node lacks to use volumes."`
	Probe        probeCmd        `cmd:"" hidden:"" help:"Succeed if a Unix socket accepts connections."`
	LibvirtSetup libvirtSetupCmd `cmd:"" name:"libvirt-setup" help:"Set this machine up to run libvirt's virtual machines on volumes."`
	LibvirtHook  libvirtHookCmd  `cmd:"" name:"libvirt-hook" help:"Move reservations when a virtual machine migrates. Called by libvirt."`

	Login loginCmd `cmd:"" help:"Save access to a cluster, from an administrator's invitation."`
	Token tokenCmd `cmd:"" help:"Manage authentication tokens."`
	User  userCmd  `cmd:"" help:"List, disable and enable users."`
	Quota quotaCmd `cmd:"" help:"Manage per-user capacity quotas."`
	Cert  certCmd  `cmd:"" help:"Create TLS certificates for machines and users."`
	Store storeCmd `cmd:"" help:"Inspect or verify the data directory of a stopped chunkserver."`

	Help       helpCmd       `cmd:"" help:"Show help for a command, or list all commands." example:"volume create"`
	VersionCmd versionCmd    `cmd:"" name:"version" help:"Print the version." example:""`
	Completion completionCmd `cmd:"" help:"Print a shell completion script."`
	Complete   completeCmd   `cmd:"" hidden:"" passthrough:""`

	Version kong.VersionFlag `help:"Print the version and exit."`
}

// errNoCommand only sets the exit code, because the overview says all that is needed.
var errNoCommand = usage("localsnap", "name a command")

// run runs one command line until it finishes or ctx is canceled.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	args, ofJob := cutJobCommand(args)
	for _, arg := range args {
		if !utf8.ValidString(arg) { // encoding it would silently replace the invalid bytes
			return usage("localsnap", fmt.Sprintf("%+q is not valid UTF-8", arg))
		}
	}
	if len(args) == 0 {
		fmt.Fprint(stdout, overviewHelp)
		return errNoCommand
	}
	if slices.Equal(args, []string{"node"}) { // its default subcommand cannot run without flags
		args = []string{"node", "--help"}
	}
	exited := false
	args = expandShortcut(args)
	parser, err := newParser(new(commands), kong.IgnoreFields(unusedFields(args)...),
		kong.Writers(stdout, stderr), kong.Exit(func(int) { exited = true }), kong.BindTo(ctx, (*context.Context)(nil)), kong.Bind(ofJob))
	if err != nil {
		return err
	}
	command, err := parser.Parse(args)
	if exited { // --help or --version
		return nil
	}
	if errors.Is(err, errUnreachable) { // from access.AfterApply; not a usage error
		return err
	}
	if err != nil {
		name, failed := parser.Model.Name, new(kong.ParseError)
		if errors.As(err, &failed) && failed.Context.Selected() != nil {
			name = commandPath(failed.Context.Selected())
		}
		if meant := guess(parser.Model.Node, args); meant != nil {
			return fmt.Errorf("nothing was done. Did you mean:\n  localsnap %s\nSee localsnap %w", strings.Join(meant, "\n  localsnap "), errUsage)
		}
		why := strings.ReplaceAll(errorText(err), "expected a valid 64 bit uint but got", "expected a non-negative integer, got")
		return usage(name, why+usageHints[name])
	}
	if err := protectSecret(command); err != nil {
		return err
	}
	queueLogOfService(command)
	return withCode(command.Run(), command)
}

func newParser(c *commands, options ...kong.Option) (parser *kong.Kong, err error) {
	options = append(options, unitMappers(func() io.Writer { return parser.Stderr })...)
	parser, err = kong.New(c, append(options,
		kong.Name("localsnap"),
		kong.Description("Replicated block volumes with snapshots, clones and backups.\n\nTo start a local cluster, run: localsnap dev\n\n"+shortcutsHelp+"\n\n"+unitsHelp+"\n\n"+emptyHelp+"\n\n"+
			"Exit codes: 0 success, 1 failure, 2 usage error, 3 no server reachable, 4 this server was removed from its cluster. run exits with the status of its command, or with 125."),
		kong.Vars{"version": version, "apiPort": strconv.Itoa(defaultAPIPort), "devDir": defaultDevDir},
		kong.PostBuild(func(k *kong.Kong) error { addAliases(k.Model.Node); return nil }),
		kong.PostBuild(func(k *kong.Kong) error { nameRunFlags(k.Model.Node); return nil }),
		kong.PostBuild(func(k *kong.Kong) error { addExamples(k.Model.Node); return nil }),
		kong.Help(printHelp),
	)...)
	if err != nil {
		return nil, err
	}
	return parser, refuseEmptyValues(parser) // after kong.New has put the names of the variables into the help
}
