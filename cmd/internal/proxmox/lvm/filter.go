// Package lvm checks that the LVM of a host ignores the disks of its guests.
package lvm

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
)

var errDisks = errors.New(`LVM on this node would activate the volume groups of guests: add "r|/dev/nbd.*|" at the start of global_filter in /etc/lvm/lvm.conf`)

var errMappings = errors.New(`LVM on this node would activate the volume groups of encrypted guests: add "r|/dev/mapper/localsnap-.*|" at the start of global_filter in /etc/lvm/lvm.conf`)

// CheckFilter returns an error unless the host's LVM ignores a disk with the given stable path, and its
// mapping if it is encrypted. A volume group that is active on both the host and the guest can be
// corrupted, and keeps the disk in use.
func CheckFilter(ctx context.Context, link string, encrypted bool) error {
	setting, err := exec.CommandContext(ctx, "lvmconfig", "--typeconfig", "full", "devices/global_filter").Output()
	if errors.Is(err, exec.ErrNotFound) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read LVM's filter with lvmconfig: %w", err)
	}
	return checkFilter(string(setting), link, encrypted)
}

var quoted = regexp.MustCompile(`"((?:[^"\\]|\\.)*)"`)

// checkFilter evaluates a filter, such as global_filter=["a|sda|","r|.*|"], for some of the kernel's disks.
func checkFilter(setting, link string, encrypted bool) error {
	type rule struct {
		accepts bool
		pattern *regexp.Regexp
	}
	var rules []rule
	for _, match := range quoted.FindAllStringSubmatch(setting, -1) {
		text := strings.NewReplacer(`\\`, `\`, `\"`, `"`).Replace(match[1]) // a or r, and a pattern between delimiters
		if len(text) < len("r||") {
			return fmt.Errorf("LVM's global_filter has the invalid entry %q: correct /etc/lvm/lvm.conf", text)
		}
		pattern, err := regexp.Compile(text[2 : len(text)-1])
		if err != nil {
			return fmt.Errorf("cannot evaluate %q in LVM's global_filter: %w; simplify it in /etc/lvm/lvm.conf", text, err)
		}
		rules = append(rules, rule{text[0] == 'a', pattern})
	}
	// The first rule that matches decides for a name. LVM ignores a device if one of its names is rejected,
	// and none is accepted.
	first := func(name string) (r rule) {
		for _, r := range rules {
			if r.pattern.MatchString(name) {
				return r
			}
		}
		return r
	}
	for _, device := range []string{"/dev/nbd0", "/dev/nbd0p1", "/dev/nbd123", "/dev/nbd123p4"} {
		if r := first(device); r.pattern == nil || r.accepts || first(link).accepts {
			return errDisks
		}
	}
	const mapping = "localsnap-6ba7b810-9dad-41d1-80b4-00c04fd430c8"
	r := first("/dev/mapper/" + mapping)
	if encrypted && (r.pattern == nil || r.accepts || first("/dev/dm-12").accepts || first("/dev/disk/by-id/dm-name-"+mapping).accepts) {
		return errMappings
	}
	return nil
}
