package libvirt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/program"
)

const (
	nodeUnit    = "localsnap-node"
	gatewayUnit = "localsnap-gateway"

	// The installed hook is a link, so that it follows upgrades of the package.
	packagedHook  = "/usr/lib/localsnap/libvirt-hook"
	installedHook = "/etc/libvirt/hooks/qemu.d/localsnap"
	mainHook      = "/etc/libvirt/hooks/qemu"

	unitSocket    = "/run/localsnap-gateway/nbd.sock"
	apparmorRules = "/etc/apparmor.d/local/abstractions/libvirt-qemu"
)

// qemuGroups are the groups that distributions give QEMU, the most specific first.
var qemuGroups = []string{"libvirt-qemu", "qemu", "kvm"}

// libvirtDropIn is the drop-in of the unit that runs the gateway. Its ordering stops guests first.
const libvirtDropIn = `# Written by localsnap libvirt-setup.
[Unit]
Before=libvirt-guests.service

[Service]
SupplementaryGroups=%[1]s
Environment=LOCALSNAP_NBD_SOCKET_GROUP=%[1]s
`

// Setup gives QEMU access to the gateway, and installs the hook. The group of QEMU may be empty.
func Setup(ctx context.Context, groupName string, out io.Writer) error {
	if os.Geteuid() != 0 {
		return errors.New("only root can set up libvirt")
	}
	if err := checkHooks(); err != nil {
		return err
	}
	group, err := qemuGroup(groupName)
	if err != nil {
		return err
	}
	units := activeUnits(ctx, nodeUnit, gatewayUnit)
	if len(units) == 0 {
		return fmt.Errorf("neither %s nor %s is running: set this machine up with localsnap node join first", nodeUnit, gatewayUnit)
	}
	if _, err := os.Stat(unitSocket); err != nil {
		return fmt.Errorf("%s has no gateway at the usual socket: give this machine the role gateway: %w", units[0], err)
	}
	if err := shareGateway(ctx, units[len(units)-1], group); err != nil {
		return err
	}
	if err := allowInAppArmor(); err != nil {
		return err
	}
	if err := installHook(ctx); err != nil {
		return err
	}
	_, err = fmt.Fprintf(out, "installed %s; the group %s can open reserved disks at %s\n", installedHook, group.Name, unitSocket)
	return err
}

// checkHooks returns an error if the hook cannot be installed, or would run twice.
func checkHooks() error {
	if _, err := os.Stat("/etc/libvirt"); err != nil {
		return fmt.Errorf("install libvirt first: %w", err)
	}
	if _, err := os.Stat(packagedHook); err != nil {
		return fmt.Errorf("install the package localsnap first: %w", err)
	}
	text, err := os.ReadFile(mainHook)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if bytes.Contains(text, []byte("localsnap libvirt-hook")) {
		return fmt.Errorf("%s already calls localsnap, and the hook must not run twice: remove it first", mainHook)
	}
	return nil
}

func qemuGroup(given string) (*user.Group, error) {
	names := qemuGroups
	if given != "" {
		names = []string{given}
	}
	for _, name := range names {
		if group, err := user.LookupGroup(name); err == nil {
			return group, nil
		}
	}
	return nil, fmt.Errorf("found no group %q: name QEMU's group with --group", strings.Join(names, " or "))
}

// activeUnits returns those of the units that are running.
func activeUnits(ctx context.Context, units ...string) []string {
	return slices.DeleteFunc(units, func(unit string) bool { return program.Systemctl(ctx, "is-active", unit) != nil })
}

// shareGateway configures the unit of the gateway, and restarts it unless its socket has the group.
func shareGateway(ctx context.Context, unit string, group *user.Group) error {
	dropIn := filepath.Join("/etc/systemd/system", unit+".service.d", "libvirt.conf")
	if err := writePublic(dropIn, fmt.Appendf(nil, libvirtDropIn, group.Name)); err != nil {
		return err
	}
	if err := program.Systemctl(ctx, "daemon-reload"); err != nil || socketHas(group) {
		return err
	}
	if err := program.Systemctl(ctx, "restart", unit); err != nil {
		return err
	}
	if !socketHas(group) {
		return fmt.Errorf("%s does not belong to the group %s after a restart: remove --nbd-socket-group from the flags of %s, or see journalctl -u %[3]s", unitSocket, group.Name, unit)
	}
	return nil
}

func socketHas(group *user.Group) bool {
	info, err := os.Stat(unitSocket)
	return err == nil && fmt.Sprint(info.Sys().(*syscall.Stat_t).Gid) == group.Gid
}

// allowInAppArmor adds the socket to the local rules of all guests, if libvirt has AppArmor rules.
func allowInAppArmor() error {
	const rule = unitSocket + " rw,\n"
	if _, err := os.Stat("/etc/apparmor.d/abstractions/libvirt-qemu"); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	rules, err := os.ReadFile(apparmorRules)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if bytes.Contains(rules, []byte(rule)) {
		return nil
	}
	return writePublic(apparmorRules, fmt.Appendf(rules, "\n%s", rule))
}

// writePublic replaces a file that all users may read.
func writePublic(path string, data []byte) error {
	if err := durable.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if err := durable.WriteFile(path, data); err != nil {
		return err
	}
	return os.Chmod(path, 0o644)
}

// installHook links the hook, and restarts libvirt, which looks for hooks only when it starts.
func installHook(ctx context.Context) error {
	if err := durable.MkdirAll(filepath.Dir(installedHook), 0o755); err != nil {
		return err
	}
	link := filepath.Join(filepath.Dir(mainHook), ".localsnap.tmp") // libvirt runs everything in qemu.d
	if err := os.Remove(link); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.Symlink(packagedHook, link); err != nil {
		return err
	}
	if err := durable.Replace(link, installedHook); err != nil {
		return err
	}
	for _, unit := range activeUnits(ctx, "libvirtd", "virtqemud") {
		if err := program.Systemctl(ctx, "restart", unit); err != nil {
			return err
		}
	}
	return nil
}
