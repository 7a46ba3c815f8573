package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/cmd/internal/job"
	"github.com/localsnap/localsnap/internal/bytesize"
)

type runCmd struct {
	access `embed:""`
	disks  `embed:""`

	Volume  source   `arg:"" help:"VOLUME for its newest image, or VOLUME@NAME for another."`
	Command []string `arg:"" optional:"" mayBeEmpty:"" passthrough:"partial" help:"The command and its arguments, after --."`

	Mount     string `placeholder:"DIR" xor:"place" help:"Mount the disk at DIR."`
	NBDSocket string `name:"nbd-socket" placeholder:"PATH" xor:"place" help:"Serve a private copy by NBD at this Unix socket, instead of mounting it. This needs no root."`

	Save    bool          `xor:"saving" help:"If the command succeeds, make the disk's content the next image. Fail if that is impossible."`
	TrySave bool          `xor:"saving" help:"Like --save, for a cache that the job can do without. Without a draft, use a private copy. If no disk is ready within --timeout, use the plain directory."`
	Size    bytesize.GiB  `placeholder:"SIZE" help:"When saving, create the image volume with this size if it is missing, or grow it."`
	Pool    string        `placeholder:"NAME" help:"Pool of such a new volume. Default: the pool named default."`
	FS      string        `name:"fs" default:"ext4" placeholder:"KIND" help:"File system of an empty draft: ext4, xfs or btrfs. Default: ${default}."`
	Fresh   bool          `help:"When saving, begin with an empty file system instead of an image."`
	FreshAt percentage    `placeholder:"PERCENT" help:"With --try-save, do without the image if it uses more of its blocks or inodes than this, such as 80%. A draft then begins empty."`
	Keep    *int          `placeholder:"N" help:"Number of saved images to keep, including the new one. The volume remembers it. Default: the remembered number; at first 3, or the present count if that is larger."`
	With    []string      `placeholder:"USER" help:"Users with whom to share the new image. Default: those of the previous image."`
	Wait    time.Duration `default:"15m" help:"How long --save waits for the draft of another job, and for other sandboxes to release its mount. Default: ${default}."`

	Background bool          `help:"Mount the disk and return, without a command. localsnap detach DIR ends the job."`
	ExpiresIn  time.Duration `placeholder:"DURATION" help:"With --background, when the disk expires unless it was detached, such as 2h."`

	LocalDir  string         `mayBeEmpty:"" placeholder:"DIR" env:"LOCALSNAP_LOCAL_DIR" help:"Keep the job's writes in DIR until it saves, and keep what it has read there for the next job (env ${env})."`
	LocalSize bytesize.Bytes `placeholder:"SIZE" env:"LOCALSNAP_LOCAL_SIZE" help:"Limit of all read caches in --local-dir together. Default: a quarter of the space that would be free without them (env ${env})."`

	KeyFile  string        `placeholder:"FILE" help:"Key of an encrypted image. An empty draft becomes encrypted. Default for an encrypted image: its volume's file in /etc/localsnap/keys."`
	Patience time.Duration `default:"10m" aliases:"io-timeout" help:"How long I/O waits during an outage, or for space in a full pool, before it fails. Alias: --io-timeout. Default: ${default}."`
	Fuse     bool          `help:"Use nbdfuse and a loop device, which is the default only if the kernel has no nbd driver."`
}

func (*runCmd) Help() string {
	return `Mounts a private copy of the volume's newest image, runs the command, and removes the copy. With --save or --try-save, the job gets the
volume's draft instead, and its result becomes the next image. For example:

  localsnap run /db/golden --mount /srv/db -- make test
  localsnap run /ci/cache --mount ~/.cache --size 20G --try-save --fresh-at 80% -- make build
  localsnap run /db/golden --mount /srv/db --save --with ci,web -- ./refresh.sh

The command runs as you, and gets your signals. Unless you are root, the disk needs sudo -n. The exit status is that of the command, or 125
if localsnap or the disk fails. See docs/use/ci.md.`
}

// nameRunFlags gives run its own --socket. The parser accepts no two flags of one name, so they are renamed afterward.
func nameRunFlags(root *kong.Node) {
	names := map[string]string{"socket": "admin-socket", "nbd-socket": "socket"}
	for _, command := range root.Children {
		for _, flag := range command.Flags {
			if name := names[flag.Name]; name != "" && command.Name == "run" {
				flag.Name = name
			}
		}
	}
}

// jobCommand holds the arguments of run that follow "--". They bypass the parser, which accepts only UTF-8.
type jobCommand []string

// cutJobCommand splits a command line into the arguments of localsnap and those of a job.
func cutJobCommand(args []string) ([]string, jobCommand) {
	end := slices.Index(args, "--")
	if end < 0 || args[0] != "run" {
		return args, nil
	}
	return args[:end], args[end+1:]
}

// jobExitCode returns the exit code for an error of a job, and whether the caller must print no message for it.
func jobExitCode(args []string, err error) (code int, silent bool) {
	if status, passedOn := errors.AsType[job.Status](err); passedOn {
		return int(status), err.Error() == status.Error()
	}

	isJob := len(args) > 0 && (args[0] == "run" || args[0] == job.HolderCommand)
	if err != nil && isJob {
		return int(job.Failed), false
	}
	return exitCode(err), err == nil
}

func (c *runCmd) saving() job.Saving {
	switch {
	case c.Save:
		return job.Save
	case c.TrySave:
		return job.TrySave
	}
	return job.Discard
}

func (c *runCmd) Validate() error {
	saves := c.saving() != job.Discard
	describesDraft := c.Size != 0 || c.Pool != "" || c.Fresh || c.Keep != nil || len(c.With) > 0
	needsMount := saves || c.Background || c.KeyFile != ""
	flag := slices.IndexFunc(c.Command, looksLikeFlag)

	switch {
	case flag >= 0:
		return fmt.Errorf("%s follows %s, so it could be meant for that command or for localsnap: put the flags of localsnap first, then --, and then the command",
			c.Command[flag], c.Command[0])
	case c.Mount == "" && c.NBDSocket == "":
		return errors.New("name the disk's directory with --mount, or its socket with --socket")
	case strings.HasPrefix(c.Mount, "~"): // the command would write to the home directory, and the job would save nothing of that
		return errors.New("--mount begins with a ~ that the shell has not expanded: write $HOME instead, or ./~ for a directory of that name")
	case c.Mount == "" && needsMount:
		return errors.New("--socket cannot be combined with --save, --try-save, --background or --key-file")
	case describesDraft && !saves:
		return errors.New("--size, --pool, --fresh, --keep and --with need --save or --try-save")
	case c.Fresh && c.Volume.name != "":
		return errors.New("--fresh begins without an image: omit @" + c.Volume.name)
	case c.FreshAt != 0 && !c.TrySave:
		return errors.New("--fresh-at needs --try-save")
	case c.FreshAt != 0 && c.Volume.name != "":
		return errors.New("--fresh-at applies to the newest image: omit @" + c.Volume.name)
	case c.Keep != nil && *c.Keep < 1:
		return errors.New("--keep must be at least 1")
	case c.Background != (c.ExpiresIn != 0):
		return errors.New("--background and --expires-in need each other")
	case c.Background && c.ExpiresIn < time.Second:
		return errors.New("--expires-in must be at least 1s")
	case c.Patience < time.Second || c.Patience > day:
		return errors.New("--patience must be between 1s and 1d")
	case c.Wait < 0:
		return errors.New("--wait must not be negative")
	}
	return disk.CheckFileSystem(cmp.Or(c.FS, "none"))
}

// worksWithoutLeader leaves all requests to the holder, which can do without the cluster.
func (*runCmd) worksWithoutLeader() {}

func (c *runCmd) Run(ctx context.Context, a *access, rest jobCommand) error {
	command := append(c.Command, rest...)
	switch {
	case len(c.Command) > 0 && rest != nil:
		return usage("localsnap run", c.Command[0]+" would not get the -- that follows it: put another -- before the command")
	case c.Background && len(command) > 0:
		return usage("localsnap run", "--background takes no command")
	case !c.Background && len(command) == 0:
		return usage("localsnap run", "name a command after --, or use --background")
	case a.noServer != nil && !c.TrySave:
		return a.noServer
	}

	for _, mistake := range c.likelyMistakes() {
		a.warn(mistake)
	}

	spec, err := c.spec()
	if err != nil {
		return a.diskError(err)
	}
	if a.noServer != nil {
		spec.NoCluster = withTokenHint(a.noServer).Error()
	}

	j := job.Job{Spec: spec, Stderr: a.err, Warn: a.warn, Holder: c.subcommand(a, job.HolderCommand, timeoutFlag(a), fmt.Sprint("--fuse=", c.Fuse))}
	if !c.Background {
		err := j.Run(ctx, command, callerEnvironment())
		j.DieIfInterrupted(err)
		return a.jobError(err)
	}

	kind, err := j.Leave(ctx)
	j.DieIfInterrupted(err)
	if err != nil {
		return a.jobError(err)
	}
	result := struct {
		Volume, Mount string
		Disk          job.Kind
	}{spec.Volume, spec.Mount, kind}
	if kind == job.NoDisk {
		return a.say(result, "mounted nothing at %s", spec.Mount)
	}
	return a.say(result, "mounted a %s of %s at %s, which expires in %v", kind, spec.Volume, spec.Mount, c.ExpiresIn)
}

func (c *runCmd) spec() (job.Spec, error) {
	spec := job.Spec{
		Volume: c.Volume.file, Image: c.Volume.name, Mount: absolutePath(job.ResolveDots(c.Mount)), Socket: absolutePath(job.ResolveDots(c.NBDSocket)),
		Patience: c.Patience, ExpiresIn: c.ExpiresIn, Saving: c.saving(),
		Local: disk.LocalStore{Dir: absolutePath(job.ResolveDots(c.LocalDir)), CacheSize: uint64(c.LocalSize)},
		Draft: job.DraftSpec{Fresh: c.Fresh, FreshAt: int(c.FreshAt), Bytes: uint64(c.Size) << 30, Pool: c.Pool, With: c.With, FileSystem: c.FS, Wait: c.Wait},
	}
	if c.Keep != nil {
		spec.Draft.Keep = *c.Keep
	}
	if c.KeyFile == "" {
		return spec, nil
	}

	key, err := disk.ReadKey(c.KeyFile)
	spec.Key = []byte(key)
	return spec, err
}

// jobError adds the command's name to an error, unless that is only an exit status.
func (a *access) jobError(err error) error {
	if _, passedOn := err.(job.Status); passedOn || err == nil {
		return err
	}
	return a.diskError(err)
}
