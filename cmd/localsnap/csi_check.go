package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A node that cannot use volumes must not block the rollout on the others. So its pod starts anyway,
// and reports what is missing.

// checkNodeCmd is the init container of the chart's node pod. The operator publishes its report.
type checkNodeCmd struct {
	Root    string `required:"" placeholder:"DIR" help:"Mount point of the node's root directory."`
	Kubelet string `required:"" placeholder:"DIR" help:"The kubelet's root directory."`
	FS      string `name:"fs" help:"File system whose programs are needed."`
	Fuse    bool   `help:"Check for --fuse disks instead of the nbd kernel module."`
	Report  string `default:"/dev/termination-log" help:"File that gets what is missing, as one line."`
}

func (c *checkNodeCmd) Run(ctx context.Context) error {
	report, err := os.Create(c.Report) // before it is out of reach
	if err != nil {
		return err
	}
	defer report.Close()
	if err := unix.Chroot(c.Root); err != nil {
		return fmt.Errorf("--root: %w", err)
	}
	if !c.Fuse {
		loadNBD(ctx)
	}
	missing := errors.Join(append(disk.Missing(c.Fuse, c.FS), checkRegistry(filepath.Join(c.Kubelet, "plugins_registry")))...)
	if missing == nil {
		fmt.Println("the node can use volumes")
		return nil
	}
	fmt.Println(missing)
	_, err = report.WriteString(strings.ReplaceAll(missing.Error(), "\n", "; "))
	return err
}

// kubeletDirectories are the defaults of k0s, MicroK8s and all other distributions.
var kubeletDirectories = []string{"/var/lib/k0s/kubelet", "/var/snap/microk8s/common/var/lib/kubelet", "/var/lib/kubelet"}

// checkRegistry returns an error unless dir is the plugin registration directory of a kubelet. The manifests
// of other drivers may have created a directory of that name, but not its sibling pods.
func checkRegistry(dir string) error {
	dir = filepath.Clean(dir)
	hasKubelet := func(root string) bool {
		_, err := os.Stat(filepath.Join(root, "pods"))
		return err == nil
	}
	if hasKubelet(filepath.Dir(dir)) {
		return nil
	}
	right := "the kubelet's --root-dir"
	for _, root := range kubeletDirectories {
		if hasKubelet(root) {
			right = root
			break
		}
	}
	return fmt.Errorf("the kubelet does not use %s: set the chart's value kubeletDirectory to %s", filepath.Dir(dir), right)
}

// loadNBD tries to load the kernel module. It may be built in, or the node may have no modprobe.
func loadNBD(ctx context.Context) { _ = exec.CommandContext(ctx, "modprobe", "nbd").Run() }

// recheckPeriod is how often the driver looks for a missing nbd module.
const recheckPeriod = 10 * time.Second

// watchOnceLoaded waits until the kernel has a usable nbd driver, and then reconnects the disks.
func watchOnceLoaded(ctx context.Context, m *disk.Machine, log *slog.Logger) error {
	for first := true; ; first = false {
		loadNBD(ctx)
		missing := errors.Join(disk.Missing(false, "")...)
		if missing == nil {
			return m.Watch(ctx)
		}
		if first {
			log.Error("this node cannot use volumes yet", "err", missing)
		}
		if sleep.For(ctx, recheckPeriod) != nil {
			return nil
		}
	}
}
