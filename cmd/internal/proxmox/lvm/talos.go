package lvm

import (
	"context"
	"errors"
	"os"
	"regexp"
	"time"
)

// checkTime bounds the call of lvmconfig, which only reads a file.
const checkTime = 10 * time.Second

var talosRelease = regexp.MustCompile(`(?m)^ID="?talos`)

var errTalos = errors.New("on Talos, only a filter hides disks from LVM: add the patch in docs/use/kubevirt.md to the machine configuration")

// CheckTalos returns an error if this host runs Talos, and its LVM does not ignore the disks below the
// path link. Talos probes each new block device itself and activates the volume groups that it finds,
// so a udev rule does not protect them. osRelease is the path of the host's os-release file.
func CheckTalos(ctx context.Context, osRelease, link string) error {
	text, _ := os.ReadFile(osRelease) // Talos always has it
	if !talosRelease.Match(text) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkTime)
	defer cancel()
	err := CheckFilter(ctx, link, true)
	if errors.Is(err, errDisks) || errors.Is(err, errMappings) {
		return errTalos // its lvm.conf is read-only
	}
	return err
}
