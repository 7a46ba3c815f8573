package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/alecthomas/kong"
	"github.com/coreos/go-systemd/v22/daemon"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/program"
	"github.com/localsnap/localsnap/internal/sleep"
)

// disks holds the flags of commands that attach disks.
type disks struct {
	Gateway   gatewayAddress `env:"LOCALSNAP_GATEWAY" placeholder:"PATH" help:"Socket path or HOST:PORT of the gateway. Default: the socket of the installed package, or else the gateway of localsnap dev (env ${env})."`
	Keys      string         `env:"LOCALSNAP_KEYS" default:"/etc/localsnap/keys" hidden:"" help:"Directory of the keys of encrypted volumes."`
	diskState `embed:""`
}

// diskState holds the flag that locates this machine's disk records.
type diskState struct {
	State string `env:"LOCALSNAP_DISKS" hidden:"" help:"Directory of the disk records."`
}

// gatewaySocket is where the gateway of the installed package listens; see docs/install/machines.md.
const gatewaySocket = "/run/localsnap-gateway/nbd.sock"

// devGateway is where the gateway of localsnap dev listens.
const devGateway = "127.0.0.1:10809"

// gatewayAddress is the path of a socket, or HOST:PORT.
type gatewayAddress string

func (g *gatewayAddress) UnmarshalText(text []byte) error {
	address := string(text)
	if !strings.Contains(address, "/") {
		if _, _, err := net.SplitHostPort(address); err != nil {
			return fmt.Errorf("%q is neither the path of a socket, as /run/nbd.sock, nor HOST:PORT", address)
		}
	}
	*g = gatewayAddress(address)
	return nil
}

// address returns the given address, or else that of this machine's gateway.
func (g gatewayAddress) address() string {
	if g != "" {
		return string(g)
	}
	if _, err := os.Stat(gatewaySocket); err != nil {
		return devGateway
	}
	return gatewaySocket
}

// local returns the disks of this machine for commands that attach none.
func (s diskState) local(a *access) *disk.Machine {
	self, _ := os.Executable() // only a remote disk needs it, and reports that it is missing
	return &disk.Machine{Program: self, API: a.api, User: a.User, Dir: s.State, Timeout: a.Timeout, Log: newLog(a.err, slog.LevelInfo)}
}

// machine returns the disks of this machine, with the gateway for new ones.
func (d disks) machine(a *access) *disk.Machine {
	m := d.local(a)
	m.Gateway, m.Keys = d.Gateway.address(), d.Keys
	if d.Gateway == "" && a.hasGateway { // even if it is restarting
		m.Gateway = gatewaySocket
	}
	return m
}

// diskName returns the name of the disk that a path on the command line refers to: the disk that
// was attached by that path or, failing that, the disk whose volume was renamed to it.
func diskName(ctx context.Context, m *disk.Machine, volume string) (name string, attached bool, err error) {
	name = disk.NameOf(volume)
	d, err := m.Disk(name)
	if errors.Is(err, disk.ErrNotAttached) {
		d, err = m.Find(ctx, volume)
	}
	switch {
	case errors.Is(err, disk.ErrNotAttached):
		return name, false, nil
	case errors.Is(err, os.ErrPermission) && os.Geteuid() != 0:
		return name, false, disk.ErrNoRights
	}
	return d.Name, true, err
}

type attachCmd struct {
	access `embed:""`
	disks  `embed:""`

	Volume      string        `arg:"" atName:"" help:"A volume, or VOLUME@SNAPSHOT."`
	Mount       string        `placeholder:"DIR" help:"Also mount the file system at DIR. A snapshot is mounted read-only."`
	AllowSetuid bool          `help:"Honor the setuid programs and device files of the file system. Its author can then become root on this machine. Default: mount with nosuid and nodev."`
	FS          string        `name:"fs" placeholder:"KIND" help:"Create this file system if the volume is empty: ext4, xfs or btrfs."`
	KeyFile     string        `placeholder:"FILE" help:"Key of an encrypted volume. An empty volume becomes encrypted. Default for an encrypted volume: its file in /etc/localsnap/keys."`
	ReadOnly    bool          `help:"Attach read-only. Other machines can then read the volume, but not write to it."`
	Patience    time.Duration `default:"10m" aliases:"io-timeout" help:"How long I/O waits during an outage of the gateway or the cluster, or for space in a full pool, before it fails. Alias: --io-timeout. Default: ${default}."`
	SectorSize  int           `placeholder:"BYTES" help:"Logical sector size, 512 or 4096. Default: 512, unless the partition table on the volume was written for 4096."`
	TakeOver    bool          `help:"Take the volume over from the machine that has it attached. That machine's unwritten data is lost."`
	PairWith    string        `placeholder:"MACHINE" help:"Share the volume with the disk on MACHINE while a virtual machine migrates from there. Never mount a paired disk."`
	Fuse        bool          `help:"Use nbdfuse and a loop device instead of the kernel's nbd driver. This is slower, and the disk fails if nbdfuse or qemu-nbd is killed."`
}

func (*attachCmd) Help() string {
	return `The volume becomes a block device under /dev/disk/by-localsnap. Repeating the command is safe, and grows the disk and its
file system if the volume was extended. For example, as root:

  localsnap attach --fs ext4 --mount /srv/db /db
  localsnap attach --mount /mnt/monday /db@monday

While the gateway restarts or is upgraded, I/O waits and does not fail. To attach a disk at boot, see docs/use/disks.md.
With a token from localsnap token create --data, the machine needs no gateway: see docs/use/ci.md.`
}

func (c *attachCmd) Validate() error {
	if err := disk.CheckFileSystem(c.FS); err != nil {
		return fmt.Errorf("--fs: %w", err)
	}
	if c.SectorSize != 0 && c.SectorSize != 512 && c.SectorSize != 4096 {
		return errors.New("--sector-size must be 512 or 4096")
	}
	if c.PairWith != "" && (c.Mount != "" || c.FS != "" || c.TakeOver || c.ReadOnly) {
		return errors.New("--pair-with cannot be combined with --mount, --fs, --read-only or --take-over")
	}
	if c.AllowSetuid && c.Mount == "" {
		return errors.New("--allow-setuid needs --mount")
	}
	if c.Patience < time.Second {
		return errors.New("--patience must be at least 1s")
	}
	return nil
}

func (c *attachCmd) Run(ctx context.Context, a *access) error {
	m, err := c.attachingMachine(ctx, a)
	if err != nil {
		return err
	}
	if err := m.RemoveEnded(ctx, disk.NameOf(c.Volume), c.Mount); err != nil {
		return a.diskError(err)
	}
	name, repeated, err := diskName(ctx, m, c.Volume)
	if err != nil {
		return a.diskError(err)
	}
	var key string
	if c.KeyFile != "" {
		key, err = disk.ReadKey(c.KeyFile)
		if err != nil {
			return a.diskError(err)
		}
	}
	if repeated { // the disk may be waiting for a watcher, and Attach reads it
		if err := ensureWatcher(m, a, c.Fuse); err != nil {
			return err
		}
	}
	d, err := m.Attach(ctx, disk.Wish{
		Volume: c.Volume, Name: name, ReadOnly: c.ReadOnly, Patience: c.Patience, Purpose: c.Mount, FileSystem: c.FS,
		Copy: c.Mount != "", TakeOver: c.TakeOver, PairWith: c.PairWith, Fuse: c.Fuse, SectorSize: c.SectorSize, Key: key,
	})
	if err != nil {
		return a.diskError(err)
	}
	if !repeated {
		if err := ensureWatcher(m, a, c.Fuse); err != nil {
			return err
		}
	}
	if c.Mount != "" {
		if err := c.mount(ctx, m, d.Name); err != nil {
			if !repeated { // roll back, so that a retry can use other options
				err = errors.Join(err, m.Detach(context.WithoutCancel(ctx), d.Name, false))
			}
			return a.diskError(err)
		}
	}
	// Growing is the purpose of a repeated attach. After a first one the disk is usable regardless.
	if err := m.Grow(ctx, d.Name); err != nil && repeated {
		return a.diskError(err)
	} else if err != nil {
		m.Log.Warn("cannot grow the file system to the size of the volume: repeat attach to retry", "volume", c.Volume, "err", err)
	}
	if d, err = m.Disk(d.Name); err != nil {
		return err
	}
	where := ""
	if d.Encrypted {
		where = ", encrypted"
	}
	if d.Mount != "" {
		where += ", mounted at " + d.Mount
	}
	a.noteExpiry(ctx, c.Volume)
	return a.say(shownDisk(d), "attached %s as %s (%s)%s", c.Volume, d.Path(), d.Device, where)
}

// mount mounts a disk, unless an earlier attach has. Another user may have written its file system, so setuid programs
// and device files need the caller's consent.
func (c *attachCmd) mount(ctx context.Context, m *disk.Machine, name string) error {
	if !c.AllowSetuid {
		return m.Mount(ctx, name, c.Mount, "nosuid", "nodev")
	}
	if err := m.Mount(ctx, name, c.Mount); err != nil {
		return err
	}

	var mounted unix.Statfs_t
	if err := unix.Statfs(c.Mount, &mounted); err != nil {
		return &os.PathError{Op: "statfs", Path: c.Mount, Err: err}
	}
	if mounted.Flags&unix.ST_NOSUID != 0 {
		return fmt.Errorf("%s is already mounted with nosuid: detach it first", c.Volume)
	}
	return nil
}

// diskError adds the command's name to an error of package disk, and a hint at a flag that helps.
func (a *access) diskError(err error) error {
	switch {
	case errors.Is(err, disk.ErrNoDriver), errors.Is(err, disk.ErrOldKernel):
		err = fmt.Errorf("%w; attach --fuse works without that driver", err)
	case errors.Is(err, disk.ErrNoKey):
		err = fmt.Errorf("%w, or name it with --key-file", err)
	case errors.Is(err, disk.ErrNoFileSystem):
		err = fmt.Errorf("%w; if it is empty, --fs ext4 creates one", err)
	}
	return commandError{a.command, err}
}

// ensureWatcher starts a process that reconnects disks, unless one is working: the package's
// service or, failing that, a background process that exits when no disk is left.
func ensureWatcher(m *disk.Machine, a *access, fuse bool) error {
	watched, err := m.Watched()
	if err != nil || watched || fuse {
		return err
	}
	if exec.Command("systemctl", "start", "localsnap-disks").Run() == nil {
		return nil
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	watcher, err := program.Background("localsnap disks", nil, self, "disks", "--while-attached")
	if err != nil {
		return err
	}
	watcher.Env = slices.Concat(watcher.Env, a.environ(), []string{"LOCALSNAP_DISKS=" + absolutePath(m.Dir)})
	if err := watcher.Start(); err != nil {
		return fmt.Errorf("start localsnap disks: %w", err)
	}
	return watcher.Process.Release()
}

// environ returns the environment that gives a child process the same access to the cluster.
// A token that is in no file of the caller is not passed on. The child then finds its cluster as the service does.
func (a *access) environ() []string {
	if a.hasToken() && a.TokenFile == "" {
		return []string{"LOCALSNAP_SERVERS=", "LOCALSNAP_SOCKET=" + absolutePath(a.Socket), "LOCALSNAP_TLS=", "LOCALSNAP_TOKEN_FILE=", "LOCALSNAP_USER=" + a.User}
	}
	return []string{
		"LOCALSNAP_SERVERS=" + strings.Join(a.endpoints(), ","), "LOCALSNAP_SOCKET=" + absolutePath(a.Socket),
		"LOCALSNAP_TLS=" + absolutePath(a.TLS), "LOCALSNAP_TOKEN_FILE=" + absolutePath(a.TokenFile), "LOCALSNAP_USER=" + a.User,
	}
}

type attachedCmd struct {
	disks `embed:""`
	JSON  bool `name:"json" help:"Print JSON instead of a table."`

	out, err io.Writer
}

func (c *attachedCmd) AfterApply(k *kong.Context) error {
	c.out, c.err = k.Stdout, k.Stderr
	return nil
}

func (*attachedCmd) Help() string { return "For example, as root:\n\n  localsnap attached" }

func (c *attachedCmd) Run(ctx context.Context) error {
	m := &disk.Machine{Dir: c.State}
	list, err := m.Disks()
	if errors.Is(err, os.ErrPermission) {
		return disk.ErrNoRights
	}
	if err != nil {
		return err
	}
	if slices.ContainsFunc(list, func(d disk.Disk) bool { return d.Device != "" && !d.Fuse }) {
		if watched, err := m.Watched(); err == nil && !watched {
			fmt.Fprintln(c.err, "warning: localsnap disks is stuck or not running, so disks do not reconnect: repeat localsnap attach, or run systemctl restart localsnap-disks")
		}
	}
	shown := make([]diskInfo, len(list))
	var asking sync.WaitGroup
	for i, d := range list {
		asking.Go(func() {
			unwatched := d.Fuse && d.Remote == nil
			if unwatched && d.Device != "" {
				d.Ended = d.Ended || d.Rejected(ctx)
			}
			shown[i] = shownDisk(d)
		})
	}
	asking.Wait()
	return show(c.out, c.JSON, shown, func(w io.Writer) error {
		return table(w, "VOLUME\tDEVICE\tSIZE\tMOUNTED AT\tSTATE", len(shown), func(i int) row {
			d := shown[i]
			return row{d.Volume, dash(d.Device), bytesize.Text(d.Size), dash(d.Mount), d.State}
		})
	})
}

func dash(text string) string {
	if text == "" {
		return "-"
	}
	return text
}

// diskInfo is the JSON output for a disk.
type diskInfo struct {
	Volume   string
	Path     string // stable, below /dev/disk
	Device   string // such as /dev/nbd0
	Size     uint64
	ReadOnly bool
	Mount    string `json:",omitempty"`
	State    string

	Encrypted bool `json:",omitempty"`
}

func shownDisk(d disk.Disk) diskInfo {
	info := diskInfo{Volume: d.Volume, Path: d.Path(), Device: d.Device, ReadOnly: d.ReadOnly, Mount: d.At, State: "connected", Encrypted: d.Encrypted}
	switch {
	case d.Cause != "":
		info.State = "has ended (" + d.Cause + "): detach it"
	case d.Device == "" && d.Job:
		info.State = "has ended: detach it"
	case d.Device == "":
		info.State = "not connected: attach or detach it"
	case d.Ended && d.Draft:
		info.State = "has ended (its draft has expired, was discarded or has stalled): detach it"
	case d.Ended && d.Disposable:
		info.State = "has ended (its disposable clone has expired or was released): detach it"
	case d.Ended:
		info.State = "has ended (disconnected, as after a takeover): detach it"
	case d.Failed:
		info.State = "has failed (nbdfuse or qemu-nbd exited): detach it with --force"
	case d.NoRelay:
		info.State = "waits for its relay, which was killed: repeat attach"
	case !d.Lost.IsZero() && d.Remote != nil:
		info.State = "waits for " + d.Remote.Servers + " since " + d.Lost.Format(time.DateTime)
		if cause := d.Remote.LastError(); cause != "" {
			info.State += ": " + cause
		}
	case !d.Lost.IsZero():
		info.State = "waits for the gateway since " + d.Lost.Format(time.DateTime)
	}
	if d.Device != "" {
		info.Size, _ = d.Size() // 0 if it is being detached
	}
	return info
}

type disksCmd struct {
	access `embed:""`
	disks  `embed:""`

	WhileAttached bool `hidden:"" help:"Exit when no disk is attached."`
}

func (*disksCmd) Help() string {
	return `Reconnects disks after a gateway restart, and once a day trims file systems that are mounted without discard. It is not on
the I/O path and can be restarted at any time. The service localsnap-disks runs it; without that service, attach starts it.`
}

// idlePeriod is how often a watcher started by attach checks whether any disk is left.
const idlePeriod = 5 * time.Second

func (c *disksCmd) Run(ctx context.Context, a *access) error {
	m := c.machine(a)
	defer rememberHosts(filepath.Dir(cmp.Or(m.Dir, disk.DefaultDir)), a.Servers, m.Log)()
	notifyReady(ctx, m.Log)
	if c.WhileAttached {
		return whileAttached(ctx, m.Disks, m.Watch)
	}
	ctx, cancel := context.WithCancel(ctx)
	var feeding sync.WaitGroup
	defer feeding.Wait()
	defer cancel()
	feeding.Go(func() { feedWatchdog(ctx, m.Watched) })
	return m.Watch(ctx)
}

// feedWatchdog keeps systemd from restarting this process for as long as the disks are watched.
func feedWatchdog(ctx context.Context, watched func() (bool, error)) {
	timeout, err := daemon.SdWatchdogEnabled(false)
	if err != nil || timeout == 0 {
		return
	}
	for sleep.For(ctx, timeout/4) == nil {
		if ok, _ := watched(); ok {
			_, _ = daemon.SdNotify(false, daemon.SdNotifyWatchdog) // systemd reports a missing one
		}
	}
}

// whileAttached runs watch until no disk is left or ctx is done. It checks again after watch has
// returned, because a concurrent attach may have seen this watcher and not started another.
func whileAttached(ctx context.Context, disks func() ([]disk.Disk, error), watch func(context.Context) error) error {
	needed := func() bool {
		list, err := disks()
		return err != nil || len(list) > 0
	}
	for ctx.Err() == nil && needed() {
		watched, end := context.WithCancel(ctx)
		var looking sync.WaitGroup
		looking.Go(func() {
			defer end()
			for sleep.For(watched, idlePeriod) == nil && needed() {
			}
		})
		err := watch(watched)
		end()
		looking.Wait()
		if err != nil {
			return err
		}
	}
	return nil
}
