package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/claims"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/csi"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/evict"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/handover"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/udev"
	"github.com/localsnap/localsnap/cmd/internal/proxmox/lvm"
)

type csiCmd struct {
	access  `embed:""`
	disks   `embed:""`
	podTurn `embed:""`

	Listen    string `default:"/csi/csi.sock" placeholder:"PATH" help:"Unix socket for the CSI services. Default: ${default}."`
	Registry  string `placeholder:"DIR" help:"The kubelet's plugin registration directory, such as /var/lib/kubelet/plugins_registry. Without it, a separate registrar must register the driver."`
	Root      string `xor:"place" placeholder:"DIR" help:"Mount point of the node's root directory in the driver's container. The driver changes its root to it, so it runs the node's programs and absolute paths refer to the node."`
	Node      string `env:"LOCALSNAP_NODE" placeholder:"NAME" help:"The node's name in Kubernetes (env ${env}). Default: the host name."`
	Directory string `default:"/kubernetes" help:"Cluster directory for new volumes. Default: ${default}."`
	Fuse      bool   `env:"LOCALSNAP_FUSE" help:"Use nbdfuse and loop devices instead of the nbd kernel module; see localsnap attach --help (env ${env})."`
	Evict     bool   `xor:"place" help:"Fence dead Kubernetes nodes and delete their pods, so that the pods start elsewhere. Uses the service account of its pod; see docs/operate/kubernetes-failover.md."`
	Relabel   bool   `xor:"place" help:"Record each volume's claim and PersistentVolume, for localsnap volume manifests. Uses the service account of its pod."`
}

func (*csiCmd) Help() string {
	return `One process serves both the CSI Controller and Node services. On a node it must share the network namespace
and PID namespace of the host. With --root it also reconnects the node's disks, as localsnap disks does on other machines.

The Helm chart in deploy/helm and the manifests in deploy/kubernetes run it; see docs/install/kubernetes.md.`
}

func (c *csiCmd) Run(ctx context.Context, a *access) error {
	if a.noServer != nil {
		return a.noServer
	}
	host, err := os.Hostname()
	if err != nil {
		return err
	}
	log := newLog(a.err, slog.LevelInfo)
	if c.Root != "" {
		if err := enter(ctx, c.Root); err != nil {
			return fmt.Errorf("--root: %w", err)
		}
	}
	if err := os.MkdirAll(filepath.Dir(c.Listen), 0o700); err != nil {
		return err
	}
	machine := c.machine(a)
	machine.Name, machine.Container, machine.Staging = cmp.Or(c.Node, host), c.Root != "", true
	return c.inTurn(ctx, handover.Process{Name: driverProcess, Socket: c.Listen, Idle: machine.Idle, Log: log}, func(ctx context.Context) error {
		return c.serve(ctx, a, machine, log)
	})
}

func (c *csiCmd) serve(ctx context.Context, a *access, machine *disk.Machine, log *slog.Logger) error {
	defer rememberHosts(filepath.Dir(c.Listen), a.Servers, log)()
	registry := c.Registry
	if c.Root != "" && registry != "" {
		if err := checkRegistry(registry); err != nil {
			log.Error("this node cannot use volumes", "err", err)
			registry = ""
		}
	}
	if c.Root != "" && !c.Fuse {
		if err := udev.Hide(c.Directory); err != nil {
			log.Warn("cannot write a udev rule, so this node may activate the LVM and RAID of guests", "err", err)
		}
		if err := lvm.CheckTalos(ctx, "/etc/os-release", disk.Disk{Name: disk.NameOf(c.Directory)}.Path()); err != nil {
			log.Warn("this node may activate the volume groups of guests", "err", err)
		}
	}
	driver := csi.Driver{
		API: a.api, User: a.User, Dir: c.Directory, Version: version, Log: log,
		Node: machine.Name, Disks: machine, Mounts: csi.System{}, Fuse: c.Fuse,
	}
	group, ctx := errgroup.WithContext(ctx)
	if c.Evict {
		kubernetes, err := kube.InCluster()
		if err != nil {
			return fmt.Errorf("--evict: %w", err)
		}
		evictor := evict.Evictor{Kube: kubernetes, API: a.api, User: a.User, Dir: c.Directory, Log: log}
		group.Go(func() error { evictor.Run(ctx); return nil })
	}
	if c.Relabel {
		kubernetes, err := kube.InCluster()
		if err != nil {
			return fmt.Errorf("--relabel: %w", err)
		}
		created := make(chan struct{}, 1)
		driver.Created = created
		labeler := claims.Labeler{Kube: kubernetes, API: a.api, User: a.User, Created: created, Log: log}
		group.Go(func() error { labeler.Run(ctx); return nil })
	}
	group.Go(func() error { return driver.Serve(ctx, c.Listen, registry) })
	if c.Root != "" && !c.Fuse { // outside a container, localsnap-disks.service does this
		group.Go(func() error { return watchOnceLoaded(ctx, machine, log) })
	}
	if c.Root != "" && c.Fuse {
		group.Go(func() error { machine.WatchFuse(ctx, fenceCheck); return nil })
	}
	return group.Wait()
}

// fenceCheck is how often a node checks that its --fuse disks still have their reservations.
const fenceCheck = 10 * time.Second

// enter changes the root directory to that of the node. The working directory
// stays in the container, so relative paths still find its files, such as certificates.
//
// The node's resolv.conf does not know the names of Services. The resolver retains that of the pod if it
// has read it before, and if it has the option no-reload, which the chart sets.
func enter(ctx context.Context, root string) error {
	_, _ = net.DefaultResolver.LookupHost(ctx, "localhost") // only to load the configuration
	return unix.Chroot(root)
}
